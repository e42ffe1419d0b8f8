//! What a command or a record may change, as far as a snapshot needs to know before it runs.
//!
//! Saying too much is safe, and only saves more at once. Commands that are not named here may change any of their keys in any way.

use nuthatch_proto::command_table::{DataCommand as C, Flags};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::number::parse_integer;

use crate::base::End;
use crate::format::rdb::sliced::Change;
use crate::format::record;
use crate::store::effect::Effect;
use crate::value::stream::StreamChange;

/// Calls `visit` with each key that a command may change; with `None` for one that it only reads, which removes it if it has
/// expired.
pub(super) fn of_command<'a>(
    command: C,
    args: Args<'a>,
    now: Timestamp,
    mut visit: impl FnMut(&'a [u8], Option<Change<'a>>),
) {
    if matches!(command, C::Sort | C::SortRo) {
        // The keys of its patterns are preserved as they are looked up.
        visit(args.at(1), None);
        for (word, next) in args.iter().zip(args.iter().skip(1)).skip(2) {
            if word.eq_ignore_ascii_case(b"store") {
                visit(next, Some(Change::Any));
            }
        }
        return;
    }
    let spec = command.spec();
    let only_reads = spec.flags.contains(Flags::READONLY) && !spec.flags.contains(Flags::MAY_REPLICATE);
    let Some(key) = spec.first_key().and_then(|first| args.get(first)).filter(|_| spec.has_one_key()) else {
        let changes = of_several_keys(command, args);
        for (index, key) in args.iter().enumerate().skip(1) {
            visit(key, (!only_reads).then(|| changes(index)));
        }
        return;
    };
    let elements = |step| args.iter().skip(2).step_by(step).map(Change::Element);
    if only_reads {
        visit(key, None);
    } else if matches!(command, C::HSet | C::HMSet | C::HSetNx | C::HIncrBy | C::HIncrByFloat) {
        elements(2).for_each(|change| visit(key, Some(change)));
    } else if matches!(
        command,
        C::HDel | C::HGetDel | C::SAdd | C::SRem | C::ZAdd | C::ZIncrBy | C::ZRem | C::GeoAdd
    ) {
        elements(1).for_each(|change| visit(key, Some(change)));
    } else {
        visit(key, Some(of_one_key(command, args, now)));
    }
}

fn of_one_key(command: C, args: Args<'_>, now: Timestamp) -> Change<'static> {
    let number = args.get(2).and_then(parse_integer).and_then(|number| u64::try_from(number).ok());
    let count = number.map_or(1, |count| usize::try_from(count).unwrap_or(usize::MAX));
    // An expiry time in the past deletes the key.
    let stays_after = |time: u64| number.is_some_and(|number| number > time);
    let is_addition = matches!(command, C::Append | C::Persist | C::XAck | C::XClaim | C::XAutoClaim)
        || (matches!(command, C::Expire | C::PExpire) && stays_after(0))
        || (command == C::ExpireAt && stays_after(now.0 / 1000))
        || (command == C::PExpireAt && stays_after(now.0));
    let ends = [
        (matches!(command, C::LPush | C::LPushX), End::Left, 0),
        (matches!(command, C::RPush | C::RPushX), End::Right, 0),
        (command == C::LPop, End::Left, count),
        (command == C::RPop, End::Right, count),
    ];
    match ends.into_iter().find(|(is_it, ..)| *is_it) {
        Some((_, end, count)) => Change::End(end, count),
        None if is_addition => Change::Addition,
        None if matches!(command, C::XAdd | C::XTrim) => trim(args),
        None => Change::Any,
    }
}

/// What XADD or XTRIM removes at most. A field that looks like an option only makes that more.
fn trim(args: Args<'_>) -> Change<'static> {
    let mut kept = None;
    for (index, word) in args.iter().enumerate().skip(2) {
        if word.eq_ignore_ascii_case(b"minid") {
            return Change::Any;
        }
        if word.eq_ignore_ascii_case(b"maxlen") {
            let number = args.iter().skip(index + 1).take(2).find_map(parse_integer);
            let number = number.and_then(|number| usize::try_from(number).ok()).unwrap_or(0);
            kept = Some(kept.map_or(number, |kept: usize| kept.min(number)));
        }
    }
    kept.map_or(Change::Addition, Change::Trim)
}

/// The change to the argument with that index, should it be a key.
fn of_several_keys(command: C, args: Args<'_>) -> impl Fn(usize) -> Change<'static> {
    let end = move |index| match args.get(index) {
        Some(word) if word.eq_ignore_ascii_case(b"left") => End::Left,
        Some(_) | None => End::Right,
    };
    let ends = if matches!(command, C::LMove | C::BLMove) {
        Some([end(3), end(4)])
    } else {
        matches!(command, C::RPopLPush | C::BRPopLPush).then_some([End::Right, End::Left])
    };
    // One list cannot follow changes at both ends at once, so no other argument may look like its name.
    let is_unique =
        move |index| args.iter().skip(1).filter(|word| Some(*word) == args.get(index)).count() == 1;
    move |index| match (ends, index) {
        (Some([from, _]), 1) if is_unique(1) => Change::End(from, 1),
        (Some([_, to]), 2) if is_unique(2) => Change::End(to, 0),
        _ if command == C::BLPop => Change::End(End::Left, 1),
        _ if command == C::BRPop => Change::End(End::Right, 1),
        _ if matches!(command, C::Del | C::Unlink) => Change::Removal,
        _ if command == C::XReadGroup => Change::Addition,
        _ => Change::Any,
    }
}

/// The same for a record.
pub(super) fn of_record<'a>(record: &record::Change<'a>, mut visit: impl FnMut(&'a [u8], Change<'a>)) {
    let effect = match *record {
        record::Change::Effect(effect) => effect,
        record::Change::Event(_) => return,
        record::Change::Object { key, .. } => {
            visit(key, Change::Any);
            return;
        }
    };
    match effect {
        // The snapshot follows the table.
        Effect::SwapSlot { .. } | Effect::FlushSlot => {}
        Effect::Rename { key, to } => [key, to].into_iter().for_each(|key| visit(key, Change::Any)),
        Effect::Reserve { key, .. } | Effect::Deadline { key, .. } => visit(key, Change::Addition),
        Effect::HashSet { key, field: name, .. }
        | Effect::HashDelete { key, field: name }
        | Effect::SetAdd { key, member: name }
        | Effect::SetRemove { key, member: name }
        | Effect::SortedSetAdd { key, member: name, .. }
        | Effect::SortedSetRemove { key, member: name } => visit(key, Change::Element(name)),
        Effect::ListPush { key, end, .. } => visit(key, Change::End(end, 0)),
        Effect::ListPop { key, end, count } => visit(key, Change::End(end, count)),
        Effect::Stream { key, change: StreamChange::Trim { through: id } | StreamChange::Delete { id } } => {
            visit(key, Change::TrimThrough(id));
        }
        Effect::Stream { key, .. } => visit(key, Change::Addition),
        Effect::Delete { key } | Effect::Expire { key } => visit(key, Change::Removal),
        Effect::Set { key, .. }
        | Effect::Move { key, .. }
        | Effect::SetRange { key, .. }
        | Effect::SetObject { key, .. }
        | Effect::SetModule { key, .. }
        | Effect::ChangeModule { key, .. }
        | Effect::HashDeadline { key, .. }
        | Effect::HashExpire { key, .. }
        | Effect::ListInsert { key, .. }
        | Effect::ListSet { key, .. }
        | Effect::ListRemove { key, .. }
        | Effect::SortedSetPop { key, .. } => visit(key, Change::Any),
    }
}
