//! Constructors of typed commands, and their options.
//!
//! Each returns a [`Command`] for [`Client::run`], [`Client::batch`] or a transaction, and most have a method of the same
//! name on [`Client`]. Replies have concrete types, which [`Command::decode`] changes. In a cluster, the keys of one
//! command must share a slot.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use nuthatch_proto::resp::Frame;

use crate::args::{Counted, Each, Pairs, Put, counted, millis, seconds, unix_millis};
use crate::{ArgList, Args, Client, Command, Error, FromReply, PairList, ToArg};

/// Defines functions that build commands: `fn name(parameters) -> Reply = "NAME" [parts] => parser;`.
macro_rules! constructors {
    (@parser) => { FromReply::from_reply };
    (@parser $parser:expr) => { $parser };
    ($(
        $(#[$meta:meta])*
        fn $name:ident($($parameter:ident: $type:ty),*) -> $reply:ty = $command:literal [$($part:expr),*] $(=> $parser:expr)?;
    )*) => {$(
        $(#[$meta])*
        #[doc = concat!("\n\nSends `", $command, "`.")]
        pub fn $name($($parameter: $type),*) -> Command<$reply> {
            let args = Args::new($command)$(.with($part))*;
            Command::with_parser(args, constructors!(@parser $($parser)?))
        }
    )*};
}

/// Like `constructors!`, and adds a method of the same name to the clients.
macro_rules! commands {
    ($(
        $(#[$meta:meta])*
        fn $name:ident($($parameter:ident: $type:ty),*) -> $reply:ty = $command:literal [$($part:expr),*] $(=> $parser:expr)?;
    )*) => {
        constructors! {$(
            $(#[$meta])*
            fn $name($($parameter: $type),*) -> $reply = $command [$($part),*] $(=> $parser)?;
        )*}

        impl Client {$(
            $(#[$meta])*
            #[doc = concat!("\n\nSends `", $command, "`.")]
            #[doc = call_errors!()]
            pub fn $name(&self, $($parameter: $type),*) -> impl Future<Output = Result<$reply, Error>> + Send {
                self.run($name($($parameter),*))
            }
        )*}

        impl crate::BlockingClient {$(
            #[doc = concat!("See [`Client::", stringify!($name), "`].")]
            #[doc = call_errors!()]
            pub fn $name(&self, $($parameter: $type),*) -> Result<$reply, Error> {
                self.run($name($($parameter),*))
            }
        )*}
    };
}

/// Defines a builder whose methods append arguments. The server refuses options that contradict each other.
macro_rules! options {
    ($(#[$meta:meta])* $options:ident {$(
        $(#[$method_meta:meta])*
        fn $name:ident($($parameter:ident: $type:ty),*) = [$($part:expr),*];
    )*}) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Default)]
        #[must_use]
        pub struct $options(Args);

        impl $options {
            /// No options.
            pub fn new() -> Self {
                Self::default()
            }

            $(
                $(#[$method_meta])*
                pub fn $name(self, $($parameter: $type),*) -> Self {
                    Self(self.0$(.with($part))*)
                }
            )*
        }

        impl ToArg for $options {
            fn write(&self, args: &mut Args) {
                self.0.write(args);
            }
        }
    };
}

/// Defines an enum whose variants are keywords. An empty keyword stands for the server's default.
macro_rules! keywords {
    ($(#[$meta:meta])* $name:ident { $($(#[$variant_meta:meta])* $variant:ident = $word:literal,)* }) => {
        $(#[$meta])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum $name {
            $($(#[$variant_meta])* $variant,)*
        }

        impl ToArg for $name {
            fn write(&self, args: &mut Args) {
                let word: &str = match self {
                    $(Self::$variant => $word,)*
                };
                if !word.is_empty() {
                    word.write(args);
                }
            }
        }
    };
}

mod bloom;
mod geo;
mod hashes;
mod json;
mod keyspace;
mod lists;
mod sets;
mod sorted_sets;
mod streams;
mod strings;

pub use self::bloom::*;
pub use self::geo::*;
pub use self::hashes::*;
pub use self::json::*;
pub use self::keyspace::*;
pub use self::lists::*;
pub use self::sets::*;
pub use self::sorted_sets::*;
pub use self::streams::*;
pub use self::strings::*;

/// An empty list of keys or arguments.
pub const NONE: [&str; 0] = [];

impl Args {
    fn with(mut self, part: impl Put) -> Self {
        part.put(&mut self);
        self
    }
}

/// What a write does to the time to live.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Expiry {
    /// Expire after that long.
    After(Duration),
    /// Expire at that time.
    At(SystemTime),
    /// Keep the present expiry time.
    Keep,
    /// Do not expire.
    Never,
}

impl Expiry {
    /// Commands that set a value remove its expiry time by default, and those that get one keep it.
    fn args(self, sets: bool) -> Args {
        match self {
            Self::After(ttl) => Args::new("PX").arg(millis(ttl)),
            Self::At(time) => Args::new("PXAT").arg(unix_millis(time)),
            Self::Keep if sets => Args::new("KEEPTTL"),
            Self::Never if !sets => Args::new("PERSIST"),
            Self::Keep | Self::Never => Args::default(),
        }
    }
}

/// A negative number means that there is none.
fn non_negative(reply: Frame) -> Result<Option<u64>, Error> {
    i64::from_reply(reply).map(|number| number.try_into().ok())
}

/// Calls a function that [`Client::function_load`] has loaded, with these keys and arguments.
pub fn fcall<T: FromReply>(function: impl ToArg, keys: impl ArgList, args: impl ArgList) -> Command<T> {
    crate::script::invocation("FCALL", function, keys, args)
}

/// Calls a function that has the `no-writes` flag. It can run on replicas, and is retried like any read.
pub fn fcall_ro<T: FromReply>(function: impl ToArg, keys: impl ArgList, args: impl ArgList) -> Command<T> {
    crate::script::invocation("FCALL_RO", function, keys, args)
}

commands! {
    /// Publishes a message; how many subscribers of the answering node received it.
    fn publish(channel: impl ToArg, message: impl ToArg) -> i64 = "PUBLISH" [channel, message];
    /// Publishes a message on a shard channel; how many subscribers of the answering node received it.
    fn spublish(channel: impl ToArg, message: impl ToArg) -> i64 = "SPUBLISH" [channel, message];
    /// Checks that a node answers.
    fn ping() -> () = "PING" [];
}
