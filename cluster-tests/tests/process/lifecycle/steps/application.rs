//! One instance of the Rust client that lives through a whole run, with subscriptions, a consumer and a near cache.
//!
//! It reaches a cluster through its first node only, and standalone servers through a proxy that follows the primary.

use std::process::Command;
use std::time::Duration;

use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use nuthatch_client::cmd::StreamEntry;
use nuthatch_client::{BlockingClient, Client, Consumer, Credentials, Error, Event, NearCache, Subscription};
use nuthatch_harness::{Kind, Relay, Server, TIMEOUT, eventually};
use tokio::sync::watch;
use tokio::time::timeout;

use super::{Layout, Run};

/// In the slot of one of the model's tags, so that it migrates.
fn name(what: &str) -> String {
    format!("{{{}}}application:{what}", super::TAGS[0])
}

pub(in crate::lifecycle) struct Application {
    cache: BlockingClient,
    password: watch::Sender<&'static str>,
    plain: Subscription,
    sharded: Subscription,
    jobs: BoxStream<'static, Result<StreamEntry, Error>>,
    /// Numbers all that is written.
    serial: u64,
    relay: Relay,
}

/// A standalone server forgets its users when it restarts.
fn ensure_user(run: &Run<'_>, password: &str) {
    for server in run.deployment.servers() {
        eventually("the node has the user", || {
            server.command(&format!("AUTH application {password}")) == "OK"
                || server.command(&format!("ACL SETUSER application on resetpass >{password} ~* &* +@all"))
                    == "OK"
        });
    }
}

/// The number in the next message that has arrived, or none for a gap.
fn arrived(subscription: &mut Subscription) -> Option<Option<u64>> {
    Some(match subscription.recv().now_or_never()?.expect("it goes on").expect("no node refuses it") {
        Event::Message(message) => Some(String::from_utf8_lossy(&message.payload).parse().expect("a number")),
        Event::Gap(_) => None,
    })
}

impl Application {
    pub(in crate::lifecycle) fn start(run: &Run<'_>, prefers_sentinel: bool) -> Self {
        let first = &run.deployment.primary(0).server;
        let relay = Relay::start(first.address());
        let builder = match run.deployment.layout {
            Layout::Single | Layout::Replicated => Client::builder([relay.address().to_string()]),
            Layout::SingleShard if prefers_sentinel => {
                Client::builder([first.sentinel_address().to_string()]).sentinel("mymaster")
            }
            Layout::Cluster | Layout::SingleShard => Client::builder([first.address().to_string()]),
        };
        let (password, present) = watch::channel("first");
        ensure_user(run, "first");
        let client = builder
            .credentials(move || std::future::ready(Ok(Credentials::new("application", *present.borrow()))))
            .near_cache(NearCache::new(1 << 20))
            .deadline(TIMEOUT / 4)
            .connect_timeout(TIMEOUT / 4);
        let client = client.connect_lazy().expect("the options are valid").cached();
        let cache = BlockingClient::new(&client).expect("a runtime starts");
        let plain = cache.block_on(client.subscribe([name("news")])).expect("it subscribes");
        let sharded = cache.block_on(client.ssubscribe([name("news")])).expect("it subscribes");
        let jobs = client.consume(Consumer::new(name("jobs"), "workers", "only"));
        Self { cache, password, plain, sharded, jobs, serial: 0, relay }
    }

    pub(in crate::lifecycle) fn check(&mut self, run: &Run<'_>) {
        self.relay.point_at(run.deployment.primary(0).server.address());
        ensure_user(run, &self.password.borrow());
        self.check_subscriptions(run);
        let (cache, serial, key) = (&self.cache, self.serial, name("cached"));
        let mut id = None;
        eventually("the client adds a job", || {
            id = cache.xadd(name("jobs"), [("n", serial)]).ok();
            id.is_some()
        });
        eventually("the consumer gets the job", || {
            let next = cache.block_on(async { timeout(Duration::from_secs(1), self.jobs.next()).await });
            let Ok(Ok(entry)) = next.map(|entry| entry.expect("it goes on")) else { return false };
            eventually("the job is acknowledged", || cache.xack(name("jobs"), "workers", [entry.id]).is_ok());
            Some(entry.id) == id
        });
        eventually("another client writes", || accepts(run, &format!("SET {key} {serial}")));
        eventually("the near cache has the new value", || {
            let hits = cache.client().statistics().cache_hits;
            cache.get_as(&key).is_ok_and(|value| value == Some(serial))
                && cache.client().statistics().cache_hits > hits
        });
    }

    /// The first message is published whether or not the client has resubscribed. It arrives, or a gap is reported.
    fn check_subscriptions(&mut self, run: &Run<'_>) {
        let (first, channel) = (self.serial + 1, name("news"));
        eventually("another client publishes", || accepts(run, &format!("SPUBLISH {channel} {first}")));
        self.serial = first;
        let (mut is_accounted_for, mut latest) = (false, [None; 2]);
        eventually("messages arrive, and every loss is reported", || {
            self.serial += 1;
            let _ = (self.cache.spublish(&channel, self.serial), self.cache.publish(&channel, self.serial));
            while let Some(number) = arrived(&mut self.sharded) {
                is_accounted_for |= number.is_none_or(|number| number == first);
                latest[0] = number;
            }
            while let Some(number) = arrived(&mut self.plain) {
                latest[1] = number;
            }
            is_accounted_for && latest.iter().all(|&number| number > Some(first))
        });
    }

    pub(in crate::lifecycle) fn outlive_the_nodes(&mut self, run: &mut Run<'_>) {
        run.note("rotate the password");
        ensure_user(run, "second");
        self.password.send_replace("second");
        let mut removed = Vec::new();
        for index in 0..run.deployment.nodes.len() {
            run.note(format!("replace {index}"));
            // Former members keep running, blank.
            removed.extend(Some(replace(run, index)).filter(|_| run.deployment.layout.is_cluster()));
            run.deployment.settle();
            self.check(run);
            let (client, nodes) = (self.cache.client(), &run.deployment);
            eventually("the client knows only members", || {
                !nodes.layout.is_cluster()
                    || client
                        .nodes()
                        .iter()
                        .all(|known| nodes.servers().any(|server| server.address().to_string() == *known))
            });
        }
        run.check();
    }
}

/// Whether the primary of the application's slot runs the command.
fn accepts(run: &Run<'_>, line: &str) -> bool {
    let mut primaries = run.deployment.servers().filter(|server| server.info("role") == "master");
    primaries.any(|server| server.connect().try_say(line).is_some_and(|reply| !reply.starts_with('-')))
}

/// Puts a server with a new address and no files in the place of a node, and returns the old one.
fn replace(run: &mut Run<'_>, index: usize) -> Server {
    let deployment = &mut run.deployment;
    let shard =
        deployment.shards.iter().position(|shard| shard.members.contains(&index)).expect("it has a shard");
    let (primary, old) = (&deployment.primary(shard).server, &deployment.nodes[index]);
    let mut flags = Vec::from_iter(
        deployment.options.iter().flat_map(|(name, value)| [format!("--{name}"), value.to_string()]),
    );
    let kind = if deployment.layout.is_cluster() {
        flags.extend(["--join".to_owned(), primary.address().to_string()]);
        Kind::Node
    } else {
        flags.extend(["--replicaof", "127.0.0.1", &primary.port.to_string()].map(str::to_owned));
        Kind::Standalone
    };
    let new = old.machine.start(kind, &deployment.binary, &Vec::from_iter(flags.iter().map(String::as_str)));
    if deployment.layout == Layout::Cluster {
        new.replicate(primary);
    }
    eventually("the new node has the data", || new.is_linked());
    if kind == Kind::Node {
        let mut remove = Command::new(&deployment.binary);
        remove.args([
            "remove",
            &old.server.address().to_string(),
            "-h",
            "127.0.0.1",
            "-p",
            &new.port.to_string(),
        ]);
        eventually("the old node is removed", || remove.output().is_ok_and(|output| output.status.success()));
    } else if old.server.port == primary.port {
        new.ok("REPLICAOF NO ONE");
        deployment.servers().for_each(|server| server.ok(&format!("REPLICAOF 127.0.0.1 {}", new.port)));
    }
    std::mem::replace(&mut deployment.nodes[index].server, new)
}
