//! The settings of JSON documents and Bloom filters.

use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering::Relaxed};

use crate::base::json_dialect::JsonDialect;
use crate::value::bloom::Parameters;

/// The settings of JSON documents and Bloom filters.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ModuleTuning {
    /// `json-max-document-size`.
    pub json_max_bytes: usize,
    /// `bf-max-filter-size`.
    pub bloom_max_bytes: usize,
    /// `bf-error-rate`.
    pub bloom_error_rate: f64,
    /// `bf-initial-size`.
    pub bloom_capacity: u64,
    /// `bf-expansion-factor`; 0 for filters that do not scale.
    pub bloom_expansion: u32,
}

// A valid error rate is never NaN.
impl Eq for ModuleTuning {}

impl Default for ModuleTuning {
    fn default() -> Self {
        Self {
            json_max_bytes: 64 << 20,
            bloom_max_bytes: 256 << 20,
            bloom_error_rate: 0.01,
            bloom_capacity: 100,
            bloom_expansion: 2,
        }
    }
}

/// The settings as commands on all threads read them.
#[derive(Default)]
pub(crate) struct TunedModules {
    source_dialect: AtomicUsize,
    json_max_bytes: AtomicUsize,
    bloom_max_bytes: AtomicUsize,
    bloom_error_rate: AtomicU64,
    bloom_capacity: AtomicU64,
    bloom_expansion: AtomicU32,
}

impl TunedModules {
    pub(crate) fn set(&self, tuning: ModuleTuning) {
        self.json_max_bytes.store(tuning.json_max_bytes, Relaxed);
        self.bloom_max_bytes.store(tuning.bloom_max_bytes, Relaxed);
        self.bloom_error_rate.store(tuning.bloom_error_rate.to_bits(), Relaxed);
        self.bloom_capacity.store(tuning.bloom_capacity, Relaxed);
        self.bloom_expansion.store(tuning.bloom_expansion, Relaxed);
    }

    pub(crate) fn set_source_dialect(&self, dialect: JsonDialect) {
        self.source_dialect.store(dialect as usize, Relaxed);
    }

    pub(crate) fn source_dialect(&self) -> JsonDialect {
        JsonDialect::ALL[self.source_dialect.load(Relaxed)]
    }

    pub(crate) fn json_max_bytes(&self) -> usize {
        self.json_max_bytes.load(Relaxed)
    }

    pub(crate) fn bloom_max_bytes(&self) -> usize {
        self.bloom_max_bytes.load(Relaxed)
    }

    pub(crate) fn bloom_defaults(&self) -> Parameters {
        let expansion = self.bloom_expansion.load(Relaxed);
        Parameters {
            error_rate: f64::from_bits(self.bloom_error_rate.load(Relaxed)),
            capacity: self.bloom_capacity.load(Relaxed),
            expansion,
            scales: expansion > 0,
        }
    }
}
