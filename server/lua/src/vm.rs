//! One thread's Lua interpreter.
//!
//! It is made when the thread runs its first script, and kept. Between two scripts nothing of the first is left: what
//! scripts see is read-only (`prelude.lua`), and `KEYS` and `ARGV` are set anew. Its memory is bounded ([`Vm::set_limit`]); a
//! script that wants more fails.
//!
//! Every so many instructions the interpreter looks whether the script is to end ([`crate::Running`]). That ends it wherever it
//! is: no `pcall` keeps it.

#![expect(clippy::wildcard_enum_match_arm, reason = "the enums of the interpreter are open: others may come")]

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use mlua::chunk::ChunkMode;
use mlua::{Error, Function, HookTriggers, Lua, LuaOptions, MultiValue, StdLib, Table, Value, VmState};
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::double::DoubleText;
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};

use crate::api;
use crate::bit;
use crate::cache::Scripts;
use crate::cjson;
use crate::cmsgpack;
use crate::failure::{self, Failure, Killed, Raised};
use crate::output::{self, HeapLimit, NO_MEMORY};
use crate::packing;
use crate::source::{Digest, Source};
use crate::values;

/// After so many bytes of text were compiled, the functions of evicted scripts are dropped.
const SWEEP_AFTER: usize = 256 * 1024;

/// The longest name of a chunk that a script loads. Lua shows far less of it.
const CHUNK_NAME_MAX: usize = 1024;

/// What a script may leave behind for the next one; beyond it is collected when the script is answered.
const LEFT_MAX: usize = 16 * 1024 * 1024;

/// How often it is collected at once. The first time takes what is garbage; the buffer in which Lua puts strings together is
/// only halved each time.
const COLLECTIONS_MAX: usize = 6;

/// After how many instructions of Lua it is looked whether the script is to end.
const LOOK_EVERY: u32 = 100_000;

const PRELUDE: &str = include_str!("prelude.lua");

/// A command that was refused before it ran: the code and the message.
pub struct Rejected(pub Vec<u8>);

/// Who runs the commands of a script.
pub trait Host {
    /// Runs a command and appends its reply, in that protocol.
    fn call(&mut self, args: Args<'_>, protocol: Protocol, reply: &mut Vec<u8>) -> Result<(), Rejected>;

    /// Whether the script's user may run a command; none if it is not a valid command.
    fn is_permitted(&self, args: Args<'_>) -> Option<bool>;
}

/// A script that can be run.
#[derive(Debug)]
pub struct Script {
    /// Its text and flags.
    pub source: Arc<Source>,
    function: Function,
}

/// What a script is called with.
pub struct Invocation<'a> {
    /// The script to run.
    pub script: &'a Script,
    /// `KEYS`.
    pub keys: Args<'a>,
    /// `ARGV`.
    pub args: Args<'a>,
}

/// One thread's interpreter.
pub struct Vm {
    lua: Lua,
    /// What scripts see, and what is behind it.
    environment: Table,
    globals: Table,
    /// The table `redis`.
    redis: Table,
    protected: Function,
    handler: Function,
    /// What was compiled, by digest. A table of Lua's, because it holds no more than 8,000 values for Rust.
    functions: Table,
    /// The keys of `functions`, and the bytes of text compiled since they were last compared with the cache.
    digests: RefCell<Vec<Digest>>,
    unswept: Cell<usize>,
    /// The heap's size as last reported.
    reported: Cell<usize>,
    /// How often all scripts had been forgotten when these were compiled.
    flushed: Cell<u64>,
    /// How much memory was left when it was collected last.
    floor: Cell<usize>,
    /// The protocol that the running script has chosen.
    protocol: Rc<Cell<Protocol>>,
}

/// Appends an argument of `redis.call`.
fn push_argument(args: &mut OwnedArgs, value: &Value) -> Result<(), Error> {
    let mut text = DoubleText::default();
    match value {
        Value::String(string) => args.push(&string.as_bytes()),
        Value::Integer(number) => args.push(number.to_string().as_bytes()),
        Value::Number(number) => args.push(text.format(*number).as_bytes()),
        _ => return Err(failure::raise("Lua redis lib command arguments must be strings or integers")),
    }
    Ok(())
}

/// The arguments of `redis.call` as those of a command.
fn arguments(lua: &Lua, values: &MultiValue) -> Result<OwnedArgs, Error> {
    if values.is_empty() {
        return Err(api::no_arguments());
    }
    let length = |value: &Value| value.as_string().map_or(32, |text| text.as_bytes().len());
    if values.iter().map(length).sum::<usize>() > output::len_max(lua) {
        return Err(failure::raise("the arguments of a command are too long"));
    }
    let mut args = OwnedArgs::default();
    values.iter().try_for_each(|value| push_argument(&mut args, value))?;
    Ok(args)
}

/// A run's connection to its host, and the buffer that replies are written into.
struct Wire<'h> {
    host: &'h mut dyn Host,
    reply: Vec<u8>,
}

impl Wire<'_> {
    /// `redis.pcall`: what went wrong is a value.
    fn call(&mut self, lua: &Lua, values: &MultiValue, protocol: Protocol) -> Result<Value, Error> {
        let args = match arguments(lua, values) {
            Ok(args) => args,
            Err(error) => return failure::plain(lua, Value::Error(Box::new(error))),
        };
        self.reply.clear();
        let value = match self.host.call(args.as_args(), protocol, &mut self.reply) {
            Ok(()) => values::from_reply(lua, &self.reply)?,
            Err(Rejected(text)) => Value::Table(failure::table(lua, &text, true)?),
        };
        self.reply.clear();
        self.reply.shrink_to(64 * 1024);
        Ok(value)
    }

    /// `redis.call`: what went wrong is raised.
    fn call_or_raise(&mut self, lua: &Lua, values: &MultiValue, protocol: Protocol) -> Result<Value, Error> {
        let value = self.call(lua, values, protocol)?;
        if let Value::Table(table) = &value
            && let Value::String(text) = table.raw_get("err")?
        {
            let counted = matches!(table.raw_get("ignore_error_stats_update")?, Value::Boolean(true));
            return Err(Error::external(Raised { text: text.as_bytes().to_vec(), counted }));
        }
        Ok(value)
    }
}

impl Vm {
    /// An interpreter without any script; `is_ended` says whether the script that runs is to end.
    pub fn new(is_ended: impl Fn() -> bool + 'static) -> Result<Self, Error> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let is_ended = Rc::new(is_ended);
        let protocol = Rc::new(Cell::new(Protocol::Resp2));
        let redis = api::table(&lua, &protocol)?;
        let server = server_table(&lua, Rc::clone(&is_ended), redis.clone())?;
        let prelude = lua.load(PRELUDE).set_name(failure::PRELUDE_NAME).set_mode(ChunkMode::Text);
        let (environment, globals, protected): (Table, Table, Function) = prelude.call(server.clone())?;
        // What scripts load themselves sees what they see.
        server.raw_set("environment", &environment)?;
        let handler = lua.create_function(|lua, error: Value| failure::last(lua, error))?;
        let look = HookTriggers::new().every_nth_instruction(LOOK_EVERY);
        lua.set_global_hook(look, move |_, _| {
            if is_ended() { Err(Error::external(Killed)) } else { Ok(VmState::Continue) }
        })?;
        let functions = lua.create_table()?;
        Ok(Self {
            lua,
            environment,
            globals,
            redis,
            protected,
            handler,
            functions,
            digests: RefCell::default(),
            unswept: Cell::new(0),
            reported: Cell::new(0),
            floor: Cell::new(0),
            flushed: Cell::new(0),
            protocol,
        })
    }

    /// How many bytes it takes.
    pub fn memory(&self) -> usize {
        self.lua.used_memory()
    }

    /// Limits the heap to so many bytes.
    pub fn set_limit(&self, bytes: usize) {
        if output::heap_limit(&self.lua) != bytes {
            self.lua.set_app_data(HeapLimit(bytes));
            // Fails only for an interpreter that mlua did not create.
            self.lua.set_memory_limit(bytes).ok();
        }
        if self.memory() > bytes / 2 {
            // Compiled functions must not crowd out the script; they can be compiled again.
            self.forget();
            self.collect();
        }
    }

    /// Drops the functions of scripts that the cache has evicted, and reports the heap's size to it.
    pub fn reconcile(&self, scripts: &Scripts) {
        if self.unswept.get() > SWEEP_AFTER {
            self.unswept.set(0);
            let remove =
                |digest: &Digest| self.functions.raw_set(self.lua.create_string(digest.bytes())?, Value::Nil);
            self.digests.borrow_mut().retain(|digest| scripts.knows(*digest) || remove(digest).is_err());
        }
        scripts.heap_changed(self.reported.replace(self.memory()), self.memory());
    }

    /// A script that was compiled here, unless all have been forgotten since.
    pub fn compiled(&self, source: &Arc<Source>, flushed: u64) -> Option<Script> {
        if self.flushed.replace(flushed) != flushed {
            self.forget();
            self.lua.gc_collect().ok();
            return None;
        }
        let function = self.functions.raw_get(self.lua.create_string(source.digest.bytes()).ok()?).ok()?;
        Some(Script { source: Arc::clone(source), function })
    }

    /// Forgets what was compiled.
    fn forget(&self) {
        // It takes no memory, and so cannot fail for the lack of it.
        self.functions.clear().ok();
        self.digests.take();
    }

    /// Compiles a script; an error is a reply.
    pub fn compile(&self, source: &Arc<Source>) -> Result<Script, Vec<u8>> {
        let compiled = match self.load(source) {
            Err(Error::MemoryError(_)) => {
                // Scripts that wait to be run again can be compiled again.
                self.forget();
                self.lua.gc_collect().ok();
                self.load(source)
            }
            loaded => loaded,
        };
        let kept = compiled.and_then(|function| {
            self.functions.raw_set(self.lua.create_string(source.digest.bytes())?, &function)?;
            self.digests.borrow_mut().push(source.digest);
            self.unswept.set(self.unswept.get() + source.bytes());
            Ok(function)
        });
        match kept {
            Ok(function) => Ok(Script { source: Arc::clone(source), function }),
            Err(error) => {
                let message = failure::message(&error);
                Err(format!("ERR Error compiling script (new function): {message}").into_bytes())
            }
        }
    }

    fn load(&self, source: &Source) -> Result<Function, Error> {
        let chunk = self.lua.load(source.lua()).set_name("@user_script").set_mode(ChunkMode::Text);
        chunk.set_environment(self.environment.clone()).into_function()
    }

    /// Runs a script and writes its reply. Answers whether that is an error which has been counted already.
    pub fn run(&self, invocation: &Invocation<'_>, host: &mut dyn Host, reply: &mut ReplyWriter<'_>) -> bool {
        self.protocol.set(Protocol::Resp2);
        let start = reply.mark();
        let outcome = self.call(invocation, host);
        // The arguments may be large, and would stay until the next script.
        for name in ["KEYS", "ARGV"] {
            self.globals.raw_set(name, false).ok();
        }
        match outcome {
            Ok(Ok(value)) => match values::to_reply(&value, self.protocol.get(), reply) {
                Ok(counted) => counted,
                Err(unfit) => {
                    reply.rewind(start);
                    reply.error(&unfit.to_string());
                    false
                }
            },
            Ok(Err(mut failure)) => {
                failure.text = self.explain(failure.text);
                reply.error_bytes(&failure.reply(&invocation.script.source.digest.to_string()));
                failure.counted
            }
            Err(error) => {
                reply.error_bytes(&self.explain(format!("ERR {}", failure::message(&error)).into_bytes()));
                false
            }
        }
    }

    /// Adds the limit to an error about memory.
    fn explain(&self, mut error: Vec<u8>) -> Vec<u8> {
        if error.ends_with(NO_MEMORY.as_bytes()) {
            let limit = output::heap_limit(&self.lua);
            error
                .extend(format!(" (the Lua heap is limited to {limit} bytes; see lua-memory-limit)").bytes());
        }
        error
    }

    /// Collects what a script has left, if that is much; whether it was. To be called after each, because Lua 5.1 does not look
    /// for garbage when there is no more memory to be had, so that the next one would fail.
    pub fn tidy(&self) -> bool {
        let is_due = self.memory() > self.floor.get() + LEFT_MAX.min(output::heap_limit(&self.lua) / 8);
        if is_due {
            self.collect();
        }
        is_due
    }

    fn collect(&self) {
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
        self.floor.set(self.memory());
        self.lua.set_memory_limit(limit).ok();
    }

    /// Calls a script: what it returned, or what ended it.
    fn call(
        &self,
        invocation: &Invocation<'_>,
        host: &mut dyn Host,
    ) -> Result<Result<Value, Failure>, Error> {
        self.globals.raw_set("KEYS", self.list(invocation.keys)?)?;
        self.globals.raw_set("ARGV", self.list(invocation.args)?)?;
        let wire = RefCell::new(Wire { host, reply: Vec::new() });
        let protocol = &self.protocol;
        let (ok, value): (bool, Value) = self.lua.scope(|scope| {
            let call = scope.create_function(|lua, values: MultiValue| {
                wire.try_borrow_mut().map_err(Error::external)?.call_or_raise(lua, &values, protocol.get())
            })?;
            let pcall = scope.create_function(|lua, values: MultiValue| {
                wire.try_borrow_mut().map_err(Error::external)?.call(lua, &values, protocol.get())
            })?;
            let acl_check = scope.create_function(|lua, values: MultiValue| {
                let args = arguments(lua, &values)?;
                let permitted = wire.try_borrow().map_err(Error::external)?.host.is_permitted(args.as_args());
                permitted.ok_or_else(|| failure::raise("Invalid command passed to redis.acl_check_cmd()"))
            })?;
            self.redis.raw_set("acl_check_cmd", acl_check)?;
            self.redis.raw_set("call", call)?;
            self.redis.raw_set("pcall", pcall)?;
            self.protected.call((&invocation.script.function, &self.handler))
        })?;
        if ok {
            return Ok(Ok(value));
        }
        match value {
            Value::Table(table) => Failure::read(&table).map(Err),
            // The handler itself failed: there was no memory left for it.
            other => Err(Error::runtime(other.to_string()?)),
        }
    }

    fn list(&self, args: Args<'_>) -> Result<Table, Error> {
        let list = self.lua.create_table_with_capacity(args.len(), 0)?;
        for (index, arg) in args.iter().enumerate() {
            list.raw_set(index + 1, self.lua.create_string(arg)?)?;
        }
        Ok(list)
    }
}

/// What the prelude is given.
fn server_table(lua: &Lua, is_ended: Rc<impl Fn() -> bool + 'static>, redis: Table) -> Result<Table, Error> {
    let libraries = lua.create_table()?;
    libraries.raw_set("redis", redis)?;
    libraries.raw_set("bit", bit::table(lua)?)?;
    libraries.raw_set("cjson", cjson::table(lua)?)?;
    libraries.raw_set("cmsgpack", cmsgpack::table(lua)?)?;
    libraries.raw_set("struct", packing::table(lua)?)?;
    let server = lua.create_table()?;
    server.raw_set("libraries", libraries)?;
    server.raw_set("plain", lua.create_function(failure::plain)?)?;
    let ended = move |_: &Lua, ()| if is_ended() { Err(Error::external(Killed)) } else { Ok(()) };
    server.raw_set("ended", lua.create_function(ended)?)?;
    server.raw_set("heap_limit", lua.create_function(|lua, ()| Ok(output::heap_limit(lua) as f64))?)?;
    let own = server.clone();
    let load_text =
        lua.create_function(move |lua, (text, name): (mlua::LuaString, Option<mlua::LuaString>)| {
            // Compiled code is not taken: it could do anything to the interpreter.
            let bytes = text.as_bytes().to_vec();
            let name = name.as_ref().unwrap_or(&text).as_bytes();
            let name = String::from_utf8_lossy(&name[..name.len().min(CHUNK_NAME_MAX)]);
            let chunk = lua.load(bytes).set_name(name).set_mode(ChunkMode::Text);
            match chunk.set_environment(own.raw_get("environment")?).into_function() {
                Ok(function) => Ok((Value::Function(function), None)),
                Err(error) => Ok((Value::Nil, Some(failure::message(&error)))),
            }
        })?;
    server.raw_set("load_text", load_text)?;
    Ok(server)
}
