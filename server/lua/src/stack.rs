//! Values on Lua's stack: a command's reply and decoded documents are pushed there, and a script's result is read from there.
//!
//! Which table means what is Redis's convention: a status is `{ok = ...}`, an error `{err = ...}`, a double `{double = ...}`.
//!
//! `unsafe` because it uses Lua's C API; see [`crate::machine`]. Reading ([`Item`]) is safe: it allocates nothing, so it cannot raise.
//!
//! Source: the documentation of Redis, "Redis Lua API reference", data type conversion.

use std::ffi::{CStr, c_int, c_void};
use std::ptr;

use mlua::{Error, Lua, MultiValue, RegistryKey, Table};
use mlua_sys::{self as ffi, lua_State};
use nuthatch_proto::resp::Args;
use nuthatch_proto::resp::number::parse_integer;

/// How deep the tables of a result may be in each other.
pub(crate) const DEPTH_MAX: usize = 128;

/// The stack space that reading needs: three values for each level, and a few for the innermost.
pub(crate) const SLOTS: c_int = 3 * DEPTH_MAX as c_int + 32;

/// The most elements that an array has room for before they are there.
const PRESIZED_MAX: usize = 1024;

/// A field with a meaning in a result or an error.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Field {
    Err,
    Ok,
    Double,
    Map,
    Set,
    BigNumber,
    VerbatimString,
    String,
    Format,
    Source,
    Line,
    Counted,
}

/// In the order of [`Field`].
const FIELDS: [&str; 12] = [
    "err",
    "ok",
    "double",
    "map",
    "set",
    "big_number",
    "verbatim_string",
    "string",
    "format",
    "source",
    "line",
    "ignore_error_stats_update",
];

/// Strings that are kept in the registry, so that pushing them allocates nothing.
#[derive(Debug)]
pub(crate) struct Names {
    fields: Vec<RegistryKey>,
    pub(crate) keys: RegistryKey,
    pub(crate) argv: RegistryKey,
}

impl Names {
    pub(crate) fn new(lua: &Lua) -> mlua::Result<Self> {
        let keep = |name: &str| lua.create_registry_value(name);
        let fields = FIELDS.into_iter().map(keep).collect::<mlua::Result<_>>()?;
        Ok(Self { fields, keys: keep("KEYS")?, argv: keep("ARGV")? })
    }
}

/// A value on the stack.
#[derive(Clone, Copy)]
pub(crate) enum Item<'a> {
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table(TableRef<'a>),
    Other,
}

/// A table on the stack. Its metatable is never asked.
#[derive(Clone, Copy)]
pub(crate) struct TableRef<'a> {
    state: *mut lua_State,
    index: c_int,
    names: &'a Names,
}

impl<'a> Item<'a> {
    /// # Safety
    /// The state is idle, has [`SLOTS`] reserved, and owns `names`. The value stays at that positive index for `'a`.
    pub(crate) unsafe fn at(state: *mut lua_State, index: c_int, names: &'a Names) -> Self {
        // SAFETY: the index is valid, and each value is read as what it is.
        unsafe {
            match ffi::lua_type(state, index) {
                ffi::LUA_TNIL => Self::Nil,
                ffi::LUA_TBOOLEAN => Self::Boolean(ffi::lua_toboolean(state, index) != 0),
                ffi::LUA_TNUMBER => Self::Number(ffi::lua_tonumber(state, index)),
                ffi::LUA_TSTRING => Self::String(bytes_at(state, index)),
                ffi::LUA_TTABLE => Self::Table(TableRef { state, index, names }),
                _ => Self::Other,
            }
        }
    }
}

impl TableRef<'_> {
    /// What tells it from other tables.
    pub(crate) fn address(self) -> *const c_void {
        // SAFETY: the table is at its index.
        unsafe { ffi::lua_topointer(self.state, self.index) }
    }

    pub(crate) fn field<R>(self, field: Field, read: impl FnOnce(Item<'_>) -> R) -> R {
        let index = self.next_index();
        // SAFETY: there is room for the name, which the value replaces. It stays until `read` has returned.
        unsafe {
            ffi::lua_rawgeti_(self.state, ffi::LUA_REGISTRYINDEX, self.names.fields[field as usize].id());
            ffi::lua_rawget_(self.state, self.index);
            let result = read(Item::at(self.state, index, self.names));
            ffi::lua_settop(self.state, index - 1);
            result
        }
    }

    /// The first element is 1.
    pub(crate) fn element<R>(self, position: c_int, read: impl FnOnce(Item<'_>) -> R) -> R {
        let index = self.next_index();
        // SAFETY: there is room for the value, which stays until `read` has returned.
        unsafe {
            ffi::lua_rawgeti_(self.state, self.index, position);
            let result = read(Item::at(self.state, index, self.names));
            ffi::lua_settop(self.state, index - 1);
            result
        }
    }

    pub(crate) fn pairs<E>(self, mut read: impl FnMut(Item<'_>, Item<'_>) -> Result<(), E>) -> Result<(), E> {
        let (index, mut result) = (self.next_index(), Ok(()));
        // SAFETY: there is room for a key and its value. The table does not change, so `lua_next` finds each key again.
        unsafe {
            ffi::lua_pushnil(self.state);
            while result.is_ok() && ffi::lua_next(self.state, self.index) != 0 {
                let at = |index| Item::at(self.state, index, self.names);
                result = read(at(index), at(index + 1));
                ffi::lua_settop(self.state, index);
            }
            ffi::lua_settop(self.state, index - 1);
        }
        result
    }

    /// Where the next value goes; there is room for two.
    fn next_index(self) -> c_int {
        // SAFETY: the state is alive.
        let top = unsafe { ffi::lua_gettop(self.state) };
        assert!(top + 2 <= SLOTS, "readers stop at DEPTH_MAX");
        top + 1
    }
}

/// # Safety
/// There is a string at that index, and it stays for `'a`.
pub(crate) unsafe fn bytes_at<'a>(state: *mut lua_State, index: c_int) -> &'a [u8] {
    let mut len = 0;
    // SAFETY: Lua gives the string's own bytes, which never move.
    unsafe {
        let bytes = ffi::lua_tolstring(state, index, &raw mut len);
        std::slice::from_raw_parts(bytes.cast(), len)
    }
}

/// # Safety
/// For this and all other functions that push: the caller is a C function that Lua has called, has room for three more values, and
/// owns nothing that an error would leak.
pub(crate) unsafe fn push_bytes(state: *mut lua_State, bytes: &[u8]) {
    // SAFETY: Lua copies that many bytes.
    unsafe { ffi::lua_pushlstring_(state, bytes.as_ptr().cast(), bytes.len()) }
}

/// # Safety
/// See [`push_bytes`].
pub(crate) unsafe fn push_list(state: *mut lua_State, list: Args<'_>) {
    // SAFETY: it needs room for two values.
    unsafe {
        ffi::lua_createtable(state, c_int::try_from(list.len()).unwrap_or(0), 0);
        for (position, bytes) in (1..=c_int::MAX).zip(list.iter()) {
            push_bytes(state, bytes);
            ffi::lua_rawseti_(state, -2, position);
        }
    }
}

/// Pushes an error of the server as scripts see it. `counted`: it is in the error statistics already.
///
/// # Safety
/// See [`push_bytes`].
pub(crate) unsafe fn push_error(state: *mut lua_State, text: &[u8], counted: bool) {
    // SAFETY: it needs room for three values.
    unsafe {
        push_bytes(state, text);
        wrap(state, c"err");
        if counted {
            ffi::lua_pushboolean(state, 1);
            ffi::lua_setfield(state, -2, c"ignore_error_stats_update".as_ptr());
        }
    }
}

/// Replaces the value on top by a table that has it in one field.
unsafe fn wrap(state: *mut lua_State, field: &CStr) {
    // SAFETY: there is a value on top, and room for another.
    unsafe {
        ffi::lua_createtable(state, 0, 1);
        ffi::lua_insert(state, -2);
        ffi::lua_setfield(state, -2, field.as_ptr());
    }
}

/// Pushes a reply that the server itself has written.
///
/// # Safety
/// See [`push_bytes`].
pub(crate) unsafe fn push_reply(state: *mut lua_State, reply: &[u8]) {
    // SAFETY: the caller's promise.
    unsafe { push_frame(state, &mut Reader { bytes: reply }) }
}

unsafe fn push_frame(state: *mut lua_State, reader: &mut Reader<'_>) {
    let (kind, rest) = reader.line();
    let length = || parse_integer(rest).and_then(|length| usize::try_from(length).ok());
    // SAFETY: each arm pushes one value, and those that recurse reserve more room first.
    unsafe {
        match kind {
            b':' => ffi::lua_pushnumber(state, parse_integer(rest).unwrap_or_default() as f64),
            b'$' => match length() {
                Some(length) => push_bytes(state, reader.take(length)),
                None => ffi::lua_pushboolean(state, 0),
            },
            b'+' | b'(' => {
                push_bytes(state, rest);
                wrap(state, if kind == b'+' { c"ok" } else { c"big_number" });
            }
            b'-' => push_error(state, rest, true),
            b'*' | b'>' | b'%' | b'~' => match length() {
                Some(length) => push_aggregate(state, reader, kind, length),
                None => ffi::lua_pushboolean(state, 0),
            },
            // Scripts see no attributes, only the reply that follows them.
            b'|' => {
                push_aggregate(state, reader, b'%', length().unwrap_or_default());
                ffi::lua_pop(state, 1);
                push_frame(state, reader);
            }
            b'#' => ffi::lua_pushboolean(state, c_int::from(rest == b"t")),
            b',' => {
                let double = std::str::from_utf8(rest).ok().and_then(|text| text.parse().ok());
                ffi::lua_pushnumber(state, double.unwrap_or(f64::NAN));
                wrap(state, c"double");
            }
            b'=' => {
                let text = reader.take(length().unwrap_or_default());
                push_bytes(state, text.get(..3).unwrap_or_default());
                wrap(state, c"format");
                push_bytes(state, text.get(4..).unwrap_or_default());
                ffi::lua_setfield(state, -2, c"string".as_ptr());
                wrap(state, c"verbatim_string");
            }
            _ => ffi::lua_pushnil(state),
        }
    }
}

unsafe fn push_aggregate(state: *mut lua_State, reader: &mut Reader<'_>, kind: u8, length: usize) {
    let presized = length.min(PRESIZED_MAX) as c_int;
    // SAFETY: the table, a key and the three values of a nested frame have room, or the check raises an error.
    unsafe {
        ffi::luaL_checkstack(state, 5, c"reply".as_ptr());
        if !matches!(kind, b'%' | b'~') {
            ffi::lua_createtable(state, presized, 0);
            for position in (1..=c_int::MAX).take(length) {
                push_frame(state, reader);
                ffi::lua_rawseti_(state, -2, position);
            }
            return;
        }
        ffi::lua_createtable(state, 0, presized);
        for _ in 0..length {
            push_frame(state, reader);
            match kind {
                b'%' => push_frame(state, reader),
                _ => ffi::lua_pushboolean(state, 1),
            }
            match ffi::lua_type(state, -2) {
                ffi::LUA_TNIL => ffi::lua_pop(state, 2),
                _ => ffi::lua_rawset(state, -3),
            }
        }
        wrap(state, if kind == b'%' { c"map" } else { c"set" });
    }
}

/// One change to the top of the stack.
#[derive(Clone, Copy)]
pub(crate) enum Step<'a> {
    Nil,
    /// `cjson.null`.
    Null,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table,
    /// Gives the table on top the builder's metatable, if it has one.
    SetMetatable,
    /// Moves a value into the table below it, at this position.
    SetElement(c_int),
    /// Moves a key and a value into the table below them.
    SetField,
}

/// Builds values on the stack. mlua would allocate two closures for each element, to catch the errors.
pub(crate) struct Builder {
    state: *mut lua_State,
}

/// Where a builder has its metatable or nil. Its values follow.
const METATABLE: c_int = 1;

// From `interpreter.c`.
unsafe extern "C-unwind" {
    fn nuthatch_try(
        state: *mut lua_State,
        function: unsafe extern "C-unwind" fn(*mut lua_State, *const c_void),
        argument: *const c_void,
    ) -> c_int;
}

impl Builder {
    /// Returns the values that `fill` leaves. `fill` must not use `lua` itself.
    pub(crate) fn build<E: From<Error>>(
        lua: &Lua,
        metatable: Option<Table>,
        fill: impl FnOnce(&mut Self) -> Result<(), E>,
    ) -> Result<MultiValue, E> {
        let mut filled = Ok(());
        // SAFETY: the closure runs in a frame of its own, which begins with the argument. Nothing in it raises an error.
        let values = unsafe {
            lua.exec_raw(metatable, |state| {
                filled = fill(&mut Self { state });
                if filled.is_err() {
                    ffi::lua_settop(state, METATABLE);
                }
                ffi::lua_remove(state, METATABLE);
            })
        };
        filled?;
        Ok(values?)
    }

    pub(crate) fn apply(&mut self, step: Step<'_>) -> mlua::Result<()> {
        // SAFETY: the frame is the builder's, and the step outlives the call. After an error its message is on top.
        unsafe {
            let status = nuthatch_try(self.state, apply_step, ptr::from_ref(&step).cast());
            if status == 0 {
                return Ok(());
            }
            let is_text = ffi::lua_type(self.state, -1) == ffi::LUA_TSTRING;
            let message = String::from_utf8_lossy(if is_text { bytes_at(self.state, -1) } else { b"error" });
            Err(if status == ffi::LUA_ERRMEM {
                Error::MemoryError(message.into_owned())
            } else {
                Error::runtime(message)
            })
        }
    }
}

/// # Safety
/// It runs in protected mode in a builder's frame, and the pointer is to a [`Step`].
unsafe extern "C-unwind" fn apply_step(state: *mut lua_State, step: *const c_void) {
    // SAFETY: the checks ensure space for one more value, and a table where the step needs it.
    unsafe {
        let expect_table = |depth: c_int| {
            let index = ffi::lua_gettop(state) - depth;
            assert!(
                index > METATABLE && ffi::lua_type(state, index) == ffi::LUA_TTABLE,
                "a decoder has pushed the table and its operands"
            );
        };
        ffi::luaL_checkstack(state, 1, c"too many values".as_ptr());
        match *step.cast::<Step<'_>>() {
            Step::Nil => ffi::lua_pushnil(state),
            Step::Null => ffi::lua_pushlightuserdata(state, ptr::null_mut()),
            Step::Boolean(value) => ffi::lua_pushboolean(state, c_int::from(value)),
            Step::Number(number) => ffi::lua_pushnumber(state, number),
            Step::String(bytes) => push_bytes(state, bytes),
            Step::Table => ffi::lua_createtable(state, 0, 0),
            Step::SetMetatable => {
                expect_table(0);
                ffi::lua_pushvalue(state, METATABLE);
                ffi::lua_setmetatable(state, -2);
            }
            Step::SetElement(position) => {
                expect_table(1);
                ffi::lua_rawseti_(state, -2, position);
            }
            Step::SetField => {
                expect_table(2);
                ffi::lua_rawset(state, -3);
            }
        }
    }
}

struct Reader<'a> {
    bytes: &'a [u8],
}

impl<'a> Reader<'a> {
    /// The first byte of the next line, and the rest without its end.
    fn line(&mut self) -> (u8, &'a [u8]) {
        let end = self.bytes.iter().position(|&byte| byte == b'\r').unwrap_or(self.bytes.len());
        self.take(end).split_first().map_or((0, &[]), |(kind, rest)| (*kind, rest))
    }

    fn take(&mut self, len: usize) -> &'a [u8] {
        let bytes = self.bytes;
        self.bytes = bytes.get(len.saturating_add(2)..).unwrap_or_default();
        bytes.get(..len).unwrap_or_default()
    }
}
