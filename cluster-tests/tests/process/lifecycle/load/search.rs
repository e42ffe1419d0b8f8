//! A client that queries an index during a step. Each answer must have every document once.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nuthatch_engine::Rng;
use nuthatch_harness::{eventually, wait_for};

use super::client::{Client, Port};
use super::history::{Allowance, Disruption};
use crate::lifecycle::deployment::Deployment;
use crate::lifecycle::model::TAGS;
use crate::lifecycle::plan::Feature;
use crate::search::show;

const DOCUMENTS: usize = 12;
const UNKNOWN_INDEX: &str = "Unknown index name";

pub(crate) struct SearchLoad {
    index: String,
    is_stopped: Arc<AtomicBool>,
    /// Returns the different replies that it got.
    reader: Option<JoinHandle<BTreeSet<String>>>,
}

fn key(index: &str, number: usize) -> String {
    format!("{index}:{{{}}}{number}", TAGS[number % TAGS.len()])
}

fn query(index: &str) -> String {
    format!("FT.SEARCH {index} *=>[KNN|99|@v|$b] PARAMS 2 b A NOCONTENT LIMIT 0 99")
}

fn words(line: &str) -> Vec<String> {
    line.split(' ').map(|word| word.replace('|', " ")).collect()
}

fn complete(index: &str) -> String {
    format!("[{DOCUMENTS} {}]", Vec::from_iter((0..DOCUMENTS).map(|number| key(index, number))).join(" "))
}

impl SearchLoad {
    pub(crate) fn start(deployment: &Deployment, step: usize) -> Self {
        let index = format!("search{step}");
        // The queries need both the added field and the alias.
        deployment.primary(0).server.run_all(&[
            &format!("FT.CREATE {index}-1 PREFIX 1 {index}: SCHEMA t TAG"),
            &format!("FT.ALTER {index}-1 SCHEMA ADD v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2"),
            &format!("FT.ALIASADD {index} {index}-1"),
        ]);
        // After a restart or a resync, this one shares the scan of the first.
        let is_current = !deployment.has(Feature::Mixed);
        let temporary = if is_current { "TEMPORARY 600" } else { "" };
        deployment
            .primary(0)
            .server
            .ok(&format!("FT.CREATE {index}-0 PREFIX 1 {index}: {temporary} SCHEMA v TAG"));
        for number in 0..DOCUMENTS {
            let owner = &deployment.owner(TAGS[number % TAGS.len()]).server;
            let (key, value) = (key(&index, number), char::from(b'a' + number as u8));
            if is_current && number % 2 == 1 {
                // A hash with a template, as Redis 8.10 sends it.
                let payload = format!("\x1f\x01\x01\x01v\x01{value}\x0f{}", "\0".repeat(9));
                owner.connect().run_words(&["RESTORE", &key, "0", &payload]);
            } else {
                owner.run(&format!("HSET {key} v {value}"));
            }
        }
        let is_stopped = Arc::<AtomicBool>::default();
        let port = if deployment.is_cluster() && step.is_multiple_of(2) { Port::Proxy } else { Port::Data };
        let mut client = Client::new(&deployment.directory, port, TAGS[0], &mut Rng::new(step as u64));
        let (request, stop) = (words(&query(&index)), Arc::clone(&is_stopped));
        let reader = thread::spawn(move || {
            let mut replies = BTreeSet::new();
            while !stop.load(Relaxed) {
                if client.is_connected() {
                    replies.insert(show(&client.send(std::slice::from_ref(&request))[0]));
                    thread::sleep(Duration::from_millis(20));
                } else {
                    client.connect();
                }
            }
            replies
        });
        Self { index, is_stopped, reader: Some(reader) }
    }

    /// Stops the client, checks its replies and the index, and drops that.
    pub(crate) fn finish(mut self, deployment: &Deployment, allowance: &Allowance) {
        self.is_stopped.store(true, Relaxed);
        let reader = self.reader.take().expect("it was started");
        eventually("the search client gets its last reply", || reader.is_finished());
        let index = &self.index;
        for reply in reader.join().expect("the search client ends normally") {
            let is_allowed = match reply.strip_prefix('-') {
                Some(UNKNOWN_INDEX) => allowance.loses_writes,
                Some(error)
                    if error.starts_with("ERR Timeout") && allowance.disruption > Disruption::None =>
                {
                    true
                }
                Some(error) => allowance.permits(error, false),
                None => reply == complete(index) || allowance.loses_writes,
            };
            assert!(is_allowed, "{index}: {reply}");
        }

        let exists = |number: &usize| {
            deployment.owner(TAGS[number % TAGS.len()]).server.run(&format!("EXISTS {}", key(index, *number)))
                == "1"
        };
        let keys = Vec::from_iter((0..DOCUMENTS).filter(exists).map(|number| key(index, number)));
        assert!(keys.len() == DOCUMENTS || allowance.loses_writes, "{keys:?}");
        let expected = format!("[{}]", [vec![keys.len().to_string()], keys].concat().join(" "));
        let primary = &deployment.primary(0).server;
        let ask = |server: &nuthatch_harness::Server| {
            show(&server.connect().call(&words(&query(index))).expect("it answers"))
        };
        let dropped = primary.try_run(&format!("FT.DROPINDEX {index}-0"));
        assert!(dropped.is_ok() || allowance.loses_writes, "{dropped:?}");
        if allowance.loses_writes && ask(primary) == format!("-{UNKNOWN_INDEX}") {
            for number in 0..DOCUMENTS {
                deployment
                    .owner(TAGS[number % TAGS.len()])
                    .server
                    .run(&format!("DEL {}", key(index, number)));
            }
            return;
        }
        for server in deployment.servers() {
            let outcome =
                wait_for(|| Some(ask(server)).filter(|reply| *reply != expected).map_or(Ok(()), Err));
            assert_eq!(outcome, Ok(()), "{index} at port {}", server.port);
        }
        primary.ok(&format!("FT.DROPINDEX {index} DD"));
    }
}

impl Drop for SearchLoad {
    fn drop(&mut self) {
        self.is_stopped.store(true, Relaxed);
    }
}
