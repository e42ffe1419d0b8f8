//! The server or cluster that is restored into: what it can take, and what it holds.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nuthatch_client::{Client, Frame};
use nuthatch_engine::RdbKey;
use nuthatch_engine::libraries::Libraries;
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::slot::Slot;
use nuthatch_search::Definitions;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::error::{Error, printable};
use crate::options::Options;
use crate::slots::SlotSet;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct Target<'a> {
    options: &'a Options,
    pub(super) runtime: &'a Handle,
    client: Client,
    /// One client for each database but 0.
    databases: Mutex<BTreeMap<usize, Client>>,
    /// The target's clock when the restore began.
    now: Timestamp,
    payload_max: usize,
}

/// Numbers from the primaries' `INFO`.
#[derive(Default)]
pub(super) struct Counters {
    pub(super) keys: u64,
    evicted: BTreeMap<String, u64>,
}

impl Counters {
    pub(super) fn evicted_since(&self, before: &Self) -> u64 {
        self.evicted.iter().filter_map(|(node, now)| now.checked_sub(*before.evicted.get(node)?)).sum()
    }
}

impl<'a> Target<'a> {
    pub(super) fn connect(options: &'a Options, runtime: &'a Handle) -> Result<Self, Error> {
        let client = options.connect(runtime)?;
        let unassigned = SlotSet::matching(|slot| client.owner(slot).is_none());
        if !unassigned.is_empty() {
            return Err(Error::Unassigned(unassigned.abbreviated()));
        }
        let ask = |command: &[&str]| runtime.block_on(client.command_at(options.address(), command));
        if !client.is_cluster() && first_text(&ask(&["ROLE"])?) == Some("slave") {
            return Err(Error::TargetIsReplica(options.address().to_owned()));
        }
        // Only a key that has expired on every clock is skipped here. Its owner decides about the others.
        let time = |node: &String| {
            first_text(&runtime.block_on(client.command_at(node, &["TIME"])).ok()?)?.parse().ok()
        };
        let seconds: u64 = client.nodes().iter().map(time).min().flatten().unwrap_or(0);
        // CONFIG may be forbidden. Then a value that is too large fails when it is sent.
        let setting = |node: &str, name| {
            let Ok(Frame::Map(settings)) =
                runtime.block_on(client.command_at(node, &["CONFIG", "GET", name]))
            else {
                return None;
            };
            settings.first()?.1.as_text().map(str::to_owned)
        };
        let limit = |node: &str, name| {
            let text = setting(node, name)?;
            let bytes: usize = match text.strip_suffix('%') {
                Some(percent) => (setting(node, "maxmemory")?.parse::<usize>().ok()? / 100)
                    .checked_mul(percent.parse().ok()?)?,
                None => text.parse().ok()?,
            };
            (bytes > 0).then_some(bytes)
        };
        let limits = |node: String| {
            ["proto-max-bulk-len", "client-query-buffer-limit", "maxmemory-clients"]
                .map(|name| limit(&node, name))
        };
        let payload_max = client.nodes().into_iter().flat_map(limits).flatten().min().unwrap_or(usize::MAX);
        let now = Timestamp(seconds.saturating_mul(1000));
        Ok(Self { options, runtime, client, databases: Mutex::default(), now, payload_max })
    }

    pub(super) fn client(&self, db: usize) -> Result<Client, Error> {
        let mut databases = self.databases.lock();
        if let Some(client) = if db == 0 { Some(&self.client) } else { databases.get(&db) } {
            return Ok(client.clone());
        }
        let connected = self.runtime.block_on(self.options.client()?.database(db).connect());
        let client = connected.map_err(|source| Error::Database { db, source })?;
        databases.insert(db, client.clone());
        Ok(client)
    }

    pub(super) fn has_expired(&self, key: &RdbKey<'_>) -> bool {
        key.expiry.is_some_and(|expiry| expiry <= self.now)
    }

    /// Checks that the key's database exists and that its value fits into a request.
    pub(super) fn check_fits(&self, key: &RdbKey<'_>) -> Result<(), Error> {
        let size = key.payload_len().max(key.key.len());
        if size > self.payload_max {
            return Err(Error::ValueTooLarge { key: printable(key.key), size });
        }
        if key.db == 0 { Ok(()) } else { self.client(key.db).map(drop) }
    }

    pub(super) fn flush(&self) -> Result<(), Error> {
        let owners = || Vec::from_iter(Slot::all().map(|slot| self.client.owner(slot)));
        let began = Instant::now();
        // A slot that moves to a node that was flushed already keeps its keys.
        while began.elapsed() < self.options.timeout() {
            let before = owners();
            self.on_primaries(&["FLUSHALL", "SYNC"])?;
            self.runtime.block_on(self.client.refresh())?;
            if owners() == before {
                return Ok(());
            }
        }
        Err(Error::SlotsChanging("the target".to_owned()))
    }

    /// Loads libraries in place of those of the same names; with `flush`, in place of all.
    pub(super) fn restore_libraries(&self, libraries: &Libraries, flush: bool) -> Result<(), Error> {
        let (payload, policy) = (libraries.dump(), if flush { "FLUSH" } else { "REPLACE" });
        let command = [b"FUNCTION", &b"RESTORE"[..], &payload, policy.as_bytes()];
        // A Redis cluster needs it on every primary.
        for node in self.client.nodes() {
            self.runtime.block_on(self.client.command_at(&node, &command)).map_err(Error::Libraries)?;
        }
        Ok(())
    }

    pub(super) fn on_one_primary(&self, db: usize, command: &[&[u8]]) -> Result<Frame, Error> {
        let client = self.client(db)?;
        let primary = client.owner(Slot::of_key(b"")).unwrap_or_else(|| self.options.address().to_owned());
        Ok(self.runtime.block_on(client.command_at(&primary, command))?)
    }

    /// Creates search indexes and aliases in place of those of the same names.
    pub(super) fn restore_indexes(&self, indexes: &Definitions) -> Result<(), Error> {
        let run = |db, command: &[&[u8]]| self.on_one_primary(db, command);
        for (db, schema) in indexes.iter() {
            // The name is usually free. If it stays taken, the creation fails. Dropping an alias would drop another index.
            let _ = run(db, &[b"FT.ALIASDEL", schema.name()]);
            let _ = run(db, &[b"FT.DROPINDEX", schema.name()]);
            let arguments = schema.client_arguments();
            run(db, &Vec::from_iter([&b"FT.CREATE"[..]].into_iter().chain(arguments.as_args().iter())))?;
        }
        for (db, alias, index) in indexes.aliases() {
            run(db, &[b"FT.ALIASUPDATE", alias, index])?;
        }
        Ok(())
    }

    pub(super) fn counters(&self) -> Result<Counters, Error> {
        // DBSIZE fails while a node is loading, when INFO would show it as empty.
        self.on_primaries(&["DBSIZE"])?;
        let mut counters = Counters::default();
        for (node, info) in self.on_primaries(&["INFO"])? {
            for (name, value) in
                info.as_text().unwrap_or_default().lines().filter_map(|line| line.split_once(':'))
            {
                if name == "evicted_keys" {
                    counters.evicted.insert(node.clone(), value.parse().unwrap_or(0));
                } else if let Some(value) = value.strip_prefix("keys=").filter(|_| name.starts_with("db")) {
                    counters.keys += value.split(',').next().and_then(|keys| keys.parse().ok()).unwrap_or(0);
                }
            }
        }
        Ok(counters)
    }

    /// Runs an idempotent command on every primary. Starts over if one fails, to wait out a failover.
    pub(super) fn on_primaries(&self, command: &[&str]) -> Result<Vec<(String, Frame)>, Error> {
        let attempt = async || {
            self.client.refresh().await?;
            let mut replies = Vec::new();
            for node in self.client.nodes() {
                let reply = self.client.command_at(&node, command).await?;
                replies.push((node, reply));
            }
            Ok(replies)
        };
        let began = Instant::now();
        loop {
            match self.runtime.block_on(attempt()) {
                Err(_) if began.elapsed() < self.options.timeout() => std::thread::sleep(RETRY_PAUSE),
                result => return result,
            }
        }
    }
}

fn first_text(reply: &Frame) -> Option<&str> {
    reply.as_elements()?.first()?.as_text()
}
