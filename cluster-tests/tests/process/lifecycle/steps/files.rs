//! Steps that write or read snapshots, append logs and backups.

use std::collections::BTreeMap;

use nuthatch_harness::eventually;
use tempfile::TempDir;

use super::{Log, Run, Saves};
use crate::lifecycle::memory;
use crate::lifecycle::model::{Data, Interval, Key, TAGS, Type};
use crate::lifecycle::plan::draw_persistence;

/// The refusals while a save or rewrite runs that the node has begun by itself.
const BUSY: [&str; 2] = ["already in progress", "Another child process"];

pub(crate) struct Backup {
    directory: TempDir,
    data: Data,
    library: Option<usize>,
    /// By tag, that of its primary.
    clock_errors: BTreeMap<char, i64>,
}

impl Run {
    pub(super) fn save(&mut self, nodes: Vec<usize>, command: &str) {
        nodes.iter().for_each(|&index| drop(self.server(index).run_after(&BUSY, command)));
        self.note_saved(nodes);
    }
}

pub(super) fn change_persistence(run: &mut Run) {
    let persistence = draw_persistence(run.deployment.is_cluster(), &mut run.rng);
    run.note(format!("{persistence:?}"));
    run.deployment.features.retain(|feature| !matches!(feature, Log | Saves));
    run.deployment.features.extend(persistence);
    run.deployment.configure(&run.deployment.persistence());
}

pub(super) fn save(run: &mut Run) {
    let nodes = run.one_or_all_nodes();
    let command = run.choose(&["SAVE", "BGSAVE"]);
    run.save(nodes, command);
    run.write_keys(5);
}

pub(super) fn reach_save_point(run: &mut Run) {
    run.write_keys(10);
    run.deployment.servers().for_each(|server| server.ok("CONFIG RESETSTAT"));
    let counts = Vec::from_iter(run.deployment.servers().map(|server| server.number("rdb_saves")));
    run.deployment.configure(&[("save", "1 1")]);
    for (server, before) in run.deployment.servers().zip(counts) {
        // The first save may have begun before the writes.
        eventually("the writes are saved", || {
            server.info("rdb_changes_since_last_save") == "0" || server.number("rdb_saves") >= before + 2
        });
    }
    run.deployment.configure(&run.deployment.persistence());
    run.note_saved(run.deployment.primaries());
}

pub(super) fn rewrite(run: &mut Run) {
    for index in run.one_or_all_nodes() {
        run.server(index).run_after(&BUSY, "BGREWRITEAOF");
    }
    run.write_keys(5);
}

pub(in crate::lifecycle) fn back_up(run: &mut Run) {
    let directory = TempDir::new().expect("the temporary directory is writable");
    let address = run.deployment.primary(0).server.address();
    run.deployment.tool(&format!("backup {address} {}", directory.path().display()));
    let clock_errors = TAGS.map(|tag| (tag, run.deployment.owner(tag).machine.clock_error())).into();
    run.backup = Some(Backup { directory, data: run.data(), library: run.library, clock_errors });
}

pub(super) fn restore(run: &mut Run) {
    let Backup { directory, data, library, clock_errors } =
        run.backup.as_ref().expect("a run begins with one");
    let mut data = data.clone();
    run.allowance.loses_writes = true;
    // A restore fails if the target evicts.
    run.deployment.configure(&memory::NO_LIMITS);
    let address = run.deployment.primary(0).server.address();
    // The standby may be down.
    let running = Vec::from_iter(run.all_servers().filter(|server| server.try_command(&["PING"]).is_ok()));
    let (now, ()) = Interval::of(|| {
        memory::with_higher_limit(&running, || {
            run.deployment.tool(&format!("restore {address} {} --flush", directory.path().display()))
        })
    });
    run.deployment.configure(&memory::limits(&run.deployment, 1));
    data.retain(|key, value| {
        // A backup holds times on the wall clock.
        let step = run.deployment.owner(key.tag).machine.clock_error() - clock_errors[&key.tag];
        value.expiry = value.expiry.map(|expiry| expiry.plus(-step * 1000));
        key.kind != Type::Lock && !value.expiry.is_some_and(|expiry| expiry.is_before(now))
    });
    for tag in TAGS {
        // It may or may not have expired before the backup.
        run.deployment.owner(tag).server.run(&format!("DEL {}", Key { tag, kind: Type::Lock }));
    }
    run.versions.push(data);
    run.library = *library;
    run.check_model();
    // A restore is not atomic, so a snapshot from its middle would be no version of the model.
    run.save((0..run.deployment.nodes.len()).collect(), "SAVE");
}
