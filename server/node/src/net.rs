//! Bytes in and bytes out: the listener, the IO threads, the connections and who they are.
//!
//! What the bytes mean is not known here: connections hand batches to `dispatch` and write what it answers. Each connection
//! belongs to one IO thread at a time.

pub(crate) mod balancer;
pub(crate) mod connection;
mod input;
pub(crate) mod io_thread;
pub(crate) mod listener;
mod memcached;
mod output;
mod proxy;
mod socket;
mod temporary_indexes;
mod wire;
