//! `nuthatch backup`: collects snapshots until every slot is in exactly one file.
//!
//! Shards take their snapshots at different moments, so a slot that migrates can be in two of them or in none. Each
//! snapshot therefore claims the slots that it holds and that are still missing, and only their keys are copied. A failed
//! transfer returns its claim. The next round asks the current owners for whatever is left.

mod destination;
mod download;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufWriter, Read};
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, ProgressBar};
use nuthatch_client::{Client, ErrorKind};
use nuthatch_engine::{LoadError, RdbWriter};
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::error::Error;
use crate::manifest::{FileEntry, Manifest};
use crate::options::Options;
use crate::slots::SlotSet;
use crate::store::Location;
use crate::stream::Hashed;
use crate::{progress, workers};
use destination::Destination;
use download::Download;

const RETRY_PAUSE: Duration = Duration::from_millis(500);
const WRITE_BUFFER: usize = 256 * 1024;

/// Back up a server or a whole cluster to a directory or to S3
#[derive(Debug, Clone, clap::Args)]
pub struct Backup {
    #[command(flatten)]
    options: Options,
    /// An empty or new directory, or `s3://BUCKET/PREFIX`
    #[arg(value_name = "DEST")]
    destination: String,
}

/// What a backup wrote. `Display` is the summary for the operator.
#[derive(Debug)]
pub struct BackupReport {
    destination: String,
    manifest: Manifest,
}

impl fmt::Display for BackupReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let files = &self.manifest.files;
        let keys: u64 = files.iter().map(|file| file.keys).sum();
        let size = HumanBytes(files.iter().map(|file| file.bytes).sum());
        write!(f, "Backed up {keys} keys ({size}) to {}", self.destination)
    }
}

impl Backup {
    /// Takes the backup. Blocks, and must not be called from an async runtime.
    pub fn run(&self) -> Result<BackupReport, Error> {
        let runtime = workers::runtime()?;
        self.run_on(runtime.handle()).map_err(|error| self.options.explain(error, runtime.handle()))
    }

    fn run_on(&self, runtime: &Handle) -> Result<BackupReport, Error> {
        let options = &self.options;
        let client = options.connect(runtime)?;
        let destination = Destination::open(Location::create(&self.destination, options, runtime)?)?;
        let job = Job {
            options,
            runtime,
            client,
            destination,
            bar: progress::bar("Backing up", 0),
            missing: Mutex::new(SlotSet::all()),
            files: Mutex::default(),
        };
        let manifest = job.collect().and_then(|()| job.destination.commit(job.files.into_inner()));
        // What cannot be deleted now is deleted by the next backup.
        let manifest = manifest.inspect_err(|_| drop(job.destination.abort()))?;
        Ok(BackupReport { destination: self.destination.clone(), manifest })
    }
}

struct Job<'a> {
    options: &'a Options,
    runtime: &'a Handle,
    client: Client,
    destination: Destination,
    bar: ProgressBar,
    /// The slots that no snapshot has claimed.
    missing: Mutex<SlotSet>,
    files: Mutex<Vec<FileEntry>>,
}

impl Job<'_> {
    /// Runs rounds until no slot is missing, or until they have made no progress for the timeout.
    fn collect(&self) -> Result<(), Error> {
        let mut stalled_since = None;
        loop {
            let before = self.missing.lock().clone();
            let cause = self.round(&before)?;
            let missing = self.missing.lock().clone();
            if missing.is_empty() {
                return Ok(());
            }
            if missing != before {
                stalled_since = None;
            } else if stalled_since.get_or_insert_with(Instant::now).elapsed() < self.options.timeout() {
                self.bar.set_message(format!("waiting for {} slots", missing.iter().count()));
                std::thread::sleep(RETRY_PAUSE);
            } else {
                let cause = cause.unwrap_or_else(|| Error::SlotsChanging("the cluster".to_owned()));
                return Err(Error::Incomplete { slots: missing.abbreviated(), cause: Box::new(cause) });
            }
            // If no node answers, the next round reports it.
            let _ = self.runtime.block_on(self.client.refresh());
        }
    }

    /// Asks each owner of a missing slot for one snapshot. Returns the last transient error.
    fn round(&self, missing: &SlotSet) -> Result<Option<Error>, Error> {
        let unassigned =
            SlotSet::matching(|slot| missing.contains(slot) && self.client.owner(slot).is_none());
        if !unassigned.is_empty() {
            return Err(Error::Unassigned(unassigned.abbreviated()));
        }
        let owners: BTreeMap<_, _> =
            missing.iter().filter_map(|slot| Some((self.client.owner(slot)?, slot))).collect();
        let transient = Mutex::new(None);
        workers::try_for_each(self.options.jobs, &Vec::from_iter(owners), |(node, slot)| {
            match self.back_up_node(node, *slot) {
                Err(error) if is_transient(&error) => *transient.lock() = Some(error),
                result => result?,
            }
            Ok(())
        })?;
        Ok(transient.into_inner())
    }

    fn back_up_node(&self, node: &str, owned: Slot) -> Result<(), Error> {
        let download = download::start(self.runtime, &self.client, node, owned, &self.bar)?;
        let claim = self.missing.lock().take(&download.slots);
        if claim.is_empty() {
            return Ok(());
        }
        let file =
            self.write_file(node, download, &claim).inspect_err(|_| self.missing.lock().add(&claim))?;
        let mut files = self.files.lock();
        files.push(file);
        let done = files.iter().flat_map(|file| file.slots.iter()).count();
        self.bar.set_message(format!("{done}/{SLOT_COUNT} slots"));
        Ok(())
    }

    /// Copies the keys of `slots` from a snapshot into a new file.
    fn write_file(
        &self,
        node: &str,
        download: Download<impl Read>,
        slots: &SlotSet,
    ) -> Result<FileEntry, Error> {
        let file = self.destination.next_file();
        let name = file.name().to_owned();
        let unwritable = |error: io::Error| Error::storage(&file, &error);
        let unreadable = |source| Error::Snapshot { node: node.to_owned(), source };
        let Download { mut reader, size, .. } = download;
        file.upload(size, |out| {
            let out = BufWriter::with_capacity(WRITE_BUFFER, Hashed::new(out));
            let mut writer = RdbWriter::for_keys_of(&reader, out).map_err(unwritable)?;
            let mut keys = 0;
            while let Some(key) = reader.next_key().map_err(unreadable)? {
                if slots.contains(Slot::of_key(key.key)) {
                    writer.put_key(&key).map_err(unwritable)?;
                    keys += 1;
                }
            }
            writer.put_libraries(reader.libraries()).map_err(unwritable)?;
            let (out, bytes) = writer.finish().map_err(unwritable)?;
            let sha256 = out.get_ref().sha256();
            Ok(FileEntry { name, node: node.to_owned(), slots: slots.clone(), keys, bytes, sha256 })
        })
    }
}

/// Whether a failover, a restart or the end of a migration can resolve the error.
fn is_transient(error: &Error) -> bool {
    if let Error::Node(error) = error {
        let on_proxy_port = "ERR This command is not available";
        let permanent =
            ["WRONGPASS", "NOAUTH", "NOPERM", "DENIED", "ERR unknown", "ERR Unrecognized", on_proxy_port];
        return !matches!(error.kind(), ErrorKind::Handshake(text) | ErrorKind::Server(text)
            if permanent.iter().any(|start| text.starts_with(start)));
    }
    matches!(error, Error::SlotsChanging(_) | Error::Snapshot { source: LoadError::Unreadable(_), .. })
}
