//! One instance of the Rust client that lives through a whole run, with subscriptions, a consumer and a near cache.
//!
//! It reaches a cluster through its first node only, and standalone servers through a proxy that follows the primary.

use std::collections::HashMap;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use nuthatch_client::cmd::StreamEntry;
use nuthatch_client::{
    BlockingClient, Client, Consumer, Credentials, Error, Event, LoadOptions, NearCache, Script,
    Subscription, cmd,
};
use nuthatch_harness::{Relay, TIMEOUT, eventually};
use tokio::sync::watch;
use tokio::time::timeout;

use super::deployment::Deployment;
use super::model::TAGS;
use super::plan::Feature;

/// In the slot of one of the model's tags, so that it migrates.
fn name(what: &str) -> String {
    format!("{{{}}}application:{what}", TAGS[0])
}

pub(super) struct Application {
    cache: BlockingClient,
    password: watch::Sender<&'static str>,
    plain: Subscription,
    sharded: Subscription,
    jobs: BoxStream<'static, Result<StreamEntry, Error>>,
    /// Numbers all that is written.
    serial: u64,
    relay: Relay,
}

fn set_user(deployment: &Deployment, password: &str) {
    for server in deployment.servers() {
        server.ok(&format!("ACL SETUSER application on resetpass >{password} ~* &* +@all"));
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
    pub(super) fn start(deployment: &Deployment, prefers_sentinel: bool) -> Self {
        let first = &deployment.primary(0).server;
        let relay = Relay::start(first.address());
        let builder = if deployment.has(Feature::Single) && prefers_sentinel {
            Client::builder([first.sentinel_address().to_string()]).sentinel("mymaster")
        } else {
            Client::builder([
                if deployment.is_cluster() { first.address() } else { relay.address() }.to_string()
            ])
        };
        let (password, present) = watch::channel("first");
        set_user(deployment, "first");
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

    pub(super) fn check(&mut self, deployment: &Deployment) {
        self.relay.point_at(deployment.primary(0).server.address());
        if !deployment.is_cluster() {
            // A standalone server forgets its users when it restarts.
            set_user(deployment, &self.password.borrow());
        }
        self.check_order();
        self.check_subscriptions(deployment);
        let (cache, serial, key) = (&self.cache, self.serial, name("cached"));
        let id = cache.xadd(name("jobs"), [("n", serial)]).expect("the client adds a job");
        eventually("the consumer gets the job", || {
            let next = cache.block_on(async { timeout(Duration::from_secs(1), self.jobs.next()).await });
            let Ok(Ok(entry)) = next.map(|entry| entry.expect("it goes on")) else { return false };
            cache.xack(name("jobs"), "workers", [entry.id]).expect("the job is acknowledged");
            entry.id == id
        });
        deployment.owner(TAGS[0]).server.ok(&format!("SET {key} {serial}"));
        eventually("the near cache has the new value", || {
            let hits = cache.client().statistics().cache_hits;
            cache.get_as(&key).is_ok_and(|value| value == Some(serial))
                && cache.client().statistics().cache_hits > hits
        });
        self.check_cache_aside();
    }

    /// These are the first calls since the deployment has changed, so they meet its redirections and closed connections.
    fn check_order(&self) {
        let (client, key) = (self.cache.client(), name("order"));
        let script = Script::new(format!("return redis.call('INCR', KEYS[1]) -- {}", self.serial));
        let increment = async |way: usize| match way % 4 {
            0 => client.run(script.call([&key], cmd::NONE)).await,
            1 => client.transaction([&key], |_| std::future::ready(Ok(cmd::incr(&key)))).await,
            2 => client.batch(cmd::incr(&key)).await,
            _ => client.incr(&key).await,
        };
        eventually("joined calls succeed", || {
            let calls =
                async { tokio::join!(biased; join_all((0..12).map(increment)), client.get_as::<i64>(&key)) };
            let (results, read) = self.cache.block_on(calls);
            let sums = Vec::from_iter(results.iter().flatten().copied());
            assert!(sums.is_sorted(), "{results:?}");
            sums.len() == results.len()
                && read.is_ok_and(|read| {
                    assert_eq!(read, sums.last().copied());
                    true
                })
        });
    }

    /// The source has the present serial number in one row, and lacks the other.
    fn check_cache_aside(&self) {
        let rows = [name("row:present"), name("row:absent")];
        let options = LoadOptions::new(10 * TIMEOUT).not_found_for(10 * TIMEOUT);
        eventually("the row is invalidated", || self.cache.invalidate(&rows[0]).is_ok());
        let query = |_| Ok::<_, Infallible>([(0, self.serial)]);
        let found = self.cache.get_or_load_many([0, 1], |&id| &rows[id], options, query);
        assert_eq!(found.expect("the cache is up"), HashMap::from([(0, self.serial)]));
    }

    /// The first message is published whether or not the client has resubscribed. It arrives, or a gap is reported.
    fn check_subscriptions(&mut self, deployment: &Deployment) {
        let (first, channel) = (self.serial + 1, name("news"));
        deployment.owner(TAGS[0]).server.run(&format!("SPUBLISH {channel} {first}"));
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

    pub(super) fn rotate_password(&self, deployment: &Deployment) {
        let next = if *self.password.borrow() == "first" { "second" } else { "first" };
        set_user(deployment, next);
        self.password.send_replace(next);
    }

    pub(super) fn check_members(&self, deployment: &Deployment) {
        let is_member =
            |known: &String| deployment.servers().any(|server| server.address().to_string() == *known);
        eventually("the client knows only members", || {
            !deployment.is_cluster() || self.cache.client().nodes().iter().all(is_member)
        });
    }
}
