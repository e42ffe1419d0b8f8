//! Function libraries in one interpreter. Each is loaded when the first of its functions is called there.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use foldhash::fast::RandomState;
use mlua::chunk::ChunkMode;
use mlua::{MultiValue, RegistryKey, Table};
use nuthatch_proto::resp::args::OwnedArgs;

use super::{Script, Vm, explain};
use crate::cache::Scripts;
use crate::catalog::{Functions, Library, RELOAD_TIMEOUT};
use crate::failure::{self, Failure, raise};
use crate::machine;
use crate::output::NO_MEMORY;
use crate::register::Registered;
use crate::stack::Item;

/// The libraries that an interpreter has loaded.
#[derive(Default)]
pub(super) struct Loaded {
    /// The version of the catalog that `by_name` is valid for.
    version: u64,
    /// The functions that were called, by their registered names.
    by_name: HashMap<Box<[u8]>, Arc<Script>, RandomState>,
    /// A library keeps its local variables while other libraries change.
    libraries: HashMap<*const Library, Instance, RandomState>,
    /// The most bytes that loading one of them took.
    pub(super) largest: usize,
}

impl Loaded {
    pub(super) fn unload_stateless(&mut self) {
        self.by_name.clear();
        self.libraries
            .retain(|_, instance| instance.library.upgrade().is_some_and(|library| library.has_state));
        self.largest = self.libraries.values().map(|instance| instance.bytes).max().unwrap_or(0);
    }
}

struct Instance {
    /// Keeps the address from being used again.
    library: Weak<Library>,
    functions: Vec<Arc<Script>>,
    bytes: usize,
}

/// A library's code, ready to run.
struct Chunk {
    function: RegistryKey,
    /// The metatable of its environment.
    meta: Table,
    /// What it sees once it has loaded.
    globals: Table,
}

impl Vm {
    /// A function that was called here before, if the libraries have not changed since.
    #[inline]
    pub fn find_function(&self, name: &[u8], functions: &Functions) -> Option<Arc<Script>> {
        self.loaded.by_name.get(name).filter(|_| self.loaded.version == functions.version()).cloned()
    }

    /// Finds a function, and loads its library if necessary; an error is a reply.
    pub fn load_function(&mut self, name: &[u8], scripts: &Scripts) -> Result<Arc<Script>, Vec<u8>> {
        self.sweep(scripts);
        self.drop_deleted(&scripts.functions);
        let (library, index) = scripts.functions.find(name).ok_or("ERR Function not found")?;
        let address = Arc::as_ptr(&library);
        if !self.loaded.libraries.contains_key(&address) {
            let instance = match self.load_library(&library) {
                Err(error) if error.contains(NO_MEMORY) => {
                    self.unload();
                    self.load_library(&library)
                }
                loaded => loaded,
            }?;
            self.loaded.largest = self.loaded.largest.max(instance.bytes);
            self.loaded.libraries.insert(address, instance);
        }
        let script = Arc::clone(&self.loaded.libraries[&address].functions[index]);
        self.loaded.by_name.insert(script.source.text().into(), Arc::clone(&script));
        Ok(script)
    }

    /// Drops the libraries that were deleted or replaced; whether there were any.
    pub(super) fn drop_deleted(&mut self, functions: &Functions) -> bool {
        let Loaded { version, by_name, libraries, largest } = &mut self.loaded;
        let count = libraries.len();
        if std::mem::replace(version, functions.version()) != *version {
            by_name.clear();
            libraries.retain(|_, instance| instance.library.strong_count() > 0);
            *largest = libraries.values().map(|instance| instance.bytes).max().unwrap_or(0);
            self.lua.expire_registry_values();
        }
        libraries.len() < count
    }

    fn load_library(&mut self, library: &Arc<Library>) -> Result<Instance, String> {
        let before = self.memory();
        let mut registered = self.evaluate(&library.code, RELOAD_TIMEOUT)?.functions;
        let scripts = library.functions.iter().map(|(declaration, source)| {
            let (_, function) = registered.remove(&declaration.name.to_ascii_lowercase())?;
            Some(Arc::new(Script { source: Arc::clone(source), function }))
        });
        let functions = scripts
            .collect::<Option<_>>()
            .ok_or("ERR The library registers other functions each time it runs")?;
        Ok(Instance {
            library: Arc::downgrade(library),
            functions,
            bytes: self.memory().saturating_sub(before),
        })
    }

    /// Whether one of these functions may keep anything from one call to the next.
    pub(crate) fn has_state(&self, registered: &Registered) -> bool {
        let has_state = |key| machine::has_state(&self.lua, &self.lua.registry_value(key)?);
        registered.functions.values().any(|(_, key)| has_state(key).unwrap_or(true))
    }

    /// Runs the code of a library, and returns what it registers; an error is a reply.
    pub(crate) fn evaluate(&mut self, code: &[u8], timeout: Duration) -> Result<Registered, String> {
        let registered = Rc::new(RefCell::new(Some(Registered::default())));
        let Chunk { function, meta, globals } = self
            .compile_library(code, Rc::clone(&registered))
            .map_err(|error| format!("ERR Error compiling function: {}", failure::message(&error)))?;
        let (began, nothing) = (Instant::now(), OwnedArgs::default());
        let mut request = self.machine.start(&function, true, nothing.as_args(), nothing.as_args());
        // It cannot reach a command, so it only polls.
        while request.is_some() {
            self.exchange.is_killed.set(began.elapsed() > timeout);
            request = self.machine.resume();
        }
        let error = self.machine.finish(|outcome| match outcome {
            Ok(_) => None,
            Err(Item::Table(table)) => Some(Failure::read(table).text),
            Err(_) => Some(NO_MEMORY.into()),
        });
        let error =
            if self.exchange.is_killed.get() { Some(b"ERR FUNCTION LOAD timeout".to_vec()) } else { error };
        let registered = registered.take().unwrap_or_default();
        if let Some(error) = error {
            let error = explain(error, self.limit);
            return Err(format!("ERR Error registering functions: {}", String::from_utf8_lossy(&error)));
        }
        if registered.functions.is_empty() {
            return Err("ERR No functions registered".to_owned());
        }
        meta.raw_set("__index", globals).map_err(|error| format!("ERR {}", failure::message(&error)))?;
        Ok(registered)
    }

    fn compile_library(
        &self,
        code: &[u8],
        registered: Rc<RefCell<Option<Registered>>>,
    ) -> mlua::Result<Chunk> {
        let register =
            self.lua.create_function(move |lua, values: MultiValue| match &mut *registered.borrow_mut() {
                Some(registered) => registered.add(lua, &values),
                None => Err(raise("redis.register_function can only be called on FUNCTION LOAD command")),
            })?;
        let (environment, meta, globals): (Table, Table, Table) = self.library_environment.call(register)?;
        // The line break stays, so that errors name the right line.
        let lua = &code[code.iter().position(|&byte| byte == b'\n').unwrap_or(code.len())..];
        let chunk = self.lua.load(lua).set_name("@user_function").set_mode(ChunkMode::Text);
        Ok(Chunk {
            function: self.lua.create_registry_value(chunk.set_environment(environment).into_function()?)?,
            meta,
            globals,
        })
    }
}
