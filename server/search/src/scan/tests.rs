//! Scans that yield after every batch, while documents change and slots leave.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::{Protocol, ReplyWriter};

use super::*;
use crate::selection::Rule;
use crate::{
    Answer, Change, Cursors, Document, Error, Growth, Item, KeyType, Limits, Merge, NEVER, Schema, Visit,
};

const TAGS: [&str; 7] = ["a", "A", "Bc", "bC", "a,b", " d", ""];

const QUERIES: [&str; 14] = [
    "S @n:[0_inf] SORTBY g LIMIT 3 9",
    "S @n:[(3_7] SORTBY n DESC RETURN 1 body LIMIT 0 2000",
    "S @n:[0_inf] SORTBY body NOCONTENT",
    "S @n:[0_inf]=>[KNN_20_@v_$b] PARAMS 2 b k SORTBY n LIMIT 2 5",
    "A @n:[0_inf] GROUPBY 1 @g REDUCE COUNT 0 REDUCE AVG 1 @n REDUCE MIN 1 @n REDUCE MAX 1 @g",
    "A @n:[0_inf] LOAD * APPLY @n%3 AS n FILTER @n>0 GROUPBY 2 @n @body REDUCE SUM 1 @n SORTBY 1 @body",
    "A @n:[0_inf] GROUPBY 0 REDUCE COUNT 0",
    "A @n:[0_inf] LOAD * SORTBY 4 @g DESC @n ASC MAX 7",
    "A @n:[0_inf] LOAD 1 body SORTBY 1 @n FILTER @n%2 SORTBY 1 @g LIMIT 4 5",
    "A @n:[0_inf] LOAD 1 @__key APPLY 0-@n AS n SORTBY 1 @n MAX 30 FILTER @g=='a' LIMIT 0 3",
    "A @n:[0_inf] FILTER @n>20 LIMIT 5 40 GROUPBY 1 @g REDUCE COUNT 0",
    "A @n:[0_inf] SORTBY 1 @n MAX 20 SORTBY 1 @g MAX 4",
    "A @n:[0_inf]=>[KNN_20_@v_$b] PARAMS 2 b k LOAD 1 body SORTBY 1 @n MAX 3",
    "A @n:[2_2]|@n:[9_(11] LOAD 2 @n @g",
];

struct Fields {
    pairs: Vec<(Vec<u8>, Vec<u8>)>,
    /// Whether all were loaded.
    is_loaded: Cell<bool>,
}

impl Document for Fields {
    fn expiry(&self) -> u64 {
        NEVER
    }

    fn field_expiry(&self) -> u64 {
        NEVER
    }

    fn items(&self, identifier: &[u8], visit: &mut dyn FnMut(Item<'_>)) {
        if let Some(text) = self.text(identifier) {
            visit(Item::Bytes(&text));
        }
    }

    fn text(&self, identifier: &[u8]) -> Option<Vec<u8>> {
        self.pairs.iter().find(|(name, _)| name == identifier).map(|(_, value)| value.clone())
    }

    fn fields(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.is_loaded.set(true);
        self.pairs.clone()
    }

    fn bytes(&self) -> usize {
        0
    }

    fn has_exceeded_work(&self) -> bool {
        false
    }
}

struct World {
    index: Arc<Index>,
    documents: BTreeMap<Vec<u8>, Fields>,
    open: SlotSet,
    seed: Cell<u64>,
}

impl Store for World {
    fn now(&self) -> u64 {
        1
    }

    fn is_open(&self, slot: Slot) -> bool {
        self.open.contains(slot)
    }

    fn has_capacity(&self, _: Growth) -> bool {
        true
    }

    fn read(&self, _: KeyType, key: &[u8], _: u64, visit: &mut dyn FnMut(&dyn Document)) -> Result<(), Halt> {
        if let Some(document) = self.documents.get(key).filter(|_| self.is_open(Slot::of_key(key))) {
            visit(document);
        }
        Ok(())
    }

    fn scan(
        &self,
        _: KeyType,
        _: &dyn Fn(&[u8]) -> bool,
        _: (Slot, u64),
        _: u64,
        _: Visit<'_>,
    ) -> Result<u64, Halt> {
        Ok(0)
    }
}

/// Two parts have two slots each.
fn key(number: usize) -> Vec<u8> {
    format!("{{{}}}{number}", ["a", "e", "b", "f"][number % 4]).into_bytes()
}

fn timer(slice: Duration) -> Timer<'static> {
    Timer::new(&|| Duration::ZERO, slice, Duration::MAX)
}

fn show(answer: Answer) -> String {
    let mut out = Vec::new();
    answer
        .write(&Cursors::default(), || unreachable!(), &mut ReplyWriter::new(&mut out, Protocol::Resp2))
        .unwrap();
    Vec::from_iter(String::from_utf8(out).unwrap().lines().filter(|line| !line.starts_with(['*', '$'])))
        .join(" ")
}

impl World {
    fn new(seed: u64, count: usize) -> Self {
        let words = "i SCHEMA body TEXT g TAG n NUMERIC v VECTOR FLAT 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2";
        let schema = Schema::parse(OwnedArgs::from_iter(words.split(' ')).as_args()).unwrap();
        let index = Arc::new(Index::new(schema.into(), seed, Growth::Following, Arc::default()));
        let mut world = Self { index, documents: BTreeMap::new(), open: SlotSet::all(), seed: seed.into() };
        for number in 0..count {
            world.write(key(number), Some(world.below(50) as i64));
        }
        world
    }

    fn below(&self, end: usize) -> usize {
        self.seed.update(|seed| seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
        (self.seed.get() >> 33) as usize % end
    }

    fn write(&mut self, key: Vec<u8>, number: Option<i64>) {
        self.documents.remove(&key);
        if let Some(number) = number {
            let mut pairs = vec![
                ("n".into(), number.to_string().into()),
                ("body".into(), format!("w{}", self.below(5)).into()),
                ("v".into(), vec![b'A' + self.below(60) as u8]),
            ];
            pairs.extend(TAGS.get(self.below(TAGS.len() + 1)).map(|&tag| ("g".into(), tag.into())));
            self.documents.insert(key.clone(), Fields { pairs, is_loaded: false.into() });
        }
        self.renumber(&key);
    }

    fn renumber(&mut self, key: &[u8]) {
        let open = std::mem::replace(&mut self.open, SlotSet::all());
        self.index.mark(Slot::of_key(key), key, Change::Value);
        self.index.refresh(crate::Extent::All, self, &mut || Ok(())).unwrap();
        self.open = open;
    }

    fn request(&self, line: &str) -> Arc<Request> {
        let words = line
            .split(' ')
            .map(|word| if word.contains('[') { word.replace('_', " ") } else { word.to_owned() });
        let args = OwnedArgs::from_iter(words.skip(1).chain(["DIALECT".into(), "2".into()]));
        let parse = if line.starts_with('S') { Request::search } else { Request::aggregate };
        let limits = Limits { timeout: Duration::MAX, bytes: usize::MAX };
        parse(Arc::clone(self.index.schema()), args.as_args(), limits).expect(line).into()
    }

    /// Every match with all its fields, as release 0.1.4 sends them for an aggregation.
    fn all_rows(&self, request: &Arc<Request>) -> Hits {
        let mut scan = Scan::new(Arc::clone(&self.index), Arc::clone(request));
        scan.tags.fill(None);
        if request.rank.is_none() {
            scan.selection =
                Selection { rule: Rule::Key, keep: usize::MAX, omits_fields: false, ..scan.selection };
        }
        scan.step(self, &timer(Duration::MAX)).unwrap()
    }

    /// Runs work in the smallest steps, and often refuses it memory.
    fn finish<R>(
        &mut self,
        disturb: fn(&mut Self),
        mut step: impl FnMut(&Self, &Timer<'_>) -> Result<R, Halt>,
    ) -> R {
        loop {
            match step(self, &timer(Duration::ZERO).reserving(&|_| self.below(30) > 0)) {
                Ok(result) => return result,
                Err(halt) => assert!(matches!(halt, Halt::Yield | Halt::Failed(Error::NoMemory)), "{halt:?}"),
            }
            disturb(self);
        }
    }

    fn run_round(
        &mut self,
        request: &Arc<Request>,
        merge: &mut Merge,
        disturb: fn(&mut Self),
    ) -> Option<String> {
        let round = Round::decode(&merge.round().encode()).unwrap();
        let mut missing = round.slots();
        let mut shares = Vec::new();
        while !missing.is_empty() {
            let mut scan = Scan::of_round(
                Arc::clone(&self.index),
                Arc::clone(request),
                round.clone(),
                Some(missing.clone()),
            );
            shares.push(self.finish(disturb, |world, timer| scan.step(world, timer)).encode());
            assert!(missing.subtract(scan.slots().unwrap()));
            self.open = SlotSet::all();
        }
        merge.receive_shares(shares);
        self.finish(|_| {}, |_, timer| merge.advance(timer)).map(show)
    }

    fn run(&mut self, request: &Arc<Request>, disturb: fn(&mut Self)) -> String {
        let mut merge = Merge::in_rounds(Arc::clone(request));
        (0..2).find_map(|_| self.run_round(request, &mut merge, disturb)).unwrap()
    }
}

#[test]
fn writes_migrations_and_waits_for_memory_change_no_result() {
    for seed in 0..4 {
        let mut world = World::new(seed, 200);
        for line in QUERIES {
            let request = world.request(line);
            let at_once = |mut merge: Merge| show(merge.step(&timer(Duration::MAX)).unwrap());
            let expected = at_once(Merge::new(Arc::clone(&request), world.all_rows(&request)));
            let from_old_shard =
                Merge::of_shards(Arc::clone(&request), vec![world.all_rows(&request).encode()]);
            assert_eq!(at_once(from_old_shard), expected, "{line}");
            let disturbed = world.run(&request, |world| {
                world.renumber(&key(world.below(200)));
                world.write(key(200 + world.below(50)), (world.below(2) == 0).then_some(-1));
                if world.below(40) == 0 {
                    let slot = Slot::of_key(&key(world.below(4)));
                    world.open.remove(slot);
                }
            });
            assert_eq!(disturbed, expected, "seed {seed}: {line}");
        }
    }
}

#[test]
fn a_slot_that_leaves_is_repeated_only_if_it_was_not_read() {
    let mut world = World::new(0, 200);
    let [late, late_neighbour, early, _] = [0, 1, 2, 3].map(|number| Slot::of_key(&key(number)));
    let mut scan = Scan::of_round(
        Arc::clone(&world.index),
        world.request("S * LIMIT 0 0"),
        Round::Rank,
        Some(SlotSet::all()),
    );
    while scan.part < late_neighbour.index() / SLOTS_PER_PART || scan.found.staged.total == 0 {
        assert!(scan.step(&world, &timer(Duration::ZERO)).is_err());
    }
    world.open.remove(early);
    world.open.remove(late);
    assert_eq!(scan.step(&world, &timer(Duration::MAX)).unwrap().total, 150);
    assert!(Slot::all().filter(|&slot| !scan.slots().unwrap().contains(slot)).eq([late]));
}

#[test]
fn only_returned_hits_are_loaded() {
    let mut world = World::new(0, 200);
    for line in ["S * SORTBY body LIMIT 50 3", "A * LOAD * SORTBY 2 @g @n LIMIT 50 3"] {
        world.run(&world.request(line), |_| {});
        assert_eq!(world.documents.values().filter(|fields| fields.is_loaded.take()).count(), 3);
    }
}

#[test]
fn a_deep_page_reserves_its_ranking_once_and_a_shard_also_its_encoding() {
    let world = World::new(0, 2000);
    for slots in [None, Some(SlotSet::all())] {
        let is_shard = slots.is_some();
        let request = world.request("S * SORTBY n LIMIT 1500 10");
        let peak = Cell::new(0);
        let reserve = |bytes| {
            peak.set(peak.get().max(bytes));
            true
        };
        let mut scan = Scan::of_round(Arc::clone(&world.index), request, Round::Rank, slots);
        let hits = scan.step(&world, &timer(Duration::MAX).reserving(&reserve)).unwrap();
        let needed = hits.bytes + if is_shard { hits.encode().len() } else { 0 };
        assert!((needed..needed * 3 / 2).contains(&peak.get()), "{} for {needed}", peak.get());
    }
}

#[test]
fn a_hit_that_changes_before_its_fetch_is_replaced() {
    for line in ["S @n:[-inf_99] SORTBY n LIMIT 0 1", "A @n:[-inf_99] LOAD * SORTBY 1 @n MAX 1"] {
        for number in [None, Some(99), Some(100)] {
            let mut world = World::new(0, 9);
            let request = world.request(line);
            let mut merge = Merge::in_rounds(Arc::clone(&request));
            world.write(key(0), Some(-1));
            assert_eq!(world.run_round(&request, &mut merge, |_| {}), None);
            world.write(key(0), number);
            let answer = (0..3).find_map(|_| world.run_round(&request, &mut merge, |_| {}));
            assert_eq!(answer, Some(world.run(&request, |_| {})));
        }
    }
}

#[test]
fn a_deep_page_whose_hits_keep_changing_loads_no_other_document() {
    for line in ["S * SORTBY n LIMIT 100 3", "A * LOAD * SORTBY 1 @n LIMIT 100 3"] {
        let mut world = World::new(0, 200);
        let request = world.request(line);
        let mut merge = Merge::in_rounds(Arc::clone(&request));
        let answer = (0..6).find_map(|_| {
            if let Round::Fetch(keys) = merge.round() {
                world.write(keys[0].clone(), None);
                world.write(keys[1].clone(), Some(99));
            }
            world.run_round(&request, &mut merge, |_| {})
        });
        assert_eq!(answer.unwrap().matches("body").count(), 2, "{line}");
        assert!(world.documents.values().filter(|fields| fields.is_loaded.get()).count() <= 6);
    }
}

#[test]
fn a_numeric_lookup_visits_only_its_rows() {
    let mut world = World::new(0, 0);
    let part = Slot::of_key(&key(0)).index() / SLOTS_PER_PART;
    for write in 0..6000 {
        // The part grows, and then shrinks.
        let number = (write < 3000 || world.below(8) == 0).then(|| world.below(400) as i64 - 200);
        world.write(key(4 * world.below(1500)), number);
        if write % 100 == 99 {
            let low = world.below(400) as i64 - 200;
            let request = world.request(&format!("S @n:[({low}_{}]", low + 20));
            let (state, _) = world.index.read(part).unwrap();
            let number = |key: &[u8]| {
                str::from_utf8(&world.documents[key].pairs[0].1).unwrap().parse::<i64>().unwrap()
            };
            let expected = (0..)
                .zip(&state.part.rows)
                .filter(|(_, row)| (low + 1..=low + 20).contains(&number(&row.key)));
            let rows = Matcher::new(&request.query, &state.part, &timer(Duration::MAX)).candidates();
            assert!(rows.iter().eq(expected.map(|(row, _)| row)), "after {write} writes");
        }
    }
}

#[test]
fn the_rounds_and_groups_of_cluster_version_7_keep_their_bytes() {
    assert_eq!(Round::Fetch([b"k".to_vec()].into()).encode(), b"\x01f\x01\0\0\0\0\0\0\0k");
    let count = |count: u64| count.to_le_bytes().to_vec();
    let number = |number: f64| [&[1], &number.to_le_bytes()[..]].concat();
    // The total, no key, three values (the group's key, a sum and its count), and no fields.
    let share = [count(2), count(0), count(3), number(5.0), number(10.0), number(2.0), count(0)].concat();
    let mut merge = Merge::in_rounds(World::new(0, 0).request("A * GROUPBY 1 @n REDUCE AVG 1 @n AS mean"));
    merge.receive_shares(vec![share.clone(), share]);
    assert_eq!(show(merge.step(&timer(Duration::MAX)).unwrap()), ":1 n 5 mean 5");
}
