//! What crosses a wire: values and codecs, shared by the server, the client and the tests.
//!
//! Nothing here holds state or does IO. RESP lives in [`resp`], the one table of commands in [`command_table`], the
//! mapping from keys to hash slots in [`slot`], the patterns that choose among names in [`glob`], the redirections in
//! [`redirect`], and, behind the feature `rpc`, the node-to-node messages in `rpc` and how they stand one behind the other where
//! they do not go by gRPC in `framing`.

mod commands;
#[cfg(feature = "rpc")]
pub mod framing;
pub mod glob;
pub mod ids;
pub mod item;
pub mod memory;
pub mod outcome;
pub mod position;
pub mod redirect;
pub mod resp;
#[cfg(feature = "rpc")]
pub mod rpc;
pub mod slot;
pub mod splitmix;

/// One row per command: its name, arity, flags and keys, and who runs it.
pub mod command_table {
    pub use crate::commands::*;
}

/// The version of Redis whose commands and error texts these are.
pub const REDIS_VERSION: &str = "7.2.4";
