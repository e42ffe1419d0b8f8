//! Replies that are JSON text: JSON.GET and JSON.MGET.

use std::collections::BTreeSet;

use nuthatch_proto::resp::ReplyWriter;
use smallvec::SmallVec;

use super::{Call, no_match, trial};
use crate::command::args::is;
use crate::command::{CommandError, Handled};
use crate::engine::locked::LockedSlots;
use crate::store::context::Context;
use crate::value::json::{Budget, Document, Path, Printer, Sink, Style, Value};

pub(super) struct Output<'a, 'w> {
    reply: &'a mut ReplyWriter<'w>,
    budget: &'a Budget,
}

impl Sink for Output<'_, '_> {
    type Error = CommandError;

    #[inline]
    fn put(&mut self, bytes: &[u8]) -> Handled {
        self.budget.spend(0, bytes.len().max(1))?;
        if !self.reply.is_cut() {
            self.reply.raw(bytes);
        }
        Ok(())
    }
}

/// Replies with a bulk string of what `print` prints.
#[inline]
pub(super) fn bulk(
    reply: &mut ReplyWriter<'_>,
    budget: &Budget,
    style: Option<&Style<'_>>,
    print: impl FnOnce(&mut Printer<'_, Output<'_, '_>>) -> Handled,
) -> Handled {
    let (mark, start) = (reply.mark(), reply.written());
    print(&mut Printer::new(Output { reply, budget }, style))?;
    let len = reply.written() - start;
    reply.raw(b"\r\n");
    reply.insert(mark, |reply| {
        reply.raw(b"$");
        reply.raw(itoa::Buffer::new().format(len).as_bytes());
        reply.raw(b"\r\n");
    });
    Ok(())
}

#[inline]
fn print_matches(
    printer: &mut Printer<'_, Output<'_, '_>>,
    path: &Path<'_>,
    is_legacy: bool,
    root: Value<'_>,
    budget: &Budget,
) -> Handled {
    if is_legacy {
        return printer.value(path.first(root, budget)?.ok_or_else(|| no_match(path, ""))?);
    }
    printer.open(b'[')?;
    path.values(root, budget, |value| printer.element(value))?;
    printer.close(b']')
}

pub(crate) fn get(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let Call { args, budget, .. } = call;
    let (mut style, mut paths) = (None::<Style<'_>>, SmallVec::<[usize; 4]>::new());
    let is_format = |word: &[u8]| ["string", "expand", "expand1"].iter().any(|name| is(word, name));
    let mut positions = 2..args.len();
    while let Some(position) = positions.next() {
        let mut operand =
            || positions.next().map(|next| args.at(next)).ok_or(CommandError::WrongArity("json.get"));
        match args.at(position) {
            word if is(word, "indent") => style.get_or_insert_default().indent = operand()?,
            word if is(word, "newline") => style.get_or_insert_default().newline = operand()?,
            word if is(word, "space") => style.get_or_insert_default().space = operand()?,
            word if is(word, "noescape") => {}
            word if is(word, "format") && args.get(position + 1).is_some_and(is_format) => {
                return Err(CommandError::Other("ERR the FORMAT option is not supported"));
            }
            _ => paths.push(position),
        }
    }
    let Some(root) = slots.read_module::<Document>(cx, call.key())?.map(Document::root) else {
        reply.null();
        return Ok(());
    };
    if paths.len() <= 1 {
        let path = call.path(paths.first().map_or(args.len(), |&position| position))?;
        let print = |reply: &mut ReplyWriter<'_>| {
            bulk(reply, budget, style.as_ref(), |printer| {
                print_matches(printer, &path, path.is_legacy(), root, budget)
            })
        };
        // One value as compact text is always within the work limit.
        return if style.is_none() && path.is_singular() {
            print(reply)
        } else {
            trial::run(reply, budget, print)
        };
    }
    let print_all = |printer: &mut Printer<'_, Output<'_, '_>>| {
        let (mut seen, mut are_legacy) = (BTreeSet::new(), true);
        for &position in &paths {
            are_legacy &= call.path(position)?.is_legacy();
        }
        printer.open(b'{')?;
        for &position in paths.iter().filter(|&&position| seen.insert(args.at(position))) {
            printer.name(args.at(position))?;
            print_matches(printer, &call.path(position)?, are_legacy, root, budget)?;
        }
        printer.close(b'}')
    };
    trial::run(reply, budget, |reply| bulk(reply, budget, style.as_ref(), print_all))
}

pub(crate) fn mget(
    cx: &mut Context<'_>,
    slots: &mut LockedSlots<'_>,
    call: &Call<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Handled {
    let Call { args, budget, .. } = call;
    let (keys, path) = (args.skip(1).take(args.len() - 2), call.path(args.len() - 1)?);
    reply.array(keys.len());
    let mut is_counted = false;
    trial::run(reply, budget, |reply| {
        for key in keys.iter() {
            let document = if is_counted { slots.look_module(cx, key) } else { slots.read_module(cx, key) };
            match document.ok().flatten().map(Document::root) {
                Some(root) if !path.is_legacy() || path.first(root, budget)?.is_some() => {
                    bulk(reply, budget, None, |printer| {
                        print_matches(printer, &path, path.is_legacy(), root, budget)
                    })?;
                }
                _ => reply.null(),
            }
        }
        is_counted = true;
        Ok(())
    })
}
