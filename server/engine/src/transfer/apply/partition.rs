//! Divides records by slot, so that several threads can apply them.
//!
//! A record changes one slot, so any interleaving of the partitions yields the same data. A move changes two, and merges them all.
//! The states in between are no prefix of the
//! log, and groups are not atomic in them: the caller keeps readers out until all partitions are applied.

use super::Unapplied;
use super::coming::Coming;
use crate::engine::Engine;
use crate::format::record::{Class, Record};
use crate::store::context::Context;
use crate::store::mark::{OnBusy, Respect};
use crate::store::slot::Place;

/// Copying so many bytes takes about as long as applying a short record.
const BYTES_PER_COST: usize = 1024;

const USUAL_RECORDS: usize = 256;

/// The records of some slots, in their order.
#[derive(Debug)]
pub struct Partition<'a> {
    records: Vec<&'a [u8]>,
    cost: usize,
}

/// See the module.
#[derive(Debug)]
pub struct Partitions<'a> {
    parts: Vec<Partition<'a>>,
    /// Where a record could serve a blocked reader.
    streams: Vec<Place>,
    has_slow_record: bool,
}

impl<'a> Partitions<'a> {
    /// So many empty partitions, and at least one.
    pub fn new(count: usize) -> Self {
        let parts = (0..count.max(1))
            .map(|_| Partition { records: Vec::with_capacity(USUAL_RECORDS), cost: 0 })
            .collect();
        Self { parts, streams: Vec::new(), has_slow_record: false }
    }

    /// Adds the whole records among these, and returns their length.
    pub fn add(&mut self, records: &'a [u8]) -> Result<usize, Unapplied> {
        let mut at = 0;
        while let Some((class, place, len)) =
            Record::classify(&records[at..]).map_err(|why| Unapplied::Malformed { at, why })?
        {
            let record = &records[at..at + len];
            at += len;
            match class {
                Class::GroupHeader => continue,
                Class::Slow => self.has_slow_record = true,
                Class::Move => self.merge(),
                Class::MayServeReader if self.streams.last() != Some(&place) => self.streams.push(place),
                Class::MayServeReader | Class::Plain => {}
            }
            let count = self.parts.len() as u32;
            let part = &mut self.parts[(u32::from(place.slot.number()) % count) as usize];
            part.records.push(record);
            part.cost += 1 + len / BYTES_PER_COST;
        }
        Ok(at)
    }

    fn merge(&mut self) {
        for other in self.parts.split_off(1) {
            self.parts[0].records.extend(other.records);
            self.parts[0].cost += other.cost;
        }
    }

    /// An estimate of the work, in short records.
    pub fn cost(&self) -> usize {
        self.parts.iter().map(|part| part.cost).sum()
    }

    /// The same for the largest partition.
    pub fn largest_cost(&self) -> usize {
        self.parts.iter().map(|part| part.cost).max().unwrap_or(0)
    }

    /// Whether a record's work grows with the data, so that the cost says nothing.
    pub fn has_slow_record(&self) -> bool {
        self.has_slow_record
    }

    /// Whether a blocked client may be served, who would see a state in between.
    pub fn may_serve_readers(&self, engine: &Engine) -> bool {
        let existing = self.streams.iter().filter(|place| place.db < engine.databases());
        existing.map(|place| engine.slot(*place)).any(|slot| {
            let Some(data) = slot.lock(OnBusy::Defer, Respect::Nobody) else { return true };
            data.attention().is_some_and(|attention| attention.awaited().next().is_some())
        })
    }

    /// The partitions that have records.
    pub fn iter(&self) -> impl Iterator<Item = &Partition<'a>> {
        self.parts.iter().filter(|part| !part.records.is_empty())
    }
}

impl Partition<'_> {
    /// Applies the records. The position in an error counts only those of this partition.
    pub fn apply(&self, engine: &Engine, cx: &mut Context<'_>) -> Result<(), Unapplied> {
        engine.apply_coming(cx, Coming::scattered(engine, &self.records), None).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::Rng;
    use crate::format::record::Group;
    use crate::transfer::apply::tests::commands::{self, DATABASES, Swarm};
    use crate::transfer::apply::tests::{Node, Nothing, Pair};

    /// Runs random requests, and returns their records as a primary would log them.
    fn next_batch(pair: &mut Pair, rng: &mut Rng) -> Vec<u8> {
        let mut batch = Vec::new();
        for _ in 0..rng.below(80) {
            let start = pair.log.len();
            match rng.below(10) {
                0 => pair.db = rng.below(DATABASES),
                1 => pair.now += rng.below(150) as u64,
                2 | 3 => pair.run_together(rng),
                _ => pair.run(commands::write(rng, pair.swarm, pair.now)),
            }
            let mut records = pair.log.from(start);
            match rng.below(4) {
                0 => Group::wrap(&mut records, Some(b"receipt")),
                _ => Group::wrap(&mut records, None),
            }
            batch.extend(records);
        }
        batch
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn any_schedule_of_the_workers_yields_the_primarys_data(seed: u64, workers in 1..6_usize) {
            let mut rng = Rng::new(seed);
            let mut pair = Pair::new(Swarm::new(seed));
            let mut replica = Node::new(3);
            replica.engine.set_passive(true);
            for _ in 0..4 {
                let batch = next_batch(&mut pair, &mut rng);
                let mut partitions = Partitions::new(workers);
                prop_assert_eq!(partitions.add(&batch), Ok(batch.len()));
                while partitions.iter().next().is_some() {
                    let rest = &mut partitions.parts[rng.below(workers)].records;
                    let step = Partition { records: rest.drain(..rng.below(rest.len() + 1)).collect(), cost: 0 };
                    let applied = replica.with(&Nothing, pair.now, |engine, cx| step.apply(engine, cx));
                    prop_assert_eq!(applied, Ok(()), "{:#?}", pair.history);
                }
                prop_assert_eq!(replica.digests(), pair.primary.digests(), "{:#?}", pair.history);
            }
        }

        #[test]
        fn damaged_records_cause_no_panic(seed: u64, damage: (prop::sample::Index, u8)) {
            let mut batch = next_batch(&mut Pair::new(Swarm::new(seed)), &mut Rng::new(seed));
            batch.push(0);
            *damage.0.get_mut(&mut batch) = damage.1;
            let mut partitions = Partitions::new(3);
            let mut replica = Node::new(3);
            prop_assert!(partitions.add(&batch).unwrap_or(0) <= batch.len());
            prop_assert!(!partitions.may_serve_readers(&replica.engine));
            for part in partitions.iter() {
                let _ = replica.with(&Nothing, 0, |engine, cx| part.apply(engine, cx));
            }
        }
    }
}
