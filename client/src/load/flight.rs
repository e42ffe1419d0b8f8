//! Lets the tasks of one client share a piece of work: one leads, and the others wait for its result.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Mutex;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::lock;

/// A key, and the token of its lease if it has one.
type Id = (Bytes, Option<Bytes>);

/// A loaded value, and the time up to which it is known to be current.
type Loaded = Option<(Instant, Bytes)>;

#[derive(Default)]
pub(crate) struct Flights(Mutex<HashMap<Id, watch::Sender<Loaded>>>);

impl Flights {
    /// Leads the flight, unless it is under way.
    pub(super) fn lead(&self, key: &Bytes, token: Option<&Bytes>) -> Result<Leader<'_>, Follower> {
        let id = (key.clone(), token.cloned());
        match lock(&self.0).entry(id.clone()) {
            Entry::Occupied(flight) => Err(Follower(flight.get().subscribe())),
            Entry::Vacant(place) => {
                place.insert(watch::Sender::new(None));
                Ok(Leader { flights: self, id })
            }
        }
    }

    /// Gives a flight's followers their value, whoever leads it.
    pub(super) fn finish(&self, key: &Bytes, token: Option<&Bytes>, loaded: (Instant, Bytes)) {
        if let Some(result) = lock(&self.0).remove(&(key.clone(), token.cloned())) {
            result.send_replace(Some(loaded));
        }
    }
}

/// Dropping it ends the flight.
pub(super) struct Leader<'a> {
    flights: &'a Flights,
    id: Id,
}

impl Drop for Leader<'_> {
    fn drop(&mut self) {
        lock(&self.flights.0).remove(&self.id);
    }
}

pub(super) struct Follower(watch::Receiver<Loaded>);

impl Follower {
    /// The leader's value, unless it may have been outdated at `since`.
    pub(super) async fn value(mut self, since: Instant) -> Option<Bytes> {
        while self.0.changed().await.is_ok() {}
        self.0.borrow().clone().filter(|(current_until, _)| *current_until >= since).map(|(_, value)| value)
    }
}
