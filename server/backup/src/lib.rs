//! `nuthatch backup` and `nuthatch restore`.
//!
//! A backup is a set of standard RDB files and a [`Manifest`] that assigns every slot to exactly one of them. Both
//! commands are ordinary clients: [`Backup`] downloads snapshots with `SYNC`, and [`Restore`] sends every key to its
//! current owner with `RESTORE`.
//!
//! The RDB parser is synchronous, so each file is handled by a worker thread that blocks on a shared runtime for IO.
//! Files are streamed: a worker holds one value and a few buffers.

#![forbid(unsafe_code)]

mod backup;
mod error;
mod manifest;
mod options;
mod progress;
mod restore;
mod slots;
mod store;
mod stream;
mod workers;

pub use backup::{Backup, BackupReport};
pub use error::Error;
pub use manifest::{Manifest, ManifestError};
pub use restore::{Restore, RestoreReport};
