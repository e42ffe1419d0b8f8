//! Lua scripts and function libraries.

use std::sync::Arc;

use crate::args::{Put, counted};
use crate::request::Request;
use crate::{ArgList, Args, Client, Command, Error, ErrorKind, FromReply, ToArg};

/// A Lua script. It is sent by its digest, and with its source only to a node that does not know it yet.
///
/// ```no_run
/// # async fn example(client: nuthatch_client::Client) -> Result<(), nuthatch_client::Error> {
/// use nuthatch_client::Script;
///
/// let add = Script::new("return redis.call('INCRBY', KEYS[1], ARGV[1])");
/// let sum: i64 = client.run(add.call(["total"], [5])).await?;
/// # Ok(())
/// # }
/// ```
///
/// In a [`Batch`](crate::Batch), and among other calls of its task, the source is sent too, so that the script keeps its place in the order.
#[derive(Debug, Clone)]
pub struct Script {
    source: Arc<[u8]>,
    sha1: String,
    name: &'static str,
}

impl Script {
    /// A script with that source.
    pub fn new(source: impl Into<String>) -> Self {
        let source = source.into();
        let sha1 = sha1_smol::Sha1::from(&source).digest().to_string();
        Self { source: source.into_bytes().into(), sha1, name: "EVALSHA" }
    }

    /// Declares that the script only reads. It can then run on replicas, and is retried like any read.
    #[must_use]
    pub fn read_only(self) -> Self {
        Self { name: "EVALSHA_RO", ..self }
    }

    /// The SHA-1 digest of the source, in hexadecimal.
    pub fn sha1(&self) -> &str {
        &self.sha1
    }

    /// A command that runs the script with these `KEYS` and `ARGV`. For none, pass [`cmd::NONE`](crate::cmd::NONE).
    pub fn call<T: FromReply>(&self, keys: impl ArgList, args: impl ArgList) -> Command<T> {
        let mut command = invocation(self.name, &self.sha1, keys, args);
        if let Ok(request) = &mut command.request {
            request.script = Some(Arc::clone(&self.source));
        }
        command
    }

    /// Like [`Self::call`], with a tuple of arguments, such as `("a", 1)`.
    pub fn call_with<T: FromReply>(&self, keys: impl ArgList, args: impl Into<Args>) -> Command<T> {
        self.call(keys, [args.into()])
    }
}

pub(crate) fn invocation<T: FromReply>(
    name: &str,
    target: impl ToArg,
    keys: impl ArgList,
    args: impl ArgList,
) -> Command<T> {
    let mut words = Args::new(name).arg(target);
    counted(keys).put(&mut words);
    Command::new(words.args(args))
}

impl Client {
    /// Loads or replaces a function library on every primary, and returns its name. [`cmd::fcall`](crate::cmd::fcall) calls
    /// its functions.
    #[doc = call_errors!()]
    pub async fn function_load(&self, code: impl ToArg) -> Result<String, Error> {
        let names = self.run_on_primaries(Command::new(Args::new("FUNCTION LOAD REPLACE").arg(code))).await?;
        names.into_iter().next().ok_or_else(|| Error::unexpected("a library's name"))
    }

    /// Deletes a function library from every primary; whether any had it.
    #[doc = call_errors!()]
    pub async fn function_delete(&self, library: impl ToArg) -> Result<bool, Error> {
        let request = Request::from_args(Args::new("FUNCTION DELETE").arg(library))?;
        let is_missing =
            |error: &Error| matches!(error.kind(), ErrorKind::Server(text) if text.contains("not found"));
        self.on_primaries(&request).await?.into_iter().try_fold(false, |deleted, reply| match reply {
            Ok(_) => Ok(true),
            Err(error) if is_missing(&error) => Ok(deleted),
            Err(error) => Err(error),
        })
    }
}
