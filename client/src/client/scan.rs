//! Scans as streams: of the whole keyspace across all primaries, and of one collection.
//!
//! A cursor is valid on one node only. So the keyspace is scanned in passes, one node each, and a slot counts as done only
//! if the node owned it both before and after its pass. Slots that moved or failed over meanwhile get another pass.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use nuthatch_proto::slot::{SLOT_COUNT, Slot};
use tokio::time::{Instant, sleep};

use super::Client;
use crate::args::encode;
use crate::backoff::Backoff;
use crate::cmd::{self, ScanOptions};
use crate::node::Node;
use crate::nodes::Member;
use crate::options::ReadFrom;
use crate::router::resolve;
use crate::{Args, Command, Effect, Error, ErrorKind, FromReply, ToArg};

/// A node's own line of `CLUSTER NODES`.
#[derive(Debug, PartialEq)]
struct Ownership {
    /// By slot.
    owned: Vec<bool>,
    /// The slots that it is migrating key by key, by the target's address.
    leaving: HashMap<String, Vec<usize>>,
}

impl Ownership {
    fn parse(nodes: &str) -> Option<Self> {
        let members = Member::parse_all(nodes)?;
        let own = members.iter().find(|member| member.is_myself)?;
        let mut leaving = HashMap::<_, Vec<_>>::new();
        for (slot, id) in &own.migrating {
            let target = members.iter().find(|member| member.id == *id)?;
            leaving.entry(target.address()).or_default().push(slot.index());
        }
        Some(Self { owned: Slot::all().map(|slot| own.owns(slot)).collect(), leaving })
    }
}

/// One node's scan.
struct Pass {
    node: Arc<Node>,
    /// The slots whose keys it yields.
    slots: Vec<bool>,
    cursor: u64,
    /// It collects keys that have left the slots' owner, whose own pass is over.
    follows_migration: bool,
}

struct Scan {
    client: Client,
    options: ScanOptions,
    /// By slot.
    remaining: Vec<bool>,
    /// The last one is under way.
    passes: Vec<Pass>,
}

impl Scan {
    /// The next keys, or none at the end. Fails only after a whole deadline without progress.
    async fn page(&mut self) -> Result<Option<Vec<Bytes>>, Error> {
        let (deadline, mut backoff) = (self.client.deadline(), Backoff::default());
        self.client.cluster.discover(deadline).await?;
        loop {
            let Some(first) = self.remaining.iter().position(|&remains| remains) else { return Ok(None) };
            let error = match self.step(Slot::new(first as u16)).await {
                Ok(keys) => return Ok(Some(keys)),
                Err(error) => error,
            };
            let is_transient =
                matches!(error.code(), Some("LOADING" | "MASTERDOWN" | "CLUSTERDOWN" | "TRYAGAIN"));
            let pause = backoff.next();
            if (self.client.cluster.options().is_final(error.kind()) && !is_transient)
                || Instant::now() + pause >= deadline
            {
                return Err(error);
            }
            self.passes.clear();
            self.client.cluster.suspect();
            sleep(pause).await;
        }
    }

    async fn step(&mut self, first: Option<Slot>) -> Result<Vec<Bytes>, Error> {
        let mut pass = match self.passes.pop() {
            Some(pass) if pass.follows_migration || self.client.cluster.has(&pass.node) => pass,
            Some(_) | None => self.begin(first).await?,
        };
        let (cursor, mut keys) = self.ask(&pass.node, cmd::scan(pass.cursor, &self.options)).await?;
        keys.retain(|key| pass.slots[Slot::of_key(key).index()]);
        pass.cursor = cursor;
        if cursor == 0 {
            self.finish(pass).await?;
        } else {
            self.passes.push(pass);
        }
        Ok(keys)
    }

    async fn begin(&self, first: Option<Slot>) -> Result<Pass, Error> {
        let node = self.client.cluster.target(first);
        let owned = self.ownership(&node).await?.owned;
        if first.is_some_and(|slot| !owned[slot.index()]) {
            let unserved = ErrorKind::Server("CLUSTERDOWN Hash slot not served".into());
            return Err(Error::new(unserved, Effect::Rejected).at(node.address(), first));
        }
        let slots = owned.iter().zip(&self.remaining).map(|(owned, remains)| owned & remains).collect();
        Ok(Pass { node, slots, cursor: 0, follows_migration: false })
    }

    async fn finish(&mut self, mut pass: Pass) -> Result<(), Error> {
        if !pass.follows_migration {
            let Ownership { owned, leaving } = self.ownership(&pass.node).await?;
            pass.slots.iter_mut().zip(owned).for_each(|(done, owned)| *done &= owned);
            for (address, leaving) in leaving {
                let mut slots = vec![false; pass.slots.len()];
                leaving.into_iter().for_each(|slot| slots[slot] = std::mem::take(&mut pass.slots[slot]));
                let node = self.client.cluster.node(&resolve(&address, pass.node.address()));
                self.passes.push(Pass { node, slots, cursor: 0, follows_migration: true });
            }
        }
        self.remaining.iter_mut().zip(pass.slots).for_each(|(remains, done)| *remains &= !done);
        Ok(())
    }

    async fn ownership(&self, node: &Arc<Node>) -> Result<Ownership, Error> {
        if !self.client.is_cluster() {
            return Ok(Ownership { owned: vec![true; usize::from(SLOT_COUNT)], leaving: HashMap::new() });
        }
        let nodes: String = self.ask(node, Command::new(Args::new("CLUSTER NODES"))).await?;
        Ownership::parse(&nodes).ok_or_else(|| Error::unexpected("a list of nodes"))
    }

    async fn ask<T>(&self, node: &Arc<Node>, command: Command<T>) -> Result<T, Error> {
        self.client.execute_at(command.request?, Arc::clone(node)).await.and_then(command.parse)
    }
}

fn flatten<T: Send + 'static>(
    pages: impl stream::Stream<Item = Result<Vec<T>, Error>> + Send + 'static,
) -> BoxStream<'static, Result<T, Error>> {
    pages.map_ok(|page| stream::iter(page).map(Ok)).try_flatten().boxed()
}

impl Client {
    /// The keys of all primaries. Every key that exists throughout the scan is returned, also across failovers and slot
    /// migrations; a key may be returned more than once. The stream ends after an error.
    ///
    /// ```no_run
    /// # async fn example(client: nuthatch_client::Client) -> Result<(), nuthatch_client::Error> {
    /// use futures_util::TryStreamExt;
    /// use nuthatch_client::cmd::ScanOptions;
    ///
    /// let mut keys = client.scan(ScanOptions::new().pattern("user:*"));
    /// while let Some(key) = keys.try_next().await? {
    ///     client.unlink(&[key]).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn scan(&self, options: ScanOptions) -> BoxStream<'static, Result<Bytes, Error>> {
        let remaining = vec![true; usize::from(SLOT_COUNT)];
        let scan = Scan { client: self.clone(), options, remaining, passes: Vec::new() };
        flatten(stream::try_unfold(scan, |mut scan| async {
            Ok(scan.page().await?.map(|page| (page, scan)))
        }))
    }

    /// The fields and values of a hash. A field may be returned more than once.
    pub fn hscan(
        &self,
        key: impl ToArg,
        options: ScanOptions,
    ) -> BoxStream<'static, Result<(Bytes, Bytes), Error>> {
        self.scan_collection(encode(key), move |key, cursor| cmd::hscan(key, cursor, &options))
    }

    /// The members of a set. A member may be returned more than once.
    pub fn sscan(&self, key: impl ToArg, options: ScanOptions) -> BoxStream<'static, Result<Bytes, Error>> {
        self.scan_collection(encode(key), move |key, cursor| cmd::sscan(key, cursor, &options))
    }

    /// The members and scores of a sorted set, in no order. A member may be returned more than once.
    pub fn zscan(
        &self,
        key: impl ToArg,
        options: ScanOptions,
    ) -> BoxStream<'static, Result<(Bytes, f64), Error>> {
        self.scan_collection(encode(key), move |key, cursor| cmd::zscan(key, cursor, &options))
    }

    /// Starts over whenever the key's slot has a new owner.
    fn scan_collection<T: FromReply + Send + 'static>(
        &self,
        key: Result<Bytes, Error>,
        page: impl Fn(Bytes, u64) -> Command<(u64, Vec<T>)> + Send + Sync + 'static,
    ) -> BoxStream<'static, Result<T, Error>> {
        let scan = Arc::new((self.with_read_from(ReadFrom::Primary), key, page));
        flatten(stream::try_unfold((Some(0), Weak::new()), move |(cursor, last_owner)| {
            let scan = Arc::clone(&scan);
            async move {
                let (client, key, page) = &*scan;
                let (Some(cursor), key) = (cursor, key.clone()?) else { return Ok(None) };
                let slot = Slot::of_key(&key);
                let (next, items) = client.run(page(key, cursor)).await?;
                let owner = Arc::downgrade(&client.cluster.target(Some(slot)));
                let next = if cursor != 0 && !owner.ptr_eq(&last_owner) {
                    Some(0)
                } else {
                    (next != 0).then_some(next)
                };
                Ok(Some((items, (next, owner))))
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_tells_its_slots_and_where_they_are_going() {
        let other = "b 10.0.0.2:7@17,host master - 0 0 1 connected 3-4\n";
        let own = |slots: &str| {
            Ownership::parse(&format!("{other}a :7@17 myself,master - 0 0 2 connected {slots}\n"))
        };
        let ownership = own("0-2 5 [5->-b] [3-<-b]").unwrap();
        assert_eq!(ownership.owned[..7], [true, true, true, false, false, true, false]);
        assert_eq!(ownership.leaving, HashMap::from([("10.0.0.2:7".to_owned(), vec![5])]));
        for malformed in ["0-16384", "5-1", "x", "[5->-unknown]", "[16384->-b]"] {
            assert_eq!(own(malformed), None, "{malformed}");
        }
        assert_eq!(Ownership::parse(other), None);
    }
}
