//! Lua scripts: what the node knows of them, and the interpreter that runs them.
//!
//! Nothing here runs a command or locks a key: a script asks its [`Host`], which is the dispatch of commands
//! (`dispatch/script`). So all of it is tested without a socket or a key.
//!
//! The texts of scripts ([`Scripts`]) are shared by all threads; compiled they belong to a
//! thread's interpreter ([`Vm`]), which is bounded in memory and outlives no script's effects: what scripts see of it
//! they cannot change.

mod api;
mod arguments;
#[cfg(test)]
mod bench;
mod bit;
mod cache;
mod catalog;
mod cjson;
mod cmsgpack;
mod confinement;
mod failure;
mod machine;
mod output;
mod packing;
mod random;
mod register;
mod running;
mod source;
mod stack;
mod values;
mod vm;

pub use self::cache::{Retention, Scripts};
pub use self::catalog::{Catalog, Functions, LOAD_TIMEOUT, Library, RELOAD_TIMEOUT, Update};
pub use self::register::Declaration;
pub use self::running::{Kill, Progress, Running};
pub use self::source::{Digest, ScriptFlags, Source};
pub use self::vm::{Control, Host, Invocation, NotRun, Outcome, Rejected, Script, SharedVm, Vm};

#[cfg(test)]
mod tests;
