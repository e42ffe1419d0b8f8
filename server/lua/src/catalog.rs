//! The function libraries and what they declare, shared by all threads.
//!
//! A library's code runs once here, in an interpreter of its own, to learn its functions. It runs again in each
//! interpreter that is asked for one of them.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::register::Declaration;
use crate::source::Source;
use crate::vm::Vm;

/// How long the code of a new library may run, as in Redis.
pub const LOAD_TIMEOUT: Duration = Duration::from_millis(500);

/// The same for a library that was accepted before, and must not fail because the machine is busy.
pub const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// A library whose code has run.
#[derive(Debug)]
pub struct Library {
    /// Its code, with the first line.
    pub code: Arc<[u8]>,
    /// Its functions, ascending by name; none if its code has failed.
    pub functions: Vec<(Declaration, Arc<Source>)>,
}

/// All libraries at one time.
#[derive(Debug, Default)]
pub struct Catalog {
    /// The libraries, by name.
    pub libraries: BTreeMap<String, Arc<Library>>,
    /// The library of each function and its index there, by its name in lower case.
    functions: HashMap<Vec<u8>, (Arc<Library>, usize)>,
}

impl Catalog {
    /// The catalog of other libraries. Only code that differs from this one's runs.
    ///
    /// Also returns the names of the new libraries that fail or take another's function name, each with an error reply.
    pub fn with_code<'a>(
        &self,
        all: impl Iterator<Item = (&'a str, &'a Arc<[u8]>)>,
        memory_limit: usize,
        timeout: Duration,
    ) -> (Self, Vec<(&'a str, String)>) {
        let known = |name: &str, code: &Arc<[u8]>| self.libraries.get(name).filter(|old| old.code == *code);
        let (mut next, mut new, mut problems) = (Self::default(), Vec::new(), Vec::new());
        for (name, code) in all {
            match known(name, code) {
                Some(library) => _ = next.insert(name, Arc::clone(library)),
                None => new.push((name, code)),
            }
        }
        for (name, code) in new {
            let declared = declare(code, memory_limit, timeout).unwrap_or_else(|error| {
                problems.push((name, error));
                Vec::new()
            });
            let sources = Source::of_functions(code, &declared);
            let library =
                Library { code: Arc::clone(code), functions: declared.into_iter().zip(sources).collect() };
            let taken = next.insert(name, Arc::new(library));
            problems.extend(taken.map(|function| (name, format!("ERR Function {function} already exists"))));
        }
        (next, problems)
    }

    /// Returns a name that it has taken from another library.
    fn insert(&mut self, name: &str, library: Arc<Library>) -> Option<String> {
        let mut taken = None;
        for (index, (function, _)) in library.functions.iter().enumerate() {
            let key = function.name.to_ascii_lowercase().into_bytes();
            if self.functions.insert(key, (Arc::clone(&library), index)).is_some() {
                taken.get_or_insert_with(|| function.name.clone());
            }
        }
        self.libraries.insert(name.to_owned(), library);
        taken
    }

    /// The library of a function, and its index there.
    pub(crate) fn find(&self, name: &[u8]) -> Option<(&Arc<Library>, usize)> {
        let found = self.functions.get(name).or_else(|| self.functions.get(&name.to_ascii_lowercase()));
        found.map(|(library, index)| (library, *index))
    }

    /// How many functions there are.
    pub fn function_count(&self) -> usize {
        self.functions.len()
    }

    /// The bytes of all code.
    pub fn bytes(&self) -> usize {
        self.libraries.values().map(|library| library.code.len()).sum()
    }
}

fn declare(code: &[u8], memory_limit: usize, timeout: Duration) -> Result<Vec<Declaration>, String> {
    let mut vm = Vm::new().map_err(|error| format!("ERR the interpreter cannot start: {error}"))?;
    vm.set_limit(memory_limit);
    let registered = vm.evaluate(code, timeout)?;
    Ok(registered.functions.into_values().map(|(declaration, _)| declaration).collect())
}

/// The current catalog.
#[derive(Debug, Default)]
pub struct Functions {
    catalog: Mutex<Arc<Catalog>>,
    /// Rises with each catalog, so that an interpreter needs no lock to know that its functions are current.
    version: AtomicU64,
}

impl Functions {
    /// The current catalog.
    pub fn catalog(&self) -> Arc<Catalog> {
        Arc::clone(&self.catalog.lock())
    }

    /// Replaces it. A function that is running ends with its old code.
    pub fn publish(&self, catalog: Catalog) {
        *self.catalog.lock() = Arc::new(catalog);
        self.version.fetch_add(1, Ordering::Release);
    }

    /// What is known of a function without running it.
    pub fn get(&self, name: &[u8]) -> Option<Arc<Source>> {
        self.catalog.lock().find(name).map(|(library, index)| Arc::clone(&library.functions[index].1))
    }

    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }
}
