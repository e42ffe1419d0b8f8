//! A Memcached client that appends numbers to one item during a step. Another item must keep its flags and its token.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nuthatch_harness::{Connection, TIMEOUT, eventually};
use parking_lot::Mutex;

use super::client::{CLOSED, Directory};
use super::history::{Allowance, Outcome};
use crate::lifecycle::deployment::Deployment;
use crate::lifecycle::model::TAGS;

#[derive(Default)]
struct Appends {
    /// By the number that was appended.
    outcomes: Vec<Outcome>,
    /// Each with the data port of the node that the client had dialled.
    errors: BTreeSet<(u16, String)>,
    is_stopped: bool,
}

pub(crate) struct MemcachedLoad {
    tag: char,
    prefix: String,
    /// The flags and the token of the item that does not change.
    kept: String,
    appends: Arc<Mutex<Appends>>,
    writer: JoinHandle<()>,
}

fn connect_to_owner(deployment: &Deployment, tag: char) -> Connection {
    let address = ([127, 0, 0, 1], deployment.owner(tag).endpoint.memcached_port);
    Connection::connect(address.into(), TIMEOUT).expect("the Memcached port is open")
}

impl MemcachedLoad {
    /// Returns once the client works.
    pub(crate) fn start(deployment: &Deployment, step: usize) -> Self {
        let tag = TAGS[step % TAGS.len()];
        let prefix = format!("{{{tag}}}memcached:{step}:");
        let kept = connect_to_owner(deployment, tag).say(&format!("ms {prefix}kept 1 F{step} c\r\nx"));
        assert!(kept.starts_with("HD c"), "{kept}");
        let appends = Arc::<Mutex<Appends>>::default();
        let writer = thread::spawn({
            let directory = Arc::clone(&deployment.directory);
            let appends = Arc::clone(&appends);
            let key = format!("{prefix}log");
            move || append_until_stopped(&directory, step, &key, &appends)
        });
        let load = Self { tag, prefix, kept: format!("{kept} f{step}"), appends, writer };
        load.await_progress();
        load
    }

    fn await_progress(&self) {
        let before = self.appends.lock().outcomes.len();
        eventually("the Memcached client writes", || {
            self.appends.lock().outcomes[before..].contains(&Outcome::Acknowledged)
        });
    }

    /// Checks that the client works again, stops it, and compares the items with its replies.
    pub(crate) fn finish(self, deployment: &Deployment, allowance: &Allowance) {
        self.await_progress();
        self.appends.lock().is_stopped = true;
        eventually("the Memcached client gets its last reply", || self.writer.is_finished());
        let Self { prefix, kept, .. } = &self;
        let Appends { outcomes, errors, .. } = &*self.appends.lock();
        for (entry, error) in errors {
            let is_spared = allowance.only_entry.is_some_and(|only| only != *entry);
            let is_permitted = allowance.permits(error, deployment.is_cluster()) && !is_spared;
            assert!(is_permitted, "{prefix} {error} at node {entry}");
        }

        let mut client = connect_to_owner(deployment, self.tag);
        let found = client.say(&format!("mg {prefix}kept c f"));
        assert!(found == *kept || (found == "EN" && allowance.loses_writes), "{found} instead of {kept}");
        let line = client.say(&format!("mg {prefix}log v f"));
        assert!(line.ends_with(" f7"), "{prefix} {line}");
        let stored: Vec<usize> =
            client.line().split_whitespace().map(|n| n.parse().expect("a number")).collect();
        assert_eq!(stored.len(), BTreeSet::from_iter(&stored).len(), "{prefix} repeats a number: {stored:?}");
        for (number, outcome) in outcomes.iter().enumerate() {
            let is_allowed = match outcome {
                Outcome::Acknowledged => stored.contains(&number) || allowance.loses_writes,
                Outcome::Refused => !stored.contains(&number),
                Outcome::Unknown => true,
            };
            assert!(is_allowed, "{prefix} {number} was {outcome:?}, but the item has {stored:?}");
        }
        client.talk(&[(&format!("delete {prefix}kept noreply\r\ndelete {prefix}log"), "DELETED")]);
    }
}

impl Drop for MemcachedLoad {
    fn drop(&mut self) {
        self.appends.lock().is_stopped = true;
    }
}

/// After any error, it tries the next node and resends nothing.
fn append_until_stopped(directory: &Directory, mut attempt: usize, key: &str, appends: &Mutex<Appends>) {
    while !appends.lock().is_stopped {
        attempt += 1;
        thread::sleep(Duration::from_millis(20));
        let (entry, port) = directory.memcached_ports(attempt);
        let Ok(mut client) = TcpStream::connect(("127.0.0.1", port)).map(Connection::new) else { continue };
        let mut is_writable =
            client.try_say(&format!("delete {key}:missing")).is_some_and(|reply| reply == "NOT_FOUND");
        while is_writable && !appends.lock().is_stopped {
            let data = format!(" {}", appends.lock().outcomes.len());
            let reply = client.try_say(&format!("ms {key} {} MA N0 F7\r\n{data}", data.len()));
            let reply = reply.as_deref().unwrap_or(CLOSED);
            let error = (reply != "HD").then(|| reply.trim_start_matches("SERVER_ERROR "));
            is_writable = error.is_none();
            let mut appends = appends.lock();
            appends.outcomes.push(Outcome::of(error));
            appends.errors.extend(error.map(|error| (entry, error.to_owned())));
            drop(appends);
            thread::sleep(Duration::from_millis(10));
        }
    }
}
