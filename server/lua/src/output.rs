//! Bounds on what is serialised from Lua values into buffers outside the Lua heap.
//!
//! A small value can have a huge serialisation, because a table may hold the same string or table many times.

use std::collections::HashMap;
use std::ffi::c_void;
use std::ops::Range;
use std::rc::Rc;

use mlua::{Error, Lua, Result, Table};

/// The longest output, whatever the heap's limit.
const LEN_MAX: usize = 512 << 20;

/// Room for a number, a header or punctuation, which are written without a check of their own.
const SLACK: usize = 128;

/// Shorter serialisations of a table are redone rather than remembered.
const REPEAT_MIN: usize = 256;
const REPEATS_MAX: usize = 1 << 16;

/// Lua's own message.
pub(super) const NO_MEMORY: &str = "not enough memory";

/// The heap's limit, kept as application data of the interpreter.
pub(super) struct HeapLimit(pub(super) usize);

/// What is asked before the heap or a buffer grows, kept in the same way.
#[derive(Clone)]
pub(super) struct Meter(pub(super) Rc<dyn Fn(usize) -> bool>);

pub(super) fn len_max(lua: &Lua) -> usize {
    lua.app_data_ref::<HeapLimit>().map_or(LEN_MAX, |limit| limit.0.min(LEN_MAX))
}

/// Makes room for `more` bytes and some slack, or fails as Lua does without memory.
pub(super) fn reserve(lua: &Lua, out: &mut Vec<u8>, more: usize) -> Result<()> {
    let needed = more.saturating_add(out.len() + SLACK);
    if needed > out.capacity() {
        let capacity = (2 * out.capacity()).max(needed).min(len_max(lua) + SLACK);
        let is_admitted = |more| lua.app_data_ref::<Meter>().is_none_or(|meter| meter.0(more));
        if capacity < needed
            || !is_admitted(capacity - out.capacity())
            || out.try_reserve_exact(capacity - out.len()).is_err()
        {
            return Err(Error::MemoryError(NO_MEMORY.to_owned()));
        }
    }
    Ok(())
}

/// Where in the output tables were written. Copying a shared table from there lets an exponentially large value reach the
/// limit in milliseconds instead of minutes. The depth is part of the key because limits on nesting depend on it.
#[derive(Default)]
pub(super) struct Repeats(HashMap<(*const c_void, usize), Range<usize>>);

impl Repeats {
    pub(super) fn find(&self, table: *const c_void, depth: usize) -> Option<Range<usize>> {
        self.0.get(&(table, depth)).cloned()
    }

    pub(super) fn note(&mut self, table: *const c_void, depth: usize, written: Range<usize>) {
        if depth > 0 && written.len() >= REPEAT_MIN {
            if self.0.len() == REPEATS_MAX {
                self.0.clear();
            }
            self.0.insert((table, depth), written);
        }
    }

    /// Appends a table that was written before; whether it was.
    pub(super) fn copy(&self, lua: &Lua, out: &mut Vec<u8>, table: &Table, depth: usize) -> Result<bool> {
        let Some(range) = self.find(table.to_pointer(), depth) else { return Ok(false) };
        reserve(lua, out, range.len())?;
        out.extend_from_within(range);
        Ok(true)
    }
}
