//! The memory budget of a node.
//!
//! A [`Budget`] says how much the data may take, and which requests may run. It does no IO: the [`Process`] supplies the
//! measurements, and callers supply the time. The data gets what everything else leaves, so a cache meets every other need by evicting.

#![expect(missing_docs, reason = "many names need no comment")]

mod budget;
mod controller;
mod limits;
mod request;
mod reservation;
#[cfg(test)]
mod tests;

pub use budget::{Account, BacklogSize, Budget, Process};
pub use controller::{Admission, DataState, Event, ProcessState, Report};
pub use limits::{
    CODE_MARGIN, CONSOLE_MARGIN, LARGE, Limits, RESERVED_FROM, SHORT_REPLY, STALL_TIMEOUT, Share, UNLIMITED,
};
pub use request::{BLOCK_TIMEOUT, Demand, EVICTION_TIMEOUT, OnShortage, RequestMemory, Shortage, Thread};
pub use reservation::{Lane, Load, Reservation};
