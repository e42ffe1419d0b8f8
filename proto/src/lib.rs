//! What crosses a wire: values and codecs, shared by the server, the client and the tests.
//!
//! Nothing here holds state or does IO. RESP lives in [`resp`], the one table of commands in [`command_table`], the
//! mapping from keys to hash slots in [`slot`], the patterns that choose among names in [`glob`], the redirections in
//! [`redirect`], and, behind the feature `rpc`, the node-to-node messages in `rpc` and how they stand one behind the other where
//! they do not go by gRPC in `framing`.

mod commands;
mod compat;
#[cfg(feature = "rpc")]
pub mod framing;
#[cfg(feature = "rpc")]
mod generated;
pub mod glob;
pub mod ids;
#[doc(hidden)]
pub mod internal;
pub mod position;
pub mod redirect;
pub mod resp;
#[cfg(feature = "rpc")]
pub mod rpc;
pub mod slot;

/// One row per command: its name, arity, flags and keys, and who runs it.
///
/// These enums cannot grow, so `commands` and `lookup` know the commands of release 0.1.2 and no later ones. `reply` and
/// `markdown` describe all commands of the server.
pub mod command_table {
    pub use crate::commands::{
        Acl, BeginSearch, Deprecation, FindKeys, Flags, KeyError, KeyFlags, KeyPositions, KeySpec, MODULES,
        Module, markdown, stream_keys,
    };
    pub use crate::compat::commands::{
        CommandSpec, DataCommand, Group, Handler, KeyspaceCommand, NodeCommand, ScriptCommand,
        TransactionCommand, actual_flags, commands, keys, lookup,
    };

    /// Replies of COMMAND and its subcommands, and of every container's HELP.
    ///
    /// Each function writes one whole reply; `args` is the whole request, names included, whose arity has been checked.
    pub mod reply {
        pub use crate::commands::reply::{all, count, docs, get_keys, get_keys_and_flags, info, list};
        pub use crate::compat::commands::help;
    }
}

/// The version of Redis whose commands and error texts these are.
pub const REDIS_VERSION: &str = "7.2.4";
pub mod splitmix;
