//! Function libraries in one interpreter. Each is loaded when the first of its functions is called there.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foldhash::fast::RandomState;
use mlua::chunk::ChunkMode;
use mlua::{MultiValue, RegistryKey, Table};
use nuthatch_proto::resp::args::OwnedArgs;

use super::{Script, Vm, explain};
use crate::cache::Scripts;
use crate::catalog::{Functions, Library, RELOAD_TIMEOUT};
use crate::failure::{self, Failure, raise};
use crate::output::NO_MEMORY;
use crate::register::Registered;
use crate::stack::Item;

const ENVIRONMENT: &str = include_str!("../library.lua");

/// The libraries that an interpreter has loaded.
#[derive(Default)]
pub(super) struct Loaded {
    /// The version of the catalog that `by_name` is valid for.
    version: u64,
    /// The functions that were called, by their registered names.
    by_name: HashMap<Box<[u8]>, Rc<Script>, RandomState>,
    /// A library keeps its local variables while other libraries change.
    libraries: Vec<(Arc<Library>, Vec<Rc<Script>>)>,
}

/// A library's code, ready to run.
struct Chunk {
    function: RegistryKey,
    /// The metatable of its environment.
    meta: Table,
}

impl Vm {
    /// A function that was called here before, if the libraries have not changed since.
    #[inline]
    pub fn find_function(&self, name: &[u8], functions: &Functions) -> Option<Rc<Script>> {
        self.loaded.by_name.get(name).filter(|_| self.loaded.version == functions.version()).cloned()
    }

    /// Finds a function, and loads its library if necessary; an error is a reply.
    pub fn load_function(&mut self, name: &[u8], scripts: &Scripts) -> Result<Rc<Script>, Vec<u8>> {
        self.sweep(scripts);
        let version = scripts.functions.version();
        let catalog = scripts.functions.catalog();
        if std::mem::replace(&mut self.loaded.version, version) != version {
            self.loaded.by_name.clear();
            let is_current = |library: &Arc<Library>| {
                catalog.libraries.values().any(|current| Arc::ptr_eq(current, library))
            };
            self.loaded.libraries.retain(|(library, _)| is_current(library));
            self.lua.expire_registry_values();
        }
        let (library, index) = catalog.find(name).ok_or("ERR Function not found")?;
        let script = match self.loaded.libraries.iter().find(|(loaded, _)| Arc::ptr_eq(loaded, library)) {
            Some((_, scripts)) => Rc::clone(&scripts[index]),
            None => {
                let scripts = self.load_library(library)?;
                let script = Rc::clone(&scripts[index]);
                self.loaded.libraries.push((Arc::clone(library), scripts));
                script
            }
        };
        self.loaded.by_name.insert(script.source.text().into(), Rc::clone(&script));
        Ok(script)
    }

    fn load_library(&mut self, library: &Library) -> Result<Vec<Rc<Script>>, String> {
        let mut registered = self.evaluate(&library.code, RELOAD_TIMEOUT)?.functions;
        let scripts = library.functions.iter().map(|(declaration, source)| {
            let (_, function) = registered.remove(&declaration.name.to_ascii_lowercase())?;
            Some(Rc::new(Script { source: Arc::clone(source), function }))
        });
        scripts
            .collect::<Option<_>>()
            .ok_or_else(|| "ERR The library registers other functions each time it runs".to_owned())
    }

    /// Runs the code of a library, and returns what it registers; an error is a reply.
    pub(crate) fn evaluate(&mut self, code: &[u8], timeout: Duration) -> Result<Registered, String> {
        let registered = Rc::new(RefCell::new(Some(Registered::default())));
        let Chunk { function, meta } = self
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
        meta.raw_set("__index", &self.environment)
            .map_err(|error| format!("ERR {}", failure::message(&error)))?;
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
        let setup = self.lua.load(ENVIRONMENT).set_name(failure::PRELUDE_NAME).set_mode(ChunkMode::Text);
        let (environment, meta): (Table, Table) =
            setup.call((register, self.environment.get::<Table>("redis")?))?;
        // The line break stays, so that errors name the right line.
        let lua = &code[code.iter().position(|&byte| byte == b'\n').unwrap_or(code.len())..];
        let chunk = self.lua.load(lua).set_name("@user_function").set_mode(ChunkMode::Text);
        Ok(Chunk {
            function: self.lua.create_registry_value(chunk.set_environment(environment).into_function()?)?,
            meta,
        })
    }
}
