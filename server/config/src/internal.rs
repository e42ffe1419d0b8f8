//! What only Nuthatch's own crates use. Any release may change it.

use nuthatch_engine::internal::Eviction;

use crate::databases::MemoryRules;
pub use crate::memory::{CgroupUsage, MemoryLimit, ProcessMemory};

#[doc(hidden)]
impl MemoryRules {
    /// The eviction policy of a database, or with `None` that of `maxmemory-policy`.
    #[inline]
    pub fn policy(&self, db: Option<usize>) -> Option<Eviction> {
        db.and_then(|db| self.databases.get(db)).unwrap_or(&self.default).current_eviction
    }

    /// The options that concern the whole process.
    pub fn process(&self) -> ProcessMemory {
        self.process
    }

    /// The eviction policies in use.
    pub fn policies(&self) -> impl Iterator<Item = Eviction> {
        self.in_use().filter_map(|rules| rules.current_eviction)
    }
}
