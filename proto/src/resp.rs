//! RESP2 and RESP3, the protocol of Redis clients: requests in, replies out, and the other way round for the client.
//!
//! Source: the Redis documentation, "RESP protocol spec".

pub mod args;
pub mod decode;
pub mod double;
pub mod encode;
pub mod frame;
mod loan;
pub mod number;
pub mod request;

pub use args::{Args, Span};
pub use decode::{Decoded, Decoder, Head, Limits, ProtocolError, Skipper};
pub use encode::{Mark, Protocol, ReplyWriter};
pub use frame::{Frame, FrameDecoder, FrameError, FrameLimits};
pub use loan::{Attachment, Attachments, Loan};
pub use request::encode_request;
