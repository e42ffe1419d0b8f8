//! The function libraries and what they declare, shared by all threads.
//!
//! A library's code runs once here, in an interpreter of its own, to learn its functions. It runs again in each
//! interpreter that is asked for one of them. A library that may keep state between calls runs in only one: [`crate::SharedVm`].

use std::collections::{BTreeMap, HashMap, HashSet};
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
    /// Whether one of them may keep anything from one call to the next.
    pub has_state: bool,
}

/// All libraries at one time.
#[derive(Debug, Default, Clone)]
pub struct Catalog {
    /// The libraries, by name.
    pub libraries: BTreeMap<String, Arc<Library>>,
    /// The library of each function and its index there, by its name in lower case.
    ///
    /// Libraries that were accepted elsewhere may share a name; the last one has it. No list is empty.
    functions: HashMap<Vec<u8>, Vec<(Arc<Library>, usize)>>,
    /// How much Lua heap each library took when its code ran.
    heap: BTreeMap<String, usize>,
}

/// Libraries to store or remove, whose code has run.
#[derive(Debug)]
pub struct Update(Vec<(String, Option<Measured>)>);

/// A library, and the bytes of Lua heap that it takes.
type Measured = (Arc<Library>, usize);

impl Library {
    fn keys(&self) -> impl Iterator<Item = Vec<u8>> {
        self.functions.iter().map(|(function, _)| function.name.as_bytes().to_ascii_lowercase())
    }
}

impl Catalog {
    /// Runs the code of libraries that change; one without code is removed. The cost does not depend on the other libraries.
    ///
    /// Also returns the names of the libraries that fail or take another's function name, each with an error reply.
    pub fn prepare<'a>(
        &self,
        changes: impl Iterator<Item = (&'a str, Option<&'a Arc<[u8]>>)>,
        memory_limit: usize,
        timeout: Duration,
    ) -> (Update, Vec<(&'a str, String)>) {
        let changes: BTreeMap<_, _> = changes.collect();
        let replaced: HashSet<_> =
            changes.keys().filter_map(|name| self.libraries.get(*name)).map(Arc::as_ptr).collect();
        let (mut update, mut problems, mut added) = (Vec::new(), Vec::new(), HashSet::new());
        for (name, code) in changes {
            let Some(code) = code else {
                update.push((name.to_owned(), None));
                continue;
            };
            let (declared, has_state, heap) = declare(code, memory_limit, timeout).unwrap_or_else(|error| {
                problems.push((name, error));
                (Vec::new(), false, 0)
            });
            let sources = Source::of_functions(code, &declared);
            let library = Library {
                code: Arc::clone(code),
                functions: declared.into_iter().zip(sources).collect(),
                has_state,
            };
            let taken = library.keys().position(|key| {
                let mut owners = self.functions.get(&key).into_iter().flatten();
                owners.any(|(owner, _)| !replaced.contains(&Arc::as_ptr(owner))) || !added.insert(key)
            });
            let taken = taken.map(|index| &library.functions[index].0.name);
            problems.extend(taken.map(|function| (name, format!("ERR Function {function} already exists"))));
            update.push((name.to_owned(), Some((Arc::new(library), heap))));
        }
        (Update(update), problems)
    }

    fn apply(&mut self, Update(update): Update) {
        for (name, library) in update {
            self.heap.remove(&name);
            if let Some(old) = self.libraries.remove(&name) {
                for key in old.keys() {
                    let mut owners = self.functions.remove(&key).unwrap_or_default();
                    owners.retain(|(owner, _)| !Arc::ptr_eq(owner, &old));
                    if !owners.is_empty() {
                        self.functions.insert(key, owners);
                    }
                }
            }
            if let Some((library, heap)) = library {
                self.heap.insert(name.clone(), heap);
                for (index, key) in library.keys().enumerate() {
                    self.functions.entry(key).or_default().push((Arc::clone(&library), index));
                }
                self.libraries.insert(name, library);
            }
        }
    }

    /// The library of a function, and its index there.
    fn find(&self, name: &[u8]) -> Option<(&Arc<Library>, usize)> {
        let found = self.functions.get(name).or_else(|| self.functions.get(&name.to_ascii_lowercase()));
        found?.last().map(|(library, index)| (library, *index))
    }

    /// How many functions there are.
    pub fn function_count(&self) -> usize {
        self.functions.len()
    }

    /// The bytes of all code.
    pub fn bytes(&self) -> usize {
        self.libraries.values().map(|library| library.code.len()).sum()
    }

    /// The bytes of Lua heap that all libraries take in an interpreter that has loaded them.
    pub fn heap_bytes(&self) -> usize {
        self.heap.values().sum()
    }
}

/// Runs a library's code. Returns its functions, whether it has state, and the bytes by which the heap has grown.
fn declare(
    code: &[u8],
    memory_limit: usize,
    timeout: Duration,
) -> Result<(Vec<Declaration>, bool, usize), String> {
    let mut vm = Vm::new().map_err(|error| format!("ERR the interpreter cannot start: {error}"))?;
    vm.set_limit(memory_limit);
    let before = vm.live_memory();
    let registered = vm.evaluate(code, timeout)?;
    let heap = vm.live_memory().saturating_sub(before);
    let has_state = vm.has_state(&registered);
    Ok((registered.functions.into_values().map(|(declaration, _)| declaration).collect(), has_state, heap))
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

    /// Changes it in place, unless a reader still holds it.
    pub fn update(&self, update: Update) {
        Arc::make_mut(&mut self.catalog.lock()).apply(update);
        self.version.fetch_add(1, Ordering::Release);
    }

    /// The library that has the function of that name, and its index there.
    pub fn find(&self, name: &[u8]) -> Option<(Arc<Library>, usize)> {
        self.catalog.lock().find(name).map(|(library, index)| (Arc::clone(library), index))
    }

    /// What is known of a function without running it.
    pub(crate) fn get(&self, name: &[u8]) -> Option<Arc<Source>> {
        self.catalog.lock().find(name).map(|(library, index)| Arc::clone(&library.functions[index].1))
    }

    #[inline]
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gives each library one function, or removes it. Returns the problems.
    fn edit(functions: &Functions, changes: &[(&str, Option<&str>)]) -> Vec<String> {
        let code =
            |name| Arc::from(format!("#!lua\nredis.register_function('{name}', function() end)").as_bytes());
        let changes: Vec<_> = changes.iter().map(|(name, function)| (*name, function.map(code))).collect();
        let changes = changes.iter().map(|(name, code)| (*name, code.as_ref()));
        let (update, problems) = functions.catalog().prepare(changes, 1 << 20, RELOAD_TIMEOUT);
        functions.update(update);
        problems.into_iter().map(|(_, error)| error).collect()
    }

    #[test]
    fn libraries_change_in_place_and_hand_over_their_names() {
        let functions = Functions::default();
        let address = Arc::as_ptr(&functions.catalog());
        let owns = |library: &str, name: &[u8]| {
            Arc::ptr_eq(&functions.find(name).unwrap().0, &functions.catalog().libraries[library])
        };
        assert!(edit(&functions, &[("a", Some("f")), ("b", Some("g"))]).is_empty());
        assert_eq!(Arc::as_ptr(&functions.catalog()), address);
        assert!(edit(&functions, &[("a", Some("g")), ("b", Some("f"))]).is_empty());
        assert!(owns("a", b"g") && owns("b", b"f"));
        assert_eq!(edit(&functions, &[("c", Some("F"))]), ["ERR Function F already exists"]);
        assert!(owns("c", b"f"));
        assert!(edit(&functions, &[("a", None), ("c", None)]).is_empty());
        assert!(owns("b", b"f") && functions.catalog().function_count() == 1);
        assert_eq!(edit(&functions, &[("d", Some("h")), ("e", Some("h"))]).len(), 1);
    }
}
