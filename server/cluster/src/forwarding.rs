//! The protocol behind the proxy port: an *entry* node forwards a client's requests to the *owners* of their slots.
//!
//! [`frame`] has the messages between the two, [`replies`] finds the replies in what an owner sends, and [`retry`] decides which
//! requests are sent again. The hidden modules are the server's own: `entry` is the entry node's state machine, `control` has the messages that it sends
//! among the requests, and `annotation` those that an owner sends among the replies.

#[doc(hidden)]
pub mod annotation;
#[doc(hidden)]
pub mod control;
#[doc(hidden)]
pub mod entry;
pub mod frame;
pub(crate) mod receipts;
pub mod replies;
pub mod retry;
