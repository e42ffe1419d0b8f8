//! The protocol behind the proxy port: an *entry* node forwards a client's requests to the *owners* of their slots.
//!
//! [`frame`] has the messages between the two, [`replies`] finds the replies in what an owner sends, and [`retry`] decides which
//! requests are sent again.

pub mod frame;
pub(crate) mod receipts;
pub mod replies;
pub mod retry;
