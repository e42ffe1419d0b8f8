//! The node's identity and its part of the metadata log, in one redb file: `DIR/metadata.redb`.
//!
//! What it is not: it does not know what an entry, a hard state or a topology means; the cluster crate encodes them and
//! this file keeps the bytes. Keys and values of clients are never here.
//!
//! The idea: one round of the metadata machine is one transaction. Entries, hard state, snapshot and the applied topology
//! become durable together or not at all, so no order of writes can be got wrong and recovery is nothing but reading.
//! Changing from one metadata group to another replaces all of it, in one transaction as well.
//!
//! Invariants:
//! - a method that returned `Ok` has been synced to the disk;
//! - after an error nothing more may be sent or answered on the strength of what was to be written: the caller stops
//!   the node, because a second attempt after a failed fsync can succeed without the data being there;
//! - the file is locked while it is open, so two processes never share an identity.
//!
//! Neighbours: `metadata/driver` is the only writer; the batches and their bytes are those of the cluster crate's
//! `metadata::record`.

use std::fs::File;
use std::io::Read;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nuthatch_cluster::metadata::{PersistBatch, Restored, ValueKey};
use nuthatch_cluster::topology::{
    Address, ClusterVersion, GroupId, Joiner, ProcessId, RaftId, StorageId, Topology,
};
use nuthatch_proto::ids::{NodeId, ShardId};
use redb::backends::InMemoryBackend;
use redb::{
    Database, ReadTransaction, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition,
    WriteTransaction,
};

use crate::sys::panics::caught;

/// The file's name inside the node's directory.
pub(crate) const FILE_NAME: &str = "metadata.redb";

/// The highest format that this build reads. A file's format is its cluster's version, so an older release can open it
/// until that version rises.
const FORMAT: u64 = ClusterVersion::LATEST.0 as u64;

/// How redb reports a file that a later redb has written.
const NEWER_REDB: &str = "Expected file format version";

/// Enough for the trees' upper pages. Values are read only at startup, and the cache counts towards `maxmemory`.
const CACHE_BYTES: usize = 64 * 1024;

/// Far more than the log and its snapshots take.
const COPY_BYTES_MAX: u64 = 64 << 20;

/// The node's own values, and under the names of [`ValueKey`] those of the metadata machine.
const VALUES: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("values");
const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("entries");

const KEY_FORMAT: &str = "format";
const KEY_NODE: &str = "node_id";
const KEY_STORAGE: &str = "storage_id";
const KEY_SHARD: &str = "shard_id";
const KEY_FOLLOWED: &str = "followed_topology";
const KEY_EXCLUDED: &str = "excluded";
const KEY_PENDING_JOIN: &str = "pending_join";

/// Why the metadata file cannot be used. The text names the file.
#[derive(Debug, thiserror::Error)]
pub enum RaftLogError {
    /// Another process holds the lock.
    #[error("{path} is in use by another process; give each node its own directory (option dir)", path = path.display())]
    InUse {
        /// The file.
        path: PathBuf,
    },
    /// The bytes are not what this program wrote.
    #[error("{path} is damaged ({what}); move it away to start as a new node, then rejoin the cluster", path = path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What was found.
        what: String,
    },
    /// The same, and it is not there any more: what could be read of it may be older than what the node has promised.
    #[error("{path} was damaged and has been moved to {aside}; restart to run as a new node, then rejoin \
         the cluster", path = path.display(), aside = aside.display())]
    PutAside {
        /// The file.
        path: PathBuf,
        /// Where it is now.
        aside: PathBuf,
    },
    /// A newer program wrote the file.
    #[error("{path} has format {found}, but this release reads up to {FORMAT}; run the newer version", path = path.display())]
    TooNew {
        /// The file.
        path: PathBuf,
        /// The format it has.
        found: u64,
    },
    /// A newer version of the storage library wrote the file.
    #[error("{path} was written by a newer release ({what}). Keep the file and start that release", path = path.display())]
    NewerStorage {
        /// The file.
        path: PathBuf,
        /// What redb says.
        what: String,
    },
    /// A forced recovery went on without this node.
    #[error("this node was removed from its cluster by `nuthatch recover`, so {path} and its data are out of date. To add it again, start it with an empty directory", path = path.display())]
    Excluded {
        /// The file.
        path: PathBuf,
    },
    /// The disk or the file system refused.
    #[error("{path} cannot be read or written: {why}", path = path.display())]
    Storage {
        /// The file.
        path: PathBuf,
        /// What redb says.
        why: Box<redb::Error>,
    },
}

/// Who this node is, whatever group it is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeIdentity {
    /// Drawn when the directory was made, or by `CLUSTER RESET HARD`.
    pub node: NodeId,
    /// Drawn when the directory was made, or by any `CLUSTER RESET`: the same node id without what its Raft member
    /// promised is another member.
    pub storage: StorageId,
    /// The shard that the node brings along when it joins.
    pub shard: ShardId,
}

/// Everything that the file holds.
#[derive(Debug, Clone, PartialEq)]
pub struct Stored {
    /// Who this node is.
    pub identity: NodeIdentity,
    /// What the metadata machine goes on from.
    pub machine: Restored,
    /// The last topology that another member sent.
    pub followed: Option<Topology>,
    /// The address of the group that the node was about to join when it stopped.
    pub pending_join: Option<String>,
}

/// The open file.
#[derive(Debug)]
pub struct RaftLog {
    database: Database,
    path: PathBuf,
}

impl RaftLog {
    /// Opens the file in `directory`, or makes it.
    ///
    /// # Errors
    /// If another process has it open, or it cannot be read.
    pub fn open(directory: &Path) -> Result<Self, RaftLogError> {
        let path = directory.join(FILE_NAME);
        // Some damage the library takes for a fault of its own, and panics.
        match caught(|| open_if_sound(&path)) {
            Ok(Ok(Some(database))) => {
                // A commit does not make the name of a new file durable.
                File::open(directory)
                    .and_then(|directory| directory.sync_all())
                    .map_err(|error| fault(&path, error))?;
                return Ok(Self { database, path });
            }
            Ok(Err(error)) => {
                let error = fault(&path, error);
                if !matches!(error, RaftLogError::Damaged { .. }) || !is_unfinished(&path) {
                    return Err(error);
                }
            }
            Ok(Ok(None)) | Err(_) => {}
        }
        let path = nuthatch_storage::follow_links(&path);
        let aside = path.with_extension("redb.damaged");
        std::fs::rename(&path, &aside).map_err(|source| fault(&path, source))?;
        Err(RaftLogError::PutAside { path, aside })
    }

    /// An empty log that ends with the process.
    pub(crate) fn in_memory() -> Result<Self, RaftLogError> {
        let path = PathBuf::from(FILE_NAME);
        let database = Database::builder().set_cache_size(0).create_with_backend(InMemoryBackend::new());
        Ok(Self { database: database.map_err(|error| fault(&path, error))?, path })
    }

    /// A copy in memory of a file below the oldest cluster version, because opening a file writes to it. [`Self::open`] reports
    /// any damage.
    pub(crate) fn copy_if_old(directory: &Path) -> Option<Self> {
        let path = directory.join(FILE_NAME);
        if path.metadata().ok()?.len() > COPY_BYTES_MAX {
            return None;
        }
        let bytes = std::fs::read(&path).ok()?;
        let backend = InMemoryBackend::new();
        backend.set_len(bytes.len() as u64).ok()?;
        backend.write(0, &bytes).ok()?;
        let open = || {
            let mut database = Database::builder().set_cache_size(0).create_with_backend(backend).ok()?;
            database.check_integrity().ok()?.then_some(Self { database, path })
        };
        caught(open).ok()?.filter(|copy| matches!(copy.is_below(ClusterVersion::OLDEST), Ok(true)))
    }

    /// Reads everything. `None`: the file is new, and [`RaftLog::found`] makes the node's identity.
    ///
    /// # Errors
    /// If the file cannot be read, or does not hold what this program writes.
    pub fn load(&self) -> Result<Option<Stored>, RaftLogError> {
        let transaction = self.database.begin_read().map_err(|e| self.fault(e))?;
        let values = match transaction.open_table(VALUES) {
            Ok(table) => table,
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
            Err(other) => return Err(self.fault(other)),
        };
        let read = |key: &str| -> Result<Option<Vec<u8>>, RaftLogError> {
            Ok(values.get(key).map_err(|e| self.fault(e))?.map(|bytes| bytes.value().to_vec()))
        };
        if read(KEY_EXCLUDED)?.is_some() {
            return Err(RaftLogError::Excluded { path: self.path.clone() });
        }
        let format = u64::from_be_bytes(self.array(KEY_FORMAT, read(KEY_FORMAT)?)?);
        if format > FORMAT {
            return Err(RaftLogError::TooNew { path: self.path.clone(), found: format });
        }
        let identity = NodeIdentity {
            node: NodeId(self.array(KEY_NODE, read(KEY_NODE)?)?),
            storage: StorageId(self.array(KEY_STORAGE, read(KEY_STORAGE)?)?),
            shard: ShardId(self.array(KEY_SHARD, read(KEY_SHARD)?)?),
        };
        let mut of_machine = Vec::new();
        for key in ValueKey::ALL {
            of_machine.push((key, read(key.name())?));
        }
        let value =
            |wanted| of_machine.iter().find(|(key, _)| *key == wanted).and_then(|(_, value)| value.clone());
        let machine = Restored::read(value, self.entries(&transaction)?);
        let machine = machine.map_err(|error| self.damaged(&error.to_string()))?;
        let followed = read(KEY_FOLLOWED)?.map(|bytes| Topology::decode(&bytes)).transpose();
        let pending_join = read(KEY_PENDING_JOIN)?.map(String::from_utf8).transpose();
        Ok(Some(Stored {
            identity,
            machine: machine.ok_or_else(|| self.damaged("the metadata group's identity is missing"))?,
            followed: followed.map_err(|error| self.damaged(&format!("{KEY_FOLLOWED}: {error}")))?,
            pending_join: pending_join.map_err(|_| self.damaged(KEY_PENDING_JOIN))?,
        }))
    }

    fn entries(&self, transaction: &ReadTransaction) -> Result<Vec<(u64, Vec<u8>)>, RaftLogError> {
        let table = transaction.open_table(ENTRIES).map_err(|e| self.fault(e))?;
        let rows = table.iter().map_err(|e| self.fault(e))?;
        let record = |row: Result<(redb::AccessGuard<'_, u64>, redb::AccessGuard<'_, &[u8]>), _>| {
            row.map(|(index, bytes)| (index.value(), bytes.value().to_vec())).map_err(|e| self.fault(e))
        };
        rows.map(record).collect()
    }

    /// Writes one round of the metadata machine.
    ///
    /// # Errors
    /// If it is not certainly on the disk: the node must stop.
    pub(crate) fn write(&self, batch: &PersistBatch) -> Result<(), RaftLogError> {
        if batch.is_empty() {
            return Ok(());
        }
        self.transact(|transaction| put_batch(transaction, batch))
    }

    /// Makes this the directory of that node, alone in a new group. Whatever was there is gone.
    ///
    /// # Errors
    /// If it is not certainly on the disk: the node must stop.
    pub(crate) fn found(
        &self,
        version: ClusterVersion,
        identity: &NodeIdentity,
        process: ProcessId,
        group: GroupId,
        address: Address,
    ) -> Result<(), RaftLogError> {
        let &NodeIdentity { node, storage, shard } = identity;
        let founder = Joiner { id: node, shard, storage, process, address, slots: Vec::new() };
        let batch = PersistBatch::found(group, founder, version);
        self.transact(|transaction| {
            {
                let mut values = transaction.open_table(VALUES)?;
                values.remove(KEY_FOLLOWED)?;
                values.remove(KEY_PENDING_JOIN)?;
                values.insert(KEY_FORMAT, format_of(version).as_slice())?;
                values.insert(KEY_NODE, node.0.as_slice())?;
                values.insert(KEY_STORAGE, storage.0.as_slice())?;
                values.insert(KEY_SHARD, shard.0.as_slice())?;
            }
            put_batch(transaction, &batch)
        })
    }

    /// Gives up the group that the node was alone in: it has become a member of the one with that topology.
    ///
    /// # Errors
    /// If it is not certainly on the disk: the node must stop.
    pub(crate) fn join(&self, group: GroupId, id: RaftId, topology: &Topology) -> Result<(), RaftLogError> {
        self.change_group(topology, &PersistBatch::join(group, id))
    }

    /// Makes the node the only voter of a recovered group.
    pub(crate) fn bootstrap(&self, id: RaftId, topology: &Topology) -> Result<(), RaftLogError> {
        self.change_group(topology, &PersistBatch::bootstrap(topology, id))
    }

    fn change_group(&self, topology: &Topology, batch: &PersistBatch) -> Result<(), RaftLogError> {
        self.transact(|transaction| {
            {
                let mut values = transaction.open_table(VALUES)?;
                values.insert(KEY_FORMAT, format_of(topology.version()).as_slice())?;
                values.remove(KEY_PENDING_JOIN)?;
                values.insert(KEY_FOLLOWED, topology.encode().as_slice())?;
            }
            put_batch(transaction, batch)
        })
    }

    /// Keeps releases that lack `version` from opening the file.
    pub(crate) fn raise_format(&self, version: ClusterVersion) -> Result<(), RaftLogError> {
        let is_below = self.is_below(version).map_err(|error| self.fault(error))?;
        if is_below { self.put(KEY_FORMAT, &format_of(version)) } else { Ok(()) }
    }

    fn is_below(&self, version: ClusterVersion) -> Result<bool, redb::Error> {
        let values = self.database.begin_read()?.open_table(VALUES)?;
        Ok(values.get(KEY_FORMAT)?.is_none_or(|stored| stored.value() < format_of(version).as_slice()))
    }

    /// Marks the file as a former member's, so that it never loads again. Returns the error to exit with.
    pub(crate) fn exclude(&self) -> RaftLogError {
        let marked = self.raise_format(ClusterVersion::OLDEST).and_then(|()| self.put(KEY_EXCLUDED, &[]));
        marked.err().unwrap_or_else(|| RaftLogError::Excluded { path: self.path.clone() })
    }

    fn put(&self, key: &str, value: &[u8]) -> Result<(), RaftLogError> {
        self.transact(|transaction| {
            transaction.open_table(VALUES)?.insert(key, value)?;
            Ok(())
        })
    }

    /// Remembers a topology that another member sent, so that a restart knows whom to ask.
    ///
    /// # Errors
    /// If it is not certainly on the disk: the node must stop.
    pub(crate) fn set_followed(&self, topology: &Topology) -> Result<(), RaftLogError> {
        self.put(KEY_FOLLOWED, &topology.encode())
    }

    /// Remembers which group the node is about to join, or that it no longer is.
    ///
    /// # Errors
    /// If it is not certainly on the disk: the node must stop.
    pub(crate) fn set_pending_join(&self, address: Option<&str>) -> Result<(), RaftLogError> {
        self.transact(|transaction| {
            let mut values = transaction.open_table(VALUES)?;
            match address {
                Some(address) => values.insert(KEY_PENDING_JOIN, address.as_bytes())?,
                None => values.remove(KEY_PENDING_JOIN)?,
            };
            Ok(())
        })
    }

    fn transact(
        &self,
        change: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<(), RaftLogError> {
        let attempt = || -> Result<(), redb::Error> {
            let transaction = self.database.begin_write()?;
            change(&transaction)?;
            transaction.commit()?;
            Ok(())
        };
        attempt().map_err(|e| self.fault(e))
    }

    fn array<const N: usize>(&self, key: &str, bytes: Option<Vec<u8>>) -> Result<[u8; N], RaftLogError> {
        bytes.and_then(|bytes| bytes.try_into().ok()).ok_or_else(|| self.damaged(key))
    }

    /// The error for a value that this program would not have written; also for callers that read the values.
    #[must_use]
    pub(crate) fn damaged(&self, what: &str) -> RaftLogError {
        RaftLogError::Damaged { path: self.path.clone(), what: what.to_owned() }
    }

    fn fault(&self, source: impl Into<redb::Error>) -> RaftLogError {
        fault(&self.path, source)
    }
}

fn format_of(version: ClusterVersion) -> [u8; 8] {
    u64::from(version.0).to_be_bytes()
}

/// Bits that a disk gave back wrong are noticed by nobody else: a page's checksum is not looked at when it is read.
fn open_if_sound(path: &Path) -> Result<Option<Database>, redb::Error> {
    // It holds password hashes. The first release created it readable by all; only the owner can change that.
    let file = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
    let _ = file.set_permissions(PermissionsExt::from_mode(file.metadata()?.permissions().mode() & 0o770));
    let mut database = Database::builder().set_cache_size(CACHE_BYTES).create(path)?;
    Ok(database.check_integrity()?.then_some(database))
}

/// Whether the process ended that made the file before it was one: what says so comes last, and stands first.
fn is_unfinished(path: &Path) -> bool {
    let mut first = [0xFF; 4];
    File::open(path).and_then(|mut file| file.read_exact(&mut first)).is_ok() && first == [0; 4]
}

/// First the deletions, then what is written, as the batch has it.
fn put_batch(transaction: &WriteTransaction, batch: &PersistBatch) -> Result<(), redb::Error> {
    let mut entries = transaction.open_table(ENTRIES)?;
    for range in &batch.delete {
        entries.retain_in(range.clone(), |_, _| false)?;
    }
    for (index, record) in &batch.put {
        entries.insert(index, record.as_slice())?;
    }
    let mut values = transaction.open_table(VALUES)?;
    for (key, value) in &batch.values {
        match value {
            Some(value) => values.insert(key.name(), value.as_slice())?,
            None => values.remove(key.name())?,
        };
    }
    Ok(())
}

fn fault(path: &Path, source: impl Into<redb::Error>) -> RaftLogError {
    let path = path.to_owned();
    let source = source.into();
    if matches!(source, redb::Error::DatabaseAlreadyOpen) {
        return RaftLogError::InUse { path };
    }
    if let redb::Error::Corrupted(what) = source {
        if what.starts_with(NEWER_REDB) {
            return RaftLogError::NewerStorage { path, what };
        }
        return RaftLogError::Damaged { path, what };
    }
    if let redb::Error::Io(error) = &source
        && error.kind() == std::io::ErrorKind::InvalidData
    {
        return RaftLogError::Damaged { path, what: error.to_string() };
    }
    RaftLogError::Storage { path, why: Box::new(source) }
}

#[cfg(test)]
mod tests {
    use nuthatch_cluster::metadata::{Machine, MetadataConfig};
    use nuthatch_cluster::topology::{Proposal, ProposalId, SlotRange, TopologyChange};
    use tempfile::TempDir;

    use super::*;
    use crate::cluster::metadata::driver::restore;

    fn directory() -> TempDir {
        TempDir::with_prefix("nuthatch-raft-log-").expect("the temporary directory is writable")
    }

    fn open(directory: &TempDir) -> RaftLog {
        RaftLog::open(directory.path()).expect("nobody else has it open")
    }

    fn load(directory: &TempDir) -> Stored {
        open(directory).load().expect("readable").expect("not blank")
    }

    const IDENTITY: NodeIdentity =
        NodeIdentity { node: NodeId([1; 20]), storage: StorageId([2; 16]), shard: ShardId([3; 20]) };

    fn address() -> Address {
        Address { host: "127.0.0.1".to_owned(), port: 7001, bus_port: 17001, hostname: String::new() }
    }

    fn found(log: &RaftLog) {
        log.found(ClusterVersion::LATEST, &IDENTITY, ProcessId([4; 16]), GroupId([5; 16]), address())
            .expect("the disk works");
    }

    /// Runs the machine that the file holds: it assigns a slot, as a node that is alone does.
    fn assign(log: &RaftLog, seq: u64, slot: u16) -> Topology {
        let restored = log.load().expect("readable").expect("not blank").machine;
        let mut machine = Machine::new(restored, MetadataConfig::default()).expect("a possible start");
        let ranges = vec![SlotRange::from_numbers(slot, slot).expect("a slot")];
        let change = TopologyChange::AddSlots { node: IDENTITY.node, ranges };
        let proposal = Proposal { id: ProposalId { node: IDENTITY.node, seq }, changes: vec![change] };
        let mut proposed = false;
        loop {
            while let Some(ready) = machine.ready() {
                log.write(&ready.persist).expect("the disk works");
                let _ = machine.persisted(ready.after);
            }
            if proposed {
                return Topology::clone(machine.topology().expect("its own"));
            }
            proposed = machine.propose(&proposal).is_ok();
        }
    }

    #[test]
    fn a_new_file_is_blank_until_a_group_is_founded() {
        let directory = directory();
        assert_eq!(open(&directory).load().expect("readable"), None);
        found(&open(&directory));
        let stored = load(&directory);
        assert_eq!((stored.identity, stored.machine.group()), (IDENTITY, GroupId([5; 16])));
        assert_eq!((stored.followed, stored.pending_join), (None, None));
    }

    #[test]
    fn what_the_machine_agreed_is_there_after_a_restart() {
        let directory = directory();
        found(&open(&directory));
        assign(&open(&directory), 1, 5);
        let agreed = assign(&open(&directory), 2, 7);
        let log = open(&directory);
        let stored = log.load().expect("readable").expect("not blank");
        let (machine, _) = restore(&log, stored).expect("a possible start");
        let topology = machine.topology().expect("its own");
        assert_eq!(topology.ranges_of(IDENTITY.shard), agreed.ranges_of(IDENTITY.shard));
        assert_eq!(topology.assigned(), 2);
    }

    #[test]
    fn bits_that_have_changed_are_noticed_or_do_not_matter() {
        let directory = directory();
        found(&open(&directory));
        assign(&open(&directory), 1, 5);
        let sound = load(&directory);
        let file = directory.path().join(FILE_NAME);
        let bytes = std::fs::read(&file).expect("readable");
        // Where there is something: most of the file is empty.
        let places: Vec<_> = (0..bytes.len()).filter(|place| bytes[*place] != 0).collect();
        let mut noticed = 0;
        for place in places.iter().step_by(places.len() / 300 + 1) {
            let mut changed = bytes.clone();
            changed[*place] ^= 1 << (place % 8);
            std::fs::write(&file, changed).expect("writable");
            match RaftLog::open(directory.path()).and_then(|log| log.load()) {
                Ok(stored) => assert_eq!(stored.as_ref(), Some(&sound), "byte {place}"),
                Err(_) => noticed += 1,
            }
        }
        assert!(noticed > 10, "{noticed}");
    }

    #[test]
    fn joining_forgets_the_old_group_and_founding_forgets_everything() {
        let directory = directory();
        found(&open(&directory));
        let alone = assign(&open(&directory), 1, 5);
        open(&directory).set_pending_join(Some("127.0.0.1:17001")).expect("the disk works");
        assert_eq!(load(&directory).pending_join.as_deref(), Some("127.0.0.1:17001"));

        open(&directory).join(GroupId([9; 16]), RaftId(77), &alone).expect("the disk works");
        let member = load(&directory);
        assert_eq!((member.identity, member.pending_join), (IDENTITY, None));
        assert_eq!((member.machine.group(), member.machine.raft_id()), (GroupId([9; 16]), RaftId(77)));
        assert_eq!((member.machine.topology(), member.followed.as_ref()), (None, Some(&alone)));

        let another = NodeIdentity { node: NodeId([8; 20]), ..IDENTITY };
        let log = open(&directory);
        log.found(ClusterVersion::LATEST, &another, ProcessId([4; 16]), GroupId([6; 16]), address())
            .expect("the disk works");
        drop(log);
        let anew = load(&directory);
        assert_eq!((anew.identity, anew.machine.group(), anew.followed), (another, GroupId([6; 16]), None));
    }

    #[test]
    fn a_second_process_is_told_that_the_directory_is_taken() {
        let directory = directory();
        let _first = open(&directory);
        let refused = RaftLog::open(directory.path()).expect_err("it is locked");
        assert!(matches!(refused, RaftLogError::InUse { .. }), "{refused}");
    }

    #[test]
    fn a_file_that_is_something_else_is_named_and_not_touched() {
        let directory = directory();
        let path = directory.path().join(FILE_NAME);
        std::fs::write(&path, vec![0xA5; 8192]).expect("writable");
        let refused = RaftLog::open(directory.path()).expect_err("no redb file");
        assert!(matches!(refused, RaftLogError::Damaged { .. }), "{refused}");
        assert!(refused.to_string().contains(&path.display().to_string()), "{refused}");
        assert_eq!(std::fs::read(&path).expect("readable"), vec![0xA5; 8192]);
    }

    #[test]
    fn a_newer_file_is_not_called_damaged() {
        let directory = directory();
        let log = open(&directory);
        found(&log);
        log.raise_format(ClusterVersion(ClusterVersion::LATEST.0 + 1)).unwrap();
        assert!(matches!(log.load(), Err(RaftLogError::TooNew { .. })));
        drop(log);

        // redb's own format version is the first byte of each of its two commit slots.
        let path = directory.path().join(FILE_NAME);
        let mut bytes = std::fs::read(&path).unwrap();
        (bytes[64], bytes[192]) = (bytes[64] + 1, bytes[192] + 1);
        std::fs::write(&path, &bytes).unwrap();
        assert!(matches!(RaftLog::open(directory.path()), Err(RaftLogError::NewerStorage { .. })));
        assert_eq!(std::fs::read(&path).unwrap(), bytes);
    }

    /// A supervisor would start it in vain for ever.
    #[test]
    fn a_node_that_was_killed_when_it_made_the_file_begins_again() {
        let directory = directory();
        found(&open(&directory));
        let path = directory.path().join(FILE_NAME);
        let mut bytes = std::fs::read(&path).expect("readable");
        bytes[..64].fill(0);
        std::fs::write(&path, bytes).expect("writable");
        let refused = RaftLog::open(directory.path()).expect_err("it is not finished");
        assert!(matches!(refused, RaftLogError::PutAside { .. }), "{refused}");
        assert_eq!(open(&directory).load().expect("readable"), None);
    }

    #[test]
    fn a_value_that_this_program_would_not_write_is_damage() {
        for key in [KEY_NODE, KEY_FOLLOWED, "applied"] {
            let directory = directory();
            let log = open(&directory);
            found(&log);
            let put = |transaction: &WriteTransaction| {
                transaction.open_table(VALUES)?.insert(key, b"\xff short".as_slice())?;
                Ok(())
            };
            log.transact(put).expect("the disk works");
            assert!(matches!(log.load(), Err(RaftLogError::Damaged { .. })), "{key}");
        }
    }
}
