//! The histograms of `INFO keysizes`, from a scan instead of counters that every write would pay for.
//!
//! Few keys are scanned at once. Many are scanned by a thread, and the caller gets the previous result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use nuthatch_engine::value::Kind;
use nuthatch_engine::{Cursor, Engine, ScannedKey};
use parking_lot::Mutex;

use crate::sys::clock;

const KEYS_AT_ONCE: usize = 10_000;
/// The pause after a scan, as a multiple of its duration.
const PAUSE: u32 = 100;

const NAMES: [(Kind, &str); 5] = [
    (Kind::String, "strings_sizes"),
    (Kind::List, "lists_items"),
    (Kind::Set, "sets_items"),
    (Kind::SortedSet, "zsets_items"),
    (Kind::Hash, "hashes_items"),
];

/// Names and values of INFO fields.
type Fields = Vec<(String, String)>;

#[derive(Debug, Default)]
pub(crate) struct KeySizes(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    /// With the start of its scan.
    last: Option<(Fields, Instant)>,
    /// At which age the result may be replaced.
    lifetime: Duration,
    is_scanning: bool,
}

impl KeySizes {
    /// The histograms and their age, unless the first scan is still running. `keys` is how many the engine has.
    pub(crate) fn get(&self, engine: &Arc<Engine>, keys: usize) -> Option<(Fields, Duration)> {
        if keys <= KEYS_AT_ONCE {
            return Some((scan(engine), Duration::ZERO));
        }
        let mut state = self.0.lock();
        let last = state.last.clone().map(|(fields, began)| (fields, began.elapsed()));
        if !state.is_scanning && last.as_ref().is_none_or(|(_, age)| *age >= state.lifetime) {
            let (shared, engine, began) = (Arc::clone(&self.0), Arc::clone(engine), clock::monotonic());
            let spawned = thread::Builder::new().name("nuthatch-sizes".to_owned()).spawn(move || {
                let last = Some((scan(&engine), began));
                *shared.lock() = State { last, lifetime: began.elapsed() * PAUSE, is_scanning: false };
            });
            state.is_scanning = spawned.is_ok();
        }
        last
    }
}

fn scan(engine: &Engine) -> Fields {
    // By database and position in `NAMES`.
    let mut histograms = BTreeMap::<_, BTreeMap<_, u64>>::new();
    let mut count = |key: ScannedKey<'_>| {
        if let Some((kind, len)) = key.length()
            && let Some(index) = NAMES.iter().position(|(own, _)| *own == kind)
        {
            *histograms.entry((key.db(), index)).or_default().entry(len.checked_ilog2()).or_default() += 1;
        }
    };
    let mut cursor = Cursor::ALL;
    while cursor.step(engine, &mut count).is_some() {}
    let mut fields = Vec::new();
    for ((db, index), bins) in histograms {
        let bins: Vec<_> = bins.iter().map(|(power, count)| format!("{}={count}", label(*power))).collect();
        fields.push((format!("db{db}_distrib_{}", NAMES[index].1), bins.join(",")));
    }
    fields
}

/// The least length of a bin: `0`, `512`, `4K`.
fn label(power: Option<u32>) -> String {
    let Some(power) = power else { return "0".to_owned() };
    format!("{}{}", 1 << (power % 10), ["", "K", "M", "G", "T", "P", "E"][power as usize / 10])
}
