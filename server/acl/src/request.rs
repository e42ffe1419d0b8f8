//! The keys and channels that a request touches.
//!
//! Most come from the key specifications. Those cannot express a repeated STORE option or a value that looks like one,
//! so the options of SORT and GEORADIUS are read here as the engine reads them.

use std::ops::Range;

use nuthatch_proto::command_table::{
    CommandSpec, DataCommand, Flags, Handler, KeyError, KeyFlags, NodeCommand, actual_flags, keys,
};
use nuthatch_proto::resp::Args;

use crate::Denial;
use crate::patterns::Access;

/// Calls `check` with the position of each key and the access that it needs.
#[inline]
pub(crate) fn each_key(
    spec: &CommandSpec,
    args: Args<'_>,
    check: impl Fn(usize, Access) -> Result<(), Denial>,
) -> Result<(), Denial> {
    match spec.first_key() {
        Some(position) if spec.has_one_key() => check(position, access(spec, spec.keys[0].flags, args)),
        _ => each_of_several(spec, args, check),
    }
}

fn each_of_several(
    spec: &CommandSpec,
    args: Args<'_>,
    check: impl Fn(usize, Access) -> Result<(), Denial>,
) -> Result<(), Denial> {
    if let Some(options) = options(spec, args) {
        check(1, Access::READ)?;
        let mut destinations = options.filter(|(name, _)| name.starts_with("STORE"));
        return destinations.try_for_each(|(_, position)| check(position, Access::WRITE));
    }
    let mut positions = match keys(spec, args) {
        Ok(positions) => positions,
        Err(KeyError::NoKeys) => return Ok(()),
        // The commands of a script are checked one by one.
        Err(_) if spec.flags.contains(Flags::NO_MANDATORY_KEYS) => return Ok(()),
        // Fail closed, in case the command's own parser is more lenient.
        Err(_) => return Err(Denial::Key(1)),
    };
    while let Some((position, flags)) = positions.next_with_flags() {
        check(position, access(spec, flags, args))?;
    }
    Ok(())
}

#[inline]
fn access(spec: &CommandSpec, flags: KeyFlags, args: Args<'_>) -> Access {
    let varies = flags.contains(KeyFlags::VARIABLE_FLAGS);
    Access::needed_for(if varies { actual_flags(spec, flags, args) } else { flags })
}

/// The options of SORT or GEORADIUS that name keys, each with the position of its value.
fn options<'a>(
    spec: &CommandSpec,
    args: Args<'a>,
) -> Option<impl Iterator<Item = (&'static str, usize)> + use<'a>> {
    const SORT: &[&str] = &["BY", "GET", "STORE"];
    const GEO: &[&str] = &["STORE", "STOREDIST"];
    let known = [
        (DataCommand::Sort, 2, SORT),
        (DataCommand::SortRo, 2, SORT),
        (DataCommand::GeoRadius, 6, GEO),
        (DataCommand::GeoRadiusByMember, 5, GEO),
    ];
    let (_, first, names) =
        known.into_iter().find(|(command, ..)| spec.handler == Handler::Data(*command))?;
    // The values of all other options are numbers, so they cannot be mistaken for a name.
    let name_at = move |position| {
        names.iter().copied().find(|name| args.at(position).eq_ignore_ascii_case(name.as_bytes()))
    };
    let mut positions = first..args.len();
    Some(std::iter::from_fn(move || Some((positions.find_map(name_at)?, positions.next()?))))
}

/// The first option of a SORT that reads keys whose names depend on the data.
#[inline]
pub(crate) fn sort_pattern(spec: &CommandSpec, args: Args<'_>) -> Option<&'static str> {
    if !matches!(spec.handler, Handler::Data(DataCommand::Sort | DataCommand::SortRo)) {
        return None;
    }
    let reads = |&(name, position): &(&str, usize)| match name {
        "BY" => args.at(position).contains(&b'*'),
        "GET" => args.at(position) != b"#",
        _ => false,
    };
    options(spec, args)?.find(reads).map(|(name, _)| name)
}

/// The positions of the channels that need a permission. Unsubscribing needs none.
#[inline]
pub(crate) fn channels(spec: &CommandSpec, args: Args<'_>) -> Range<usize> {
    use NodeCommand::{PSubscribe, Publish, SPublish, SSubscribe, Subscribe};
    if matches!(spec.handler, Handler::Node(Subscribe | SSubscribe | PSubscribe)) {
        1..args.len()
    } else if matches!(spec.handler, Handler::Node(Publish | SPublish)) {
        1..2
    } else {
        0..0
    }
}
