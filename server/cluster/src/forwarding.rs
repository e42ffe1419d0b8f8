//! The protocol behind the proxy port: an *entry* node forwards a client's requests to the *owners* of their slots.
//!
//! [`frame`] has the messages between the two, [`replies`] finds the replies in what an owner sends, and [`retry`] decides which
//! requests are sent again. [`entry`] is the entry node's state machine, [`control`] has the messages that it sends
//! among the requests, and [`annotation`] those that an owner sends among the replies.

#[expect(missing_docs, reason = "many names need no comment")]
pub mod annotation;
#[expect(missing_docs, reason = "many names need no comment")]
pub mod control;
#[expect(missing_docs, reason = "many names need no comment")]
pub mod entry;
pub mod frame;
pub mod receipts;
pub mod replies;
pub mod retry;
