//! Released types that cannot grow, and their conversions. The server does not use them.

pub(crate) mod commands;
#[cfg(feature = "rpc")]
mod messages;
