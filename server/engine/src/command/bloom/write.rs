//! The commands that create and fill Bloom filters.
//!
//! A command plans and admits all the layers that it may need before it changes anything.

use nuthatch_proto::resp::{Args, ReplyWriter};

use super::{NOT_FOUND, options};
use crate::base::error::CommandError::{self, Other};
use crate::base::notice::Classes;
use crate::command::args::parse_integer;
use crate::command::{Handled, allocation};
use crate::engine::locked::{Emitter, LockedSlots};
use crate::store::context::Context;
use crate::value::bloom::{
    BYTES_MAX, Filter, Header, ItemHash, LAYERS_MAX, Parameters, Shape, Sizing, change,
};

const FULL: &str = "ERR non scaling filter is full";
const BAD_DATA: CommandError = Other("ERR received bad data");

/// How a command sizes filters.
#[derive(Clone, Copy)]
struct Policy {
    max_bytes: usize,
    sizing: Sizing,
}

impl Policy {
    fn of(cx: &Context<'_>, slots: &LockedSlots<'_>) -> Self {
        // A command from the primary has already run there.
        if cx.sees_expired {
            return Self { max_bytes: BYTES_MAX, sizing: Sizing::Redis };
        }
        Self { max_bytes: slots.tuned().modules.bloom_max_bytes().min(BYTES_MAX), sizing: Sizing::Padded }
    }

    fn exceeded(self) -> CommandError {
        CommandError::Worded(format!(
            "ERR the Bloom filter would exceed {} bytes (bf-max-filter-size) or {LAYERS_MAX} sub-filters",
            self.max_bytes
        ))
    }

    fn admit(self, cx: &Context<'_>, present: usize, added: usize) -> Handled {
        if added > 0 && present + added > self.max_bytes {
            Err(self.exceeded())
        } else {
            allocation::admit(cx, added)
        }
    }

    fn allocate(self, cx: &Context<'_>, header: Header) -> Result<Filter, CommandError> {
        self.admit(cx, 0, header.bytes()).map(|()| header.allocate())
    }

    fn new_filter(self, cx: &Context<'_>, wanted: Parameters) -> Result<Filter, CommandError> {
        self.allocate(cx, Header::new(wanted, self.sizing).ok_or_else(|| self.exceeded())?)
    }

    /// The layers that these items may need.
    fn plan(self, cx: &Context<'_>, filter: &Filter, items: Args<'_>) -> Result<Vec<Shape>, CommandError> {
        if items.len() as u64 <= filter.spare_capacity() {
            return Ok(Vec::new());
        }
        let absent = items.iter().filter(|item| !filter.contains(ItemHash::of(item))).count();
        let shapes = filter.plan_growth(absent as u64, self.sizing).ok_or_else(|| self.exceeded())?;
        self.admit(cx, filter.bytes(), shapes.iter().map(|shape| shape.bytes).sum()).map(|()| shapes)
    }
}

fn create(cx: &mut Context<'_>, slots: &mut LockedSlots<'_>, key: &[u8], filter: Filter) {
    let change = change::create(&filter);
    slots.create_module(cx, key, filter, &change);
    slots.notify(cx, Classes::MODULE, "bloom.reserve", key);
}

pub(crate) fn reserve(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let wanted = options::reserve(args, slots.tuned().modules.bloom_defaults(), cx.sees_expired)?;
    if slots.look_module::<Filter>(cx, args.at(1))?.is_some() {
        return Err(Other("ERR item exists"));
    }
    let filter = Policy::of(cx, slots).new_filter(cx, wanted)?;
    create(cx, slots, args.at(1), filter);
    reply.ok();
    Ok(())
}

pub(crate) fn add(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let wanted = slots.tuned().modules.bloom_defaults();
    let added = add_items(cx, slots, args.at(1), Some(wanted), args.skip(2), reply)?;
    if added.is_full { Err(Other(FULL)) } else { Ok(()) }
}

pub(crate) fn madd(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let wanted = slots.tuned().modules.bloom_defaults();
    as_array(reply, |reply| add_items(cx, slots, args.at(1), Some(wanted), args.skip(2), reply))
}

pub(crate) fn insert(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (wanted, items) = options::insert(args, slots.tuned().modules.bloom_defaults(), cx.sees_expired)?;
    as_array(reply, |reply| add_items(cx, slots, args.at(1), wanted, items, reply))
}

/// As in Redis, the array ends with an error at the first item that a non-scaling filter cannot take.
fn as_array(
    reply: &mut ReplyWriter<'_>,
    add: impl FnOnce(&mut ReplyWriter<'_>) -> Result<Added, CommandError>,
) -> Handled {
    let mark = reply.deferred_array();
    let added = add(reply)?;
    if added.is_full {
        reply.error(FULL);
    }
    reply.finish_array(mark, added.replies + usize::from(added.is_full));
    Ok(())
}

#[derive(Default)]
struct Added {
    replies: usize,
    is_full: bool,
    has_padded: bool,
}

/// Writes whether each item is new. A missing filter is created as `wanted`.
fn add_items(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    key: &[u8],
    wanted: Option<Parameters>,
    items: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<Added, CommandError> {
    let policy = Policy::of(cx, slots);
    let existing = slots.modify_module(cx, key, |filter: &mut Filter, emitter| {
        policy
            .plan(emitter.context(), filter, items)
            .map(|shapes| fill(filter, emitter, shapes, items, reply))
    })?;
    let added = match existing {
        Some(added) => added?,
        None => {
            let filter = policy.new_filter(cx, wanted.ok_or(NOT_FOUND)?)?;
            let shapes = policy.plan(cx, &filter, items)?;
            create(cx, slots, key, filter);
            slots
                .modify_module(cx, key, |filter, emitter| fill(filter, emitter, shapes, items, reply))?
                .ok_or(NOT_FOUND)?
        }
    };
    if added.has_padded {
        slots.resend_module(cx, key);
    }
    // Redis also replicates commands that found the filter full.
    Ok(Added { is_full: added.is_full && !cx.sees_expired, ..added })
}

fn fill(
    filter: &mut Filter,
    emitter: &Emitter<'_, '_>,
    shapes: Vec<Shape>,
    items: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Added {
    let (mut added, mut shapes, before) = (Added::default(), shapes.into_iter(), filter.items());
    for hash in items.iter().map(ItemHash::of) {
        let is_new = !filter.contains(hash);
        if is_new && filter.spare_capacity() == 0 {
            let Some(shape) = shapes.next() else {
                added.is_full = true;
                break;
            };
            filter.grow(shape);
            emitter.emit_module::<Filter>(&change::grow(&shape));
            added.has_padded |= shape.is_padded();
        }
        if is_new {
            filter.insert(hash);
            emitter.emit_module::<Filter>(&change::insert(hash));
        }
        reply.boolean(is_new);
        added.replies += 1;
    }
    if filter.items() != before {
        emitter.notify(Classes::MODULE, "bloom.add");
    }
    added
}

pub(crate) fn loadchunk(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let (key, bytes) = (args.at(1), args.at(3));
    let iterator = parse_integer(args.at(2)).ok_or(Other("ERR Second argument must be numeric"))?;
    let written = slots.modify_module(cx, key, |filter: &mut Filter, emitter| {
        let offset = usize::try_from(iterator)
            .ok()
            .and_then(|end| end.checked_sub(bytes.len() + 1))
            .ok_or(BAD_DATA)?;
        if offset >= filter.bytes() {
            return Err(Other("ERR invalid offset - no link found"));
        }
        allocation::admit(emitter.context(), bytes.len())?;
        filter.write_chunk(offset, bytes).ok_or(Other("ERR invalid chunk - Too big for current filter"))?;
        emitter.emit_module::<Filter>(&change::chunk(offset, bytes));
        emitter.notify(Classes::MODULE, "bloom.loadchunk");
        Ok(())
    })?;
    match written {
        Some(written) => written?,
        None if iterator == 1 => {
            let filter = Policy::of(cx, slots).allocate(cx, Header::parse(bytes).ok_or(BAD_DATA)?)?;
            create(cx, slots, key, filter);
        }
        None => return Err(NOT_FOUND),
    }
    reply.ok();
    Ok(())
}
