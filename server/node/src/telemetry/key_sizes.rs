//! The histograms of `INFO keysizes`, from a scan instead of counters that every write would pay for.
//!
//! Few keys are scanned at once. Many are scanned by a thread, and the caller gets the previous result.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nuthatch_engine::value::Kind;
use nuthatch_engine::{Cursor, Engine, ScannedKey};

use crate::sys::background::{Background, Reuse};
use crate::sys::duty_cycle::DutyCycle;

const KEYS_AT_ONCE: usize = 10_000;
const REUSE: Reuse = Reuse { age: Duration::ZERO, duty: DutyCycle::percent(1) };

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
pub(crate) struct KeySizes(Background<Fields>);

impl KeySizes {
    /// The histograms and their age, unless the first scan is still running. `keys` is how many the engine has.
    pub(crate) fn get(&self, engine: &Arc<Engine>, keys: usize) -> Option<(Fields, Duration)> {
        if keys <= KEYS_AT_ONCE {
            return Some((scan(engine), Duration::ZERO));
        }
        let engine = Arc::clone(engine);
        let last = self.0.latest(REUSE, move |_| scan(&engine))?;
        Some((last.value.to_vec(), last.began.elapsed()))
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
