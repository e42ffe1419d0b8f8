//! A command together with the type of its reply.

use std::fmt;

use nuthatch_proto::resp::Frame;

use crate::request::Request;
use crate::{Args, Error, FromReply};

/// An encoded command whose reply becomes a `T`. [`cmd`](crate::cmd) has a constructor for each data command.
///
/// It runs through [`Client::run`](crate::Client::run), or as part of a [`Batch`](crate::Batch).
#[must_use = "a command does nothing until a client runs it"]
pub struct Command<T = Frame> {
    pub(crate) request: Result<Request, Error>,
    pub(crate) parse: fn(Frame) -> Result<T, Error>,
}

impl<T: FromReply> Command<T> {
    /// Any command, for example one of a module.
    ///
    /// ```
    /// use nuthatch_client::{Args, Command};
    ///
    /// let command = Command::<bool>::new(Args::new("BF.EXISTS").arg("seen").arg(42));
    /// ```
    pub fn new(args: Args) -> Self {
        Self::with_parser(args, T::from_reply)
    }
}

impl<T> Command<T> {
    pub(crate) fn with_parser(args: Args, parse: fn(Frame) -> Result<T, Error>) -> Self {
        Self { request: Request::from_args(args), parse }
    }

    /// Converts the server's reply to another type.
    ///
    /// ```
    /// use std::collections::HashMap;
    /// use nuthatch_client::cmd;
    ///
    /// let scores = cmd::hgetall("scores").decode::<HashMap<String, u32>>();
    /// ```
    pub fn decode<U: FromReply>(self) -> Command<U> {
        Command { request: self.request, parse: U::from_reply }
    }

    /// Declares that running it twice does no harm, so the client may send it again after a lost connection. Reads have
    /// this property already.
    pub fn idempotent(mut self) -> Self {
        if let Ok(request) = &mut self.request {
            request.repeatable = true;
        }
        self
    }

    /// In a [`Batch`](crate::Batch), yields a `Result` of its own instead of failing the whole.
    pub fn fallible(self) -> Fallible<T> {
        Fallible(self)
    }
}

impl<T> Clone for Command<T> {
    fn clone(&self) -> Self {
        Self { request: self.request.clone(), parse: self.parse }
    }
}

/// Without the arguments, which may be secret.
impl<T> fmt::Debug for Command<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.request.as_ref().map(|request| request.words().next().map(String::from_utf8_lossy));
        f.debug_struct("Command").field("name", &name).finish_non_exhaustive()
    }
}

/// See [`Command::fallible`].
#[derive(Debug)]
#[must_use = "a command does nothing until a client runs it"]
pub struct Fallible<T>(pub(crate) Command<T>);
