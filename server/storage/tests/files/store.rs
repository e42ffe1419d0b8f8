//! An engine wired to an append log, as a node does it, but driven step by step by the test.
//!
//! There is no background thread, so nothing is written or synced unless the test says so.

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::{fs, io};

use nuthatch_engine::{
    Context, Effect, EffectSink, Engine, EngineOptions, Rng, SlotDigest, SnapshotSink, Stats, record,
};
use nuthatch_proto::command_table::{self, Handler};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;
use nuthatch_storage::{AppendLog, Error, LoadProgress, Loader, Position, SnapshotWriter, TempFile, Workers};
use parking_lot::Mutex;
use tempfile::TempDir;

pub(crate) const KEYS: [&str; 4] = ["a", "b", "c", "d"];

#[derive(Default)]
struct Pieces(Mutex<Vec<(usize, Vec<u8>)>>);

impl SnapshotSink for Pieces {
    fn take(&self, db: usize, keys: &[u8]) {
        self.0.lock().push((db, keys.to_vec()));
    }
}

pub(crate) struct Store {
    pub(crate) engine: Engine,
    pub(crate) log: AppendLog,
    /// What was loaded.
    pub(crate) position: Position,
    pub(crate) now: Mutex<u64>,
    offset: Mutex<u64>,
    progress: LoadProgress,
    root: TempDir,
}

impl EffectSink for Store {
    fn emit(&self, db: usize, slot: Slot, effect: &Effect<'_>) {
        let (mut bytes, mut offset) = (Vec::new(), self.offset.lock());
        record::append(&mut bytes, db, slot, effect).unwrap();
        *offset += bytes.len() as u64;
        self.log.append(&bytes, *offset);
    }
}

impl Store {
    pub(crate) fn off() -> Self {
        let engine = Engine::new(EngineOptions { databases: 2, in_cluster: false, hash_seed: 1 });
        let (position, offset, progress) = Default::default();
        let (log, root) = (AppendLog::new(|_| {}), TempDir::new().unwrap());
        Self { engine, log, position, now: Mutex::new(1000), offset, progress, root }
    }

    pub(crate) fn logging() -> Self {
        let store = Self::off();
        store.log.enable();
        store.rewrite(|| {}).unwrap();
        store
    }

    /// Starts from a copy of the files as they are now, like a process after a crash.
    pub(crate) fn open(files: &Path) -> Result<Self, Error> {
        let mut store = Self::off();
        fs::create_dir(store.dir()).unwrap();
        for entry in fs::read_dir(files).unwrap().flatten() {
            fs::copy(entry.path(), store.dir().join(entry.file_name())).unwrap();
        }
        let recovered = store.loader().log(&store.dir(), true, |_, _| {})?;
        store.position = recovered.position.clone();
        *store.offset.lock() = store.position.offset;
        store.log.resume(recovered);
        Ok(store)
    }

    pub(crate) fn restarted(&self) -> Self {
        Self::open(&self.dir()).unwrap()
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.root.path().join("log")
    }

    pub(crate) fn loader(&self) -> Loader<'_> {
        static WORKERS: LazyLock<Workers> = LazyLock::new(|| Workers::new(3));
        Loader {
            engine: &self.engine,
            now: Timestamp(1 << 20),
            workers: &WORKERS,
            threads: 3,
            progress: &self.progress,
        }
    }

    pub(crate) fn with_context<R>(&self, work: impl FnOnce(&mut Context<'_>) -> R) -> R {
        let now = Timestamp(*self.now.lock());
        work(&mut Context::new(now, self, &mut Stats::default(), &mut Rng::new(now.0)))
    }

    /// Runs a command whose first argument is its key; returns the last line of the reply.
    pub(crate) fn run(&self, command: &str) -> String {
        let (words, mut out): (OwnedArgs, _) = (command.split(' ').collect(), Vec::new());
        let (args, reply) = (words.as_args(), &mut ReplyWriter::new(&mut out, Protocol::Resp2));
        let handler = command_table::lookup(args.at(0)).unwrap().handler;
        if let Handler::Data(command) = handler {
            self.with_context(|cx| {
                self.engine.execute(cx, 0, command, args, Slot::of_key(args.at(1)), reply)
            })
            .unwrap();
        } else if let Handler::Keyspace(command) = handler {
            self.with_context(|cx| self.engine.execute_keyspace(cx, 0, command, args, reply));
        }
        String::from_utf8_lossy(&out).lines().last().unwrap().to_owned()
    }

    /// Covers [`KEYS`], expired or not.
    pub(crate) fn digests(&self) -> [SlotDigest; 4] {
        KEYS.map(|key| self.engine.digest_slot(Slot::of_key(key.as_bytes()), || ()).0)
    }

    /// `meanwhile` runs before and after the snapshot's moment.
    pub(crate) fn rewrite(&self, mut meanwhile: impl FnMut()) -> io::Result<()> {
        self.log.rewrite(&self.dir(), |rewrite| {
            meanwhile();
            let position = rewrite.mark(*self.offset.lock())?;
            let pieces = Arc::new(Pieces::default());
            let outline = self.engine.begin_snapshot(|_| true, |_| pieces.clone()).unwrap();
            meanwhile();
            KEYS.iter().for_each(|key| self.engine.copy_slot(Slot::of_key(key.as_bytes())));
            self.engine.end_snapshot();
            let mut writer =
                SnapshotWriter::new(TempFile::create(&self.dir())?, &outline, &[], Some(&position))?;
            pieces.0.lock().iter().try_for_each(|(db, keys)| writer.put(*db, keys, false))?;
            Ok(writer.finish()?.0)
        })
    }
}
