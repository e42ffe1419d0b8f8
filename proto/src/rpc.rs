//! The node-to-node messages of release 0.1.2 and their tonic stubs. They gain no fields, and skip newer ones when they decode.
//!
//! They are wire types only. Nothing here validates anything, and `bytes` fields are views of the received frame
//! (`bytes::Bytes`), so a small value that is kept for long must be copied.

pub use crate::generated::released::*;
