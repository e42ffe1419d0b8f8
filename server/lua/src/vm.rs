//! One thread's Lua interpreter.
//!
//! It is made when the thread runs its first script, and kept. Between two scripts nothing of the first is left: what
//! scripts see is read-only (`prelude.lua`), and `KEYS` and `ARGV` are set anew. Its memory is bounded ([`Vm::set_limit`]); a
//! script that wants more fails.
//!
//! Before each command and every so many instructions, the [`Host`] may suspend the script or end it. That ends it wherever it is: no
//! `pcall` keeps it.

mod functions;
mod shared;

pub use self::shared::SharedVm;

use std::collections::HashMap;
use std::hash::BuildHasher;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use foldhash::fast::RandomState;
use mlua::chunk::ChunkMode;
use mlua::{Error, Function, Lua, LuaOptions, RegistryKey, StdLib, Table, Value};
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};

use crate::api;
use crate::bit;
use crate::cache::{Retention, Scripts};
use crate::cjson;
use crate::cmsgpack;
use crate::failure::{self, Failure, KILLED};
use crate::machine::{self, Exchange, Machine, Request};
use crate::output::{self, HeapLimit, NO_MEMORY};
use crate::packing;
use crate::source::{Digest, Source};
use crate::stack::Item;
use crate::values;

/// After so many bytes of text were compiled, the functions of evicted scripts are dropped.
const SWEEP_AFTER: usize = 256 * 1024;

/// What a script may leave behind for the next one; beyond it is collected when the script is answered.
const LEFT_MAX: usize = 16 * 1024 * 1024;

/// How often it is collected at once. The first time takes what is garbage; the buffer in which Lua puts strings together is
/// only halved each time.
const COLLECTIONS_MAX: usize = 6;

/// The heap's size is reported when it has changed by so many bytes.
const REPORT_FROM: usize = 32 * 1024;

const PRELUDE: &str = include_str!("prelude.lua");

/// A command that was refused before it ran: the code and the message.
pub struct Rejected(pub Vec<u8>);

/// Why the host has not run a command.
pub enum NotRun {
    /// The script gets this error.
    Rejected(Rejected),
    /// The script is suspended, and asks again when it is resumed.
    Later,
}

/// Whether a script goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Control {
    /// It does.
    Continue,
    /// When it is resumed.
    Suspend,
    /// It ends with an error.
    Kill,
}

/// Who runs the commands of a script.
pub trait Host {
    /// Runs a command and appends its reply, in that protocol.
    fn call(&mut self, args: Args<'_>, protocol: Protocol, reply: &mut Vec<u8>) -> Result<(), NotRun>;

    /// Whether the script's user may run a command; none if it is not a valid command.
    fn is_permitted(&self, args: Args<'_>) -> Option<bool>;

    /// Asked every so many instructions, and before a script is resumed.
    fn poll(&mut self) -> Control;
}

/// A script that can be run, by the interpreter that compiled it.
#[derive(Debug)]
pub struct Script {
    /// Its text and flags.
    pub source: Arc<Source>,
    function: RegistryKey,
}

/// What a script is called with.
pub struct Invocation<'a> {
    /// The script to run.
    pub script: Arc<Script>,
    /// `KEYS`.
    pub keys: Args<'a>,
    /// `ARGV`.
    pub args: Args<'a>,
}

/// How far a script has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum Outcome {
    /// Its reply is written.
    Done {
        /// The reply is an error that has been counted already.
        counted: bool,
    },
    /// Nothing is written. The interpreter is good only for [`Vm::resume`].
    Suspended,
}

/// An interpreter, which stays on its thread.
pub struct Vm {
    machine: Machine,
    exchange: Rc<Exchange>,
    lua: Lua,
    /// Makes the environment of a function library.
    library_environment: Function,
    json: cjson::Local,
    /// What was compiled.
    scripts: HashMap<Digest, Arc<Script>, RandomState>,
    /// The same by a hash of the text that is far cheaper than SHA1.
    by_text: HashMap<u64, Arc<Script>, RandomState>,
    loaded: functions::Loaded,
    /// The script that is suspended, and what it has asked for.
    suspended: Option<(Arc<Script>, Request)>,
    /// The bytes of text compiled since `scripts` was last compared with the cache.
    unswept: usize,
    /// The heap's size as last reported.
    reported: usize,
    /// How often all scripts had been forgotten when these were compiled.
    flushed: u64,
    /// How much memory was left when it was collected last.
    floor: usize,
    limit: usize,
}

impl Vm {
    /// An interpreter without any script.
    pub fn new() -> Result<Self, Error> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let exchange = Rc::<Exchange>::default();
        let json = cjson::Local::default();
        let server = server_table(&lua, Rc::clone(&exchange), api::table(&lua, &exchange)?, &json)?;
        let prelude = lua.load(PRELUDE).set_name(failure::PRELUDE_NAME).set_mode(ChunkMode::Text);
        let library_environment = prelude.call(server)?;
        let handler = lua.create_function(|lua, error: Value| failure::last(lua, error))?;
        exchange.args_max.set(output::len_max(&lua));
        Ok(Self {
            machine: Machine::new(&lua, Rc::clone(&exchange), handler)?,
            exchange,
            lua,
            library_environment,
            json,
            scripts: HashMap::default(),
            by_text: HashMap::default(),
            loaded: functions::Loaded::default(),
            suspended: None,
            unswept: 0,
            reported: 0,
            flushed: 0,
            floor: 0,
            limit: usize::MAX,
        })
    }

    /// How many bytes it takes.
    pub fn memory(&self) -> usize {
        self.lua.used_memory()
    }

    /// The same without garbage, which it collects.
    pub(crate) fn live_memory(&self) -> usize {
        let _ = self.lua.gc_collect();
        self.memory()
    }

    /// Has the request's memory asked before the heap grows, always by the same function. To be called before each run, and before [`Self::set_limit`].
    #[inline]
    pub fn meter_growth(&mut self, reserve: impl Fn(usize) -> bool + 'static) {
        self.machine.meter_growth(reserve);
    }

    /// Limits the heap to so many bytes.
    pub fn set_limit(&mut self, bytes: usize) {
        if std::mem::replace(&mut self.limit, bytes) != bytes {
            self.lua.set_app_data(HeapLimit(bytes));
            // Fails only for an interpreter that mlua did not create.
            self.lua.set_memory_limit(bytes).ok();
            self.machine.pace_collector(bytes);
            self.exchange.args_max.set(output::len_max(&self.lua));
        }
        // Compiled functions must not crowd out the next script. A large library would only be loaded again, so the script gets half
        // of what that leaves.
        let crowded = bytes / 2 + self.loaded.largest / 2;
        if self.suspended.is_none() && self.memory() > crowded {
            self.collect();
            // With a margin, or the next script would collect again.
            if self.memory() > crowded - bytes / 32 {
                self.unload();
            }
        }
    }

    /// Drops all that can be compiled again.
    fn unload(&mut self) {
        self.loaded.unload_stateless();
        self.forget(|_| true);
        self.collect();
    }

    /// Reports the heap's size to the cache, if it has changed much; whether it has.
    pub fn report(&mut self, scripts: &Scripts) -> bool {
        let memory = self.memory();
        let is_due = memory.abs_diff(self.reported) >= REPORT_FROM;
        if is_due {
            scripts.heap_changed(std::mem::replace(&mut self.reported, memory), memory);
        }
        is_due
    }

    /// Exchanges the settings of `cjson` with the other interpreters. To be called before and after a script.
    #[inline]
    pub fn sync_json(&mut self, scripts: &Scripts) {
        self.json.sync(&scripts.json);
    }

    /// Takes back what it has reported.
    pub fn retire(self, scripts: &Scripts) {
        scripts.heap_changed(self.reported, 0);
    }

    /// A script that was compiled here and is still cached. This counts as a use.
    #[inline]
    pub fn find(&self, digest: Digest, scripts: &Scripts) -> Option<Arc<Script>> {
        self.scripts.get(&digest).filter(|script| scripts.touch(&script.source)).cloned()
    }

    /// The same by its text.
    #[inline]
    pub fn find_text(&self, text: &[u8], scripts: &Scripts) -> Option<Arc<Script>> {
        let script = self.by_text.get(&self.by_text.hasher().hash_one(text))?;
        (script.source.text() == text && scripts.touch(&script.source)).then(|| Arc::clone(script))
    }

    fn forget(&mut self, is_stale: impl Fn(&Source) -> bool) {
        self.scripts.retain(|_, script| !is_stale(&script.source));
        self.by_text.retain(|_, script| !is_stale(&script.source));
        self.lua.expire_registry_values();
        self.unswept = 0;
    }

    /// Drops the scripts that have left the cache, if that is due.
    fn sweep(&mut self, scripts: &Scripts) {
        let was_flushed = std::mem::replace(&mut self.flushed, scripts.flushed()) != self.flushed;
        if was_flushed || self.unswept > SWEEP_AFTER {
            self.forget(|source| source.used.load(Relaxed) == 0);
        }
        if was_flushed {
            self.collect();
        }
    }

    /// Compiles a script and has the cache keep it; an error is a reply.
    pub fn compile(
        &mut self,
        source: Arc<Source>,
        scripts: &Scripts,
        retention: Retention,
    ) -> Result<Arc<Script>, Vec<u8>> {
        self.sweep(scripts);
        let compiled = match self.load(&source) {
            Err(Error::MemoryError(_)) => {
                self.unload();
                self.load(&source)
            }
            loaded => loaded,
        };
        let function = compiled.map_err(|error| {
            format!("ERR Error compiling script (new function): {}", failure::message(&error)).into_bytes()
        })?;
        self.unswept += source.bytes();
        let script = Arc::new(Script { source: scripts.keep(source, retention), function });
        self.scripts.insert(script.source.digest, Arc::clone(&script));
        self.by_text.insert(self.by_text.hasher().hash_one(script.source.text()), Arc::clone(&script));
        Ok(script)
    }

    fn load(&self, source: &Source) -> Result<RegistryKey, Error> {
        let chunk = self.lua.load(source.lua()).set_name("@user_script").set_mode(ChunkMode::Text);
        self.lua.create_registry_value(chunk.into_function()?)
    }

    /// Runs a script until it ends or the host suspends it.
    pub fn run(
        &mut self,
        invocation: Invocation<'_>,
        host: &mut impl Host,
        reply: &mut ReplyWriter<'_>,
    ) -> Outcome {
        let Invocation { script, keys, args } = invocation;
        let request = self.machine.start(&script.function, script.source.is_function, keys, args);
        self.serve(script, request, host, reply)
    }

    /// Goes on with the script that is suspended.
    pub fn resume(&mut self, host: &mut impl Host, reply: &mut ReplyWriter<'_>) -> Outcome {
        let (script, request) = self.suspended.take().expect("a script is suspended");
        let request = match (host.poll(), request) {
            (Control::Kill, _) => {
                self.exchange.is_killed.set(true);
                self.machine.resume()
            }
            (_, Request::Poll) => self.machine.resume(),
            (_, Request::Call | Request::Permission) => Some(request),
        };
        self.serve(script, request, host, reply)
    }

    fn serve(
        &mut self,
        script: Arc<Script>,
        mut next: Option<Request>,
        host: &mut impl Host,
        reply: &mut ReplyWriter<'_>,
    ) -> Outcome {
        while let Some(request) = next {
            match self.answer(request, host) {
                Control::Continue => {}
                Control::Kill => self.exchange.is_killed.set(true),
                Control::Suspend => {
                    self.suspended = Some((script, request));
                    return Outcome::Suspended;
                }
            }
            next = self.machine.resume();
        }
        Outcome::Done { counted: self.reply(&script, reply) }
    }

    fn answer(&self, request: Request, host: &mut impl Host) -> Control {
        let Exchange { args, reply, protocol, is_permitted, .. } = &*self.exchange;
        match request {
            Request::Call => {
                let mut reply = reply.borrow_mut();
                reply.clear();
                match host.call(args.borrow().as_args(), protocol.get(), &mut reply) {
                    Ok(()) => {}
                    Err(NotRun::Rejected(Rejected(text))) => {
                        ReplyWriter::new(&mut reply, protocol.get()).error_bytes(&text)
                    }
                    Err(NotRun::Later) => return Control::Suspend,
                }
            }
            Request::Permission => is_permitted.set(host.is_permitted(args.borrow().as_args())),
            Request::Poll => return host.poll(),
        }
        Control::Continue
    }

    /// Writes the reply of the script that has ended. Answers whether that is an error which has been counted already.
    fn reply(&mut self, script: &Script, reply: &mut ReplyWriter<'_>) -> bool {
        let (start, protocol, limit) = (reply.mark(), self.exchange.protocol.get(), self.limit);
        self.machine.finish(|outcome| match outcome {
            Ok(value) => values::to_reply(value, protocol, reply).unwrap_or_else(|unfit| {
                reply.rewind(start);
                reply.error(&unfit.to_string());
                false
            }),
            Err(Item::Table(table)) => {
                let mut failure = Failure::read(table);
                failure.text = explain(failure.text, limit);
                reply.error_bytes(&failure.reply(&script.source.label()));
                failure.counted
            }
            // The handler was not called, or has failed: there was no memory left for it.
            Err(error) => {
                // No library is spared before the next attempt.
                self.loaded.largest = 0;
                let text = if let Item::String(text) = error { text } else { NO_MEMORY.as_bytes() };
                reply.error_bytes(&explain([b"ERR ", text].concat(), limit));
                false
            }
        })
    }

    /// Collects what a script has left, if that is much; whether it was. To be called after each, because Lua 5.1 does not look
    /// for garbage when there is no more memory to be had, so that the next one would fail.
    pub fn tidy(&mut self) -> bool {
        // Garbage displaces keys, but a collection takes as long as the live heap is large.
        let garbage_max = self.floor.clamp(self.limit / 64, self.limit / 8).min(LEFT_MAX);
        let is_due = self.memory() > self.floor + garbage_max || self.exchange.has_large_reply();
        if is_due {
            self.exchange.shrink();
            self.collect();
        }
        is_due
    }

    fn collect(&mut self) {
        // The collector allocates when it shrinks the string table.
        let limit = self.lua.set_memory_limit(0).unwrap_or(0);
        for _ in 0..COLLECTIONS_MAX {
            let before = self.memory();
            self.lua.gc_collect().ok();
            if self.memory() + LEFT_MAX / 8 > before {
                break;
            }
        }
        // What is still there are the scripts themselves: nobody is to look for garbage in them after each of them.
        self.floor = self.memory();
        self.lua.set_memory_limit(limit).ok();
    }
}

/// Adds the limit to an error about memory.
fn explain(mut error: Vec<u8>, limit: usize) -> Vec<u8> {
    if error.ends_with(NO_MEMORY.as_bytes()) {
        error.extend(
            format!(" (the Lua heap is limited to {limit} bytes; see lua-memory-limit and memory-limit)")
                .bytes(),
        );
    }
    error
}

/// What the prelude is given.
fn server_table(
    lua: &Lua,
    exchange: Rc<Exchange>,
    redis: Table,
    json: &cjson::Local,
) -> Result<Table, Error> {
    let libraries = lua.create_table()?;
    libraries.raw_set("redis", redis)?;
    libraries.raw_set("bit", bit::table(lua)?)?;
    let [of_scripts, of_functions] = json.tables(lua);
    libraries.raw_set("cjson", of_scripts?)?;
    libraries.raw_set("cmsgpack", cmsgpack::table(lua)?)?;
    libraries.raw_set("struct", packing::table(lua)?)?;
    let server = lua.create_table()?;
    server.raw_set("libraries", libraries)?;
    server.raw_set("function_cjson", of_functions?)?;
    server.raw_set("plain", lua.create_function(failure::plain)?)?;
    let shared = Rc::clone(&exchange);
    server.raw_set("is_killed", lua.create_function(move |_, ()| Ok(shared.is_killed.get()))?)?;
    let ended =
        move |_: &Lua, ()| if exchange.is_killed.get() { Err(Error::runtime(KILLED)) } else { Ok(()) };
    server.raw_set("ended", lua.create_function(ended)?)?;
    server.raw_set("protect", machine::protector(lua)?)?;
    Ok(server)
}
