//! Why a backup or a restore failed, in words for the operator.

use std::io;

use nuthatch_engine::LoadError;

use crate::manifest::ManifestError;

/// A failed backup or restore.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages document the variants")]
pub enum Error {
    #[error("cannot start the IO threads: {0}")]
    Runtime(io::Error),
    #[error("cannot use the server at {address}: {source}")]
    Connect { address: String, source: nuthatch_client::Error },
    #[error("{0} requires a password: pass --password or set REDISCLI_AUTH")]
    PasswordRequired(String),
    #[error("this command works on all databases; remove the database from the URL")]
    DatabaseInUrl,
    #[error("{0} is a Sentinel port; give a node's client port")]
    SentinelPort(String),
    #[error(transparent)]
    Tls(#[from] nuthatch_tls::Error),
    #[error(transparent)]
    Node(#[from] nuthatch_client::Error),
    #[error("slots {0} are not assigned to any node")]
    Unassigned(String),

    #[error("{location}: {reason}")]
    Storage { location: String, reason: String },
    #[error(
        "no S3 credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass --s3-instance-role on EC2"
    )]
    NoCredentials,

    #[error("{0} already contains files: choose an empty or new destination")]
    DestinationInUse(String),
    #[error("cannot copy the snapshot of {node}: {source}")]
    Snapshot { node: String, source: LoadError },
    #[error("the slots of {0} are changing")]
    SlotsChanging(String),
    #[error("cannot back up slots {slots}: {cause}")]
    Incomplete { slots: String, cause: Box<Self> },

    #[error("{0} contains neither manifest.json nor .rdb files")]
    NoBackup(String),
    #[error(
        "{0} has no manifest.json, so the backup is incomplete. To restore its files anyway, name them one by one"
    )]
    NoManifest(String),
    #[error("cannot use {location}: {source}")]
    Manifest { location: String, source: ManifestError },
    #[error("cannot restore {file}: {source}")]
    Rdb { file: String, source: LoadError },
    #[error("{0} is listed in the manifest but does not exist")]
    MissingFile(String),
    #[error(
        "{file} has {bytes} bytes after the end of its RDB data. If it is an append-only file, start a server from it instead"
    )]
    TrailingData { file: String, bytes: u64 },
    #[error("{file} is damaged or belongs to another backup: its {what} does not match the manifest")]
    Mismatch { file: String, what: &'static str },

    #[error(
        "the target already has {0} keys. Pass --flush to delete them first, or --merge to overwrite only keys of the same name"
    )]
    TargetHasKeys(u64),
    #[error("cannot restore the function libraries, so no key was changed: {0}")]
    Libraries(nuthatch_client::Error),
    #[error("{0} is a replica: restore into its primary")]
    TargetIsReplica(String),
    #[error("{0} is an append log, whose RDB file lacks later writes: start a node on it, and back that up")]
    AppendLog(String),
    #[error("the source has keys in database {db}, which the target cannot select: {source}")]
    Database { db: usize, source: nuthatch_client::Error },
    #[error(
        "key '{key}' takes {size} bytes: raise proto-max-bulk-len, client-query-buffer-limit and any maxmemory-clients above that on the target"
    )]
    ValueTooLarge { key: String, size: usize },
    #[error(
        "the files have search definitions of Redis or Valkey that cannot be imported: {0}. To take the keys without them, \
         add --skip-foreign-indexes, and create them again afterwards"
    )]
    ForeignIndexes(String),
    #[error("cannot restore key '{key}': {source}")]
    Key { key: String, source: nuthatch_client::Error },
    #[error("the target evicted {0} keys: raise memory-limit or maxmemory, or add shards")]
    Evicted(u64),
    #[error("{0}\nThe restore is incomplete. Fix the cause, then run it again with --flush or --merge")]
    PartlyRestored(Box<Self>),
    #[error(
        "{0}\nThe cluster's metadata group has no majority. Start the missing nodes, or run `nuthatch recover` if they are lost for good"
    )]
    NoMajority(Box<Self>),
    #[error(
        "{0} is an append log, which may be newer than the RDB files beside it: start a node on it, and back that up. To restore an RDB file anyway, name it"
    )]
    AppendLogBeside(String),
    #[error("{node} refuses the restore, so nothing was changed: {source}")]
    Refused { node: String, source: nuthatch_client::Error },
    #[error(
        "the keys for {node} need at least {needed} bytes, and its limit for data is {limit}: raise memory-limit or maxmemory, or add shards"
    )]
    TargetTooSmall { node: String, needed: u64, limit: u64 },
    #[error("the alias {0} is the name of an index on the target: drop that index, or use --flush")]
    AliasIsIndex(String),
}

impl Error {
    /// A storage error with its root cause, which HTTP errors leave out of their own text.
    pub(crate) fn storage(location: impl ToString, error: &dyn std::error::Error) -> Self {
        let mut reason = error.to_string();
        let root = std::iter::successors(error.source(), |error| error.source()).last();
        if let Some(root) = root.map(ToString::to_string).filter(|root| !reason.contains(root)) {
            reason = format!("{reason}: {root}");
        }
        Self::Storage { location: location.to_string(), reason }
    }
}

/// The start of a key, escaped for a message.
pub(crate) fn printable(key: &[u8]) -> String {
    key[..key.len().min(200)].escape_ascii().to_string()
}
