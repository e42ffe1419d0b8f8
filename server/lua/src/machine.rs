//! Runs a Lua function on a stack of its own, so that it can be suspended anywhere.
//!
//! Lua 5.1 cannot yield across `pcall`, a metamethod or a sort. So the whole interpreter runs in a stackful coroutine, which yields
//! a [`Request`] for each `redis.call` and every so many instructions. The caller answers on its own stack, or leaves the script
//! suspended and does other work.
//!
//! `unsafe` because calls, arguments and results use Lua's C API, which costs a fraction of mlua's checked one. Lua raises errors with
//! `longjmp`: no function here owns anything with a destructor, or a `RefCell` borrow, while it calls a part of the API that can raise.

use std::cell::{Cell, OnceCell, RefCell};
use std::ffi::{c_int, c_void};
use std::ptr;
use std::rc::Rc;

use corosensei::stack::{DefaultStack, Stack};
use corosensei::{Coroutine, CoroutineResult, Yielder};
use mlua::{Error, Function, Lua, RegistryKey, Table};
use mlua_sys::{self as ffi, lua_State};
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::double::DoubleText;
use nuthatch_proto::resp::{Args, Protocol};

use crate::failure::KILLED;
use crate::output::Meter;
use crate::random::Random;
use crate::stack::{self, Item, Names};

/// Address space for the interpreter's recursion, which fails before it reaches the end. Only what is touched takes memory.
const STACK_BYTES: usize = 8 << 20;

/// After so many instructions a script asks whether it may go on.
const POLL_EVERY: c_int = 50_000;

/// The buffers for a command and its reply shrink to this.
const BUFFER_KEPT: usize = 64 * 1024;

/// The host is asked once for so many bytes of arguments.
const ARGS_STEP: usize = 1 << 20;

// From `interpreter.c`.
unsafe extern "C-unwind" {
    fn nuthatch_has_state(state: *mut lua_State) -> c_int;
    fn nuthatch_protect(state: *mut lua_State) -> c_int;
    fn nuthatch_setglobal(state: *mut lua_State);
    fn nuthatch_setheaplimit(state: *mut lua_State, bytes: usize);
    fn nuthatch_setongrowth(
        state: *mut lua_State,
        hook: Option<unsafe extern "C" fn(*const c_void, usize)>,
        growth: *const c_void,
    );
    fn nuthatch_setstackend(state: *mut lua_State, address: usize);
}

/// Whether a function may keep anything from one call to the next.
pub(crate) fn has_state(lua: &Lua, function: &Function) -> mlua::Result<bool> {
    // SAFETY: it follows Lua's calling convention, and gets a function as its only argument.
    unsafe { lua.create_c_function(nuthatch_has_state) }?.call(function)
}

type Reserve = Box<dyn Fn(usize) -> bool>;

/// Asks the host before the heap grows.
struct Growth {
    lua: Lua,
    meter: Meter,
    /// The heap's limit, while a refusal has lowered it.
    limit: Cell<Option<usize>>,
}

/// # Safety
///
/// The pointer is to a [`Growth`].
unsafe extern "C" fn on_growth(growth: *const c_void, bytes: usize) {
    // SAFETY: the caller says so.
    let Growth { lua, meter, limit } = unsafe { &*growth.cast() };
    if !meter.0(bytes) {
        // Only mlua knows where an allocation may fail, so its limit does the refusing. The rest is for the error.
        limit.set(limit.get().or(lua.set_memory_limit(lua.used_memory() + BUFFER_KEPT).ok()));
    }
}

/// What a script stops for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Request {
    /// To have the command in [`Exchange::args`] run.
    Call,
    /// To know whether it may run that command.
    Permission,
    /// To know whether it may go on.
    Poll,
}

/// What a script and its host hand to each other.
pub(crate) struct Exchange {
    pub(crate) args: RefCell<OwnedArgs>,
    pub(crate) reply: RefCell<Vec<u8>>,
    /// The protocol that the script has chosen.
    pub(crate) protocol: Cell<Protocol>,
    /// The answer to [`Request::Permission`]; none for what is no command.
    pub(crate) is_permitted: Cell<Option<bool>>,
    pub(crate) is_killed: Cell<bool>,
    /// The most bytes that the arguments of one command may have.
    pub(crate) args_max: Cell<usize>,
    /// Asked before the arguments are copied.
    meter: OnceCell<Meter>,
    random: Random,
    yielder: Cell<*const Yielder<(), Request>>,
}

impl Default for Exchange {
    fn default() -> Self {
        Self {
            args: RefCell::default(),
            reply: RefCell::default(),
            protocol: Cell::new(Protocol::Resp2),
            is_permitted: Cell::new(None),
            is_killed: Cell::new(false),
            args_max: Cell::new(0),
            meter: OnceCell::new(),
            random: Random::default(),
            yielder: Cell::new(ptr::null()),
        }
    }
}

thread_local! {
    /// The exchange of the script whose coroutine is executing; null on any other stack.
    static CURRENT: Cell<*const Exchange> = const { Cell::new(ptr::null()) };
}

/// What [`enter`] starts a script with. The numbers are references into the registry.
#[derive(Clone, Copy)]
struct Entry<'a> {
    function: c_int,
    /// The keys and arguments are its parameters, and not globals.
    has_parameters: bool,
    handler: c_int,
    names: &'a Names,
    keys: Args<'a>,
    args: Args<'a>,
}

/// Runs one script at a time in one interpreter.
pub(crate) struct Machine {
    state: *mut lua_State,
    exchange: Rc<Exchange>,
    /// One of the two is there.
    idle_stack: Option<DefaultStack>,
    running: Option<Coroutine<(), Request, ()>>,
    enter: RegistryKey,
    handler: RegistryKey,
    names: Box<Names>,
    /// The height of Lua's stack between scripts.
    base: c_int,
    /// Keeps `state` alive.
    lua: Lua,
    growth: Option<Rc<Growth>>,
    /// That of the thread which has the interpreter.
    reserve: Rc<RefCell<Option<Reserve>>>,
}

/// Adds `call`, `pcall` and `acl_check_cmd` to the table `redis`, and replaces the generator in `math`.
pub(crate) fn register(lua: &Lua, redis: &Table) -> mlua::Result<()> {
    let math: Table = lua.globals().raw_get("math")?;
    let functions: [(&Table, &str, ffi::lua_CFunction); 5] = [
        (redis, "call", call::<true>),
        (redis, "pcall", call::<false>),
        (redis, "acl_check_cmd", check_permission),
        (&math, "random", random),
        (&math, "randomseed", random_seed),
    ];
    for (table, name, function) in functions {
        // SAFETY: each follows Lua's calling convention, and stays within the stack space that a C function is given or reserves more.
        table.raw_set(name, unsafe { lua.create_c_function(function) }?)?;
    }
    Ok(())
}

/// A function that makes a table read-only and returns it. mlua must not write to such a table: it expects no error there.
pub(crate) fn protector(lua: &Lua) -> mlua::Result<Function> {
    // SAFETY: it follows Lua's calling convention and checks its argument.
    unsafe { lua.create_c_function(nuthatch_protect) }
}

impl Machine {
    /// `handler` turns an error that ends a script into a table.
    pub(crate) fn new(lua: &Lua, exchange: Rc<Exchange>, handler: Function) -> mlua::Result<Self> {
        let mut state = ptr::null_mut();
        // SAFETY: outside of any callback this is the main state, and its stack is left as it is. `enter` follows the calling
        // convention, and only `start` calls it.
        let enter = unsafe {
            lua.exec_raw::<()>((), |main| state = main)?;
            lua.create_c_function(enter)?
        };
        let native_stack = DefaultStack::new(STACK_BYTES).map_err(Error::external)?;
        // SAFETY: the state is alive and idle. It has no memory limit yet, so growing its stack cannot raise.
        let base = unsafe {
            nuthatch_setstackend(state, native_stack.limit().get());
            ffi::lua_sethook(state, Some(poll), ffi::LUA_MASKCOUNT, POLL_EVERY);
            if ffi::lua_checkstack(state, stack::SLOTS) == 0 {
                return Err(Error::StackError);
            }
            ffi::lua_gettop(state)
        };
        Ok(Self {
            state,
            exchange,
            idle_stack: Some(native_stack),
            running: None,
            enter: lua.create_registry_value(enter)?,
            handler: lua.create_registry_value(handler)?,
            names: Box::new(Names::new(lua)?),
            base,
            growth: None,
            reserve: Rc::default(),
            lua: lua.clone(),
        })
    }

    /// Has `reserve` asked before the heap grows beyond its present size, and forgets its last refusal.
    #[inline]
    pub(crate) fn meter_growth(&mut self, reserve: impl Fn(usize) -> bool + 'static) {
        self.reserve.borrow_mut().get_or_insert_with(|| Box::new(reserve));
        let growth = self.growth.get_or_insert_with(|| {
            let current = Rc::clone(&self.reserve);
            let reserve = move |bytes| current.borrow().as_ref().is_none_or(|reserve| reserve(bytes));
            let meter = self.exchange.meter.get_or_init(|| Meter(Rc::new(reserve)));
            self.lua.set_app_data(meter.clone());
            Rc::new(Growth { lua: self.lua.clone(), meter: meter.clone(), limit: Cell::new(None) })
        });
        if let Some(limit) = growth.limit.take() {
            self.lua.set_memory_limit(limit).ok();
        }
        // SAFETY: the state is alive, and the hook is removed before its argument is dropped.
        unsafe { nuthatch_setongrowth(self.state, Some(on_growth), Rc::as_ptr(growth).cast()) }
    }

    /// Drops all that belongs to this thread. `false` if a script is under way, which cannot go on elsewhere.
    pub(crate) fn leave_thread(&mut self) -> bool {
        self.reserve.take();
        self.running.is_none()
    }

    /// Has the collector run before garbage fills a heap of so many bytes.
    pub(crate) fn pace_collector(&mut self, limit: usize) {
        // SAFETY: the state is alive, and this only sets numbers in it.
        unsafe { nuthatch_setheaplimit(self.state, limit) }
    }

    /// Calls a function of this interpreter, up to its first request. `None`: it has ended, and [`Self::finish`] is due.
    pub(crate) fn start(
        &mut self,
        function: &RegistryKey,
        has_parameters: bool,
        keys: Args<'_>,
        args: Args<'_>,
    ) -> Option<Request> {
        let stack = self.idle_stack.take().expect("the last script has ended");
        self.exchange.protocol.set(Protocol::Resp2);
        self.exchange.is_killed.set(false);
        let entry = Entry {
            function: function.id(),
            has_parameters,
            handler: self.handler.id(),
            names: &self.names,
            keys,
            args,
        };
        let entry = ptr::from_ref(&entry).cast::<c_void>().cast_mut();
        let (state, enter, base, exchange) =
            (self.state, self.enter.id(), self.base, Rc::as_ptr(&self.exchange));
        self.running = Some(Coroutine::with_stack(stack, move |yielder: &Yielder<(), Request>, ()| {
            // SAFETY: the machine outlives its coroutine. The pushes allocate nothing, and the rest is protected. `entry` is alive
            // until the first request, and `enter` has copied it by then.
            unsafe {
                (*exchange).yielder.set(yielder);
                ffi::lua_settop(state, base);
                ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, enter);
                ffi::lua_pushlightuserdata(state, entry);
                if ffi::lua_pcall(state, 1, 2, 0) != 0 {
                    ffi::lua_pushboolean(state, 0);
                }
            }
        }));
        self.resume()
    }

    /// Goes on after a request was answered.
    pub(crate) fn resume(&mut self) -> Option<Request> {
        let running = self.running.as_mut()?;
        CURRENT.set(Rc::as_ptr(&self.exchange));
        let step = running.resume(());
        CURRENT.set(ptr::null());
        if let CoroutineResult::Yield(request) = step {
            return Some(request);
        }
        self.exchange.random.release();
        self.idle_stack = self.running.take().map(Coroutine::into_stack);
        None
    }

    /// Reads what the script that has ended returned, or the error that ended it.
    pub(crate) fn finish<R>(&mut self, read: impl FnOnce(Result<Item<'_>, Item<'_>>) -> R) -> R {
        // SAFETY: the state is idle, and the assertion shows that the coroutine left its two values. `new` reserved the stack space.
        // Nothing allocates before the values are dropped, so nothing is collected.
        unsafe {
            assert!(
                self.running.is_none() && ffi::lua_gettop(self.state) == self.base + 2,
                "a script has ended"
            );
            let value = Item::at(self.state, self.base + 1, &self.names);
            let outcome = read(if ffi::lua_toboolean(self.state, -1) != 0 { Ok(value) } else { Err(value) });
            ffi::lua_settop(self.state, self.base);
            outcome
        }
    }
}

impl Drop for Machine {
    /// A coroutine that is dropped unwinds, which Lua's frames do not allow.
    fn drop(&mut self) {
        self.exchange.is_killed.set(true);
        while self.resume().is_some() {}
        // SAFETY: the state is alive, and this only sets fields in it. It may outlive the stack and the hook.
        unsafe {
            nuthatch_setstackend(self.state, 0);
            nuthatch_setongrowth(self.state, None, ptr::null());
        }
    }
}

impl Exchange {
    /// Whether an error has left a large reply behind.
    pub(crate) fn has_large_reply(&self) -> bool {
        self.reply.borrow().capacity() > BUFFER_KEPT
    }

    /// Gives back the memory of a large command or reply.
    pub(crate) fn shrink(&self) {
        self.args.borrow_mut().clear(BUFFER_KEPT);
        let mut reply = self.reply.borrow_mut();
        reply.clear();
        reply.shrink_to(BUFFER_KEPT);
    }
}

/// Sets `KEYS` and `ARGV` and calls the script. Returns its result or error, and whether it succeeded.
unsafe extern "C-unwind" fn enter(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls it in protected mode, with the argument of `Machine::start`. The arguments are read before any Lua code runs.
    unsafe {
        let Entry { function, has_parameters, handler, names, keys, args } =
            *ffi::lua_touserdata(state, 1).cast();
        let globals: &[c_int] = if has_parameters { &[] } else { &[names.argv.id(), names.keys.id()] };
        ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, handler);
        ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, function);
        stack::push_list(state, keys);
        stack::push_list(state, args);
        for &name in globals {
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, name);
            nuthatch_setglobal(state);
        }
        let status = ffi::lua_pcall(state, if has_parameters { 2 } else { 0 }, 1, 2);
        // The arguments may be large, and would stay until the next script.
        for &name in globals {
            ffi::lua_pushnil(state);
            ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, name);
            nuthatch_setglobal(state);
        }
        ffi::lua_pushboolean(state, c_int::from(status == 0));
    }
    2
}

/// The exchange of the running script.
///
/// # Safety
/// The caller is a C function that Lua has called, and keeps the reference no longer than it runs.
unsafe fn current<'a>(state: *mut lua_State) -> &'a Exchange {
    // SAFETY: the pointer is set only while its machine is borrowed, and the machine owns the coroutine that the caller runs in.
    unsafe {
        match CURRENT.get().as_ref() {
            Some(exchange) => exchange,
            None => raise_text(state, "no script is running"),
        }
    }
}

/// Hands a request to the host and waits for the answer. Raises an error if the script is to end.
///
/// # Safety
/// As for [`current`], which the exchange is from.
unsafe fn ask(state: *mut lua_State, exchange: &Exchange, request: Request) {
    // SAFETY: the yielder lives at the base of the coroutine that this runs in.
    unsafe {
        if !exchange.is_killed.get() {
            (*exchange.yielder.get()).suspend(request);
        }
        if exchange.is_killed.get() {
            raise_text(state, KILLED);
        }
    }
}

/// # Safety
/// Lua has called the caller, whose frames own nothing.
unsafe fn raise_text(state: *mut lua_State, text: &str) -> ! {
    // SAFETY: a C function or hook has room for one more value.
    unsafe {
        stack::push_bytes(state, text.as_bytes());
        ffi::lua_error(state)
    }
}

unsafe extern "C-unwind" fn poll(state: *mut lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: Lua calls it as a hook. The prelude runs without an exchange.
    unsafe {
        if let Some(exchange) = CURRENT.get().as_ref() {
            ask(state, exchange, Request::Poll);
        }
    }
}

/// `redis.call`, which raises an error reply, and `redis.pcall`, which returns it.
unsafe extern "C-unwind" fn call<const RAISES: bool>(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls it. The host changes the reply only during `ask`, and converting it runs no Lua code.
    unsafe {
        let exchange = current(state);
        let has_failed = match read_command(state, exchange) {
            Ok(()) => {
                ask(state, exchange, Request::Call);
                // The arguments may fill the whole stack, and the reply needs room.
                ffi::lua_settop(state, 0);
                let reply = (*exchange.reply.as_ptr()).as_slice();
                stack::push_reply(state, reply);
                reply.first() == Some(&b'-')
            }
            Err(error) => {
                stack::push_error(state, error.as_bytes(), false);
                true
            }
        };
        exchange.shrink();
        if RAISES && has_failed { ffi::lua_error(state) } else { 1 }
    }
}

/// `redis.acl_check_cmd`.
unsafe extern "C-unwind" fn check_permission(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls it.
    unsafe {
        let exchange = current(state);
        let is_permitted = read_command(state, exchange).and_then(|()| {
            ask(state, exchange, Request::Permission);
            exchange.is_permitted.get().ok_or("ERR Invalid command passed to redis.acl_check_cmd()")
        });
        match is_permitted {
            Ok(is_permitted) => ffi::lua_pushboolean(state, c_int::from(is_permitted)),
            Err(error) => {
                stack::push_error(state, error.as_bytes(), false);
                ffi::lua_error(state);
            }
        }
    }
    1
}

/// An argument as Lua's own libraries read an `int`: without its fraction and its high bits.
///
/// # Safety
/// As for [`raise_text`].
unsafe fn int_argument(state: *mut lua_State, index: c_int) -> c_int {
    // SAFETY: Lua checks the index and the type.
    let number = unsafe { ffi::luaL_checknumber(state, index) };
    // What C's conversion gives on x86-64 where it is undefined.
    if number < i64::MAX as f64 { number as i64 as c_int } else { 0 }
}

/// `math.random`.
unsafe extern "C-unwind" fn random(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls it.
    unsafe {
        let (fraction, count) = (current(state).random.draw(), ffi::lua_gettop(state));
        let (low, high) = match count {
            0 => {
                ffi::lua_pushnumber(state, fraction);
                return 1;
            }
            1 => (1, int_argument(state, 1)),
            2 => (int_argument(state, 1), int_argument(state, 2)),
            _ => return ffi::luaL_error(state, c"wrong number of arguments".as_ptr()),
        };
        if low > high {
            return ffi::luaL_argerror(state, count, c"interval is empty".as_ptr());
        }
        let (low, high) = (f64::from(low), f64::from(high));
        ffi::lua_pushnumber(state, (fraction * (high - low + 1.0)).floor() + low);
    }
    1
}

/// `math.randomseed`.
unsafe extern "C-unwind" fn random_seed(state: *mut lua_State) -> c_int {
    // SAFETY: Lua calls it.
    unsafe { current(state).random.seed(int_argument(state, 1).cast_unsigned()) }
    0
}

/// Copies the arguments of the running C function into the exchange.
///
/// # Safety
/// Lua has called the caller with that state.
unsafe fn read_command(state: *mut lua_State, exchange: &Exchange) -> Result<(), &'static str> {
    let mut args = exchange.args.borrow_mut();
    args.clear(usize::MAX);
    let mut left = exchange.args_max.get();
    let mut admitted_down_to = left.saturating_sub(ARGS_STEP);
    // SAFETY: the indexes are those of the arguments, and nothing here can raise: only strings are read as strings.
    unsafe {
        let count = ffi::lua_gettop(state);
        if count == 0 {
            return Err("ERR Please specify at least one argument for this redis lib call");
        }
        for index in 1..=count {
            match ffi::lua_type(state, index) {
                ffi::LUA_TSTRING => {
                    let bytes = stack::bytes_at(state, index);
                    left =
                        left.checked_sub(bytes.len()).ok_or("ERR the arguments of a command are too long")?;
                    if left < admitted_down_to {
                        if exchange.meter.get().is_some_and(|meter| !meter.0(bytes.len() + ARGS_STEP)) {
                            return Err("OOM the arguments of a command do not fit in memory");
                        }
                        admitted_down_to = left.saturating_sub(ARGS_STEP);
                    }
                    args.push(bytes);
                }
                ffi::LUA_TNUMBER => push_number(&mut args, ffi::lua_tonumber(state, index)),
                _ => return Err("ERR Lua redis lib command arguments must be strings or integers"),
            }
        }
    }
    Ok(())
}

fn push_number(args: &mut OwnedArgs, number: f64) {
    let whole = number as i64;
    if (whole as f64).to_bits() == number.to_bits() && whole != i64::MAX {
        args.push(itoa::Buffer::new().format(whole).as_bytes());
    } else {
        args.push(DoubleText::default().format(number).as_bytes());
    }
}
