//! Measures keys in small steps, to find big keys and heavy slots without holding a lock for long.
//!
//! Sizes are those of MEMORY USAGE. Looking at a key here neither counts as a use nor expires it.

use nuthatch_proto::slot::Slot;

use crate::engine::Engine;

impl Engine {
    /// Whether a database has ever been used.
    pub fn has_database(&self, db: usize) -> bool {
        self.databases.existing(db).is_some()
    }

    /// Visits about `count` keys of a slot from a cursor on, each with the name that TYPE gives it and its bytes. Returns the
    /// next cursor, or 0 at the end. A slot whose gate is shut counts as empty.
    pub fn scan_sizes(
        &self,
        db: usize,
        slot: Slot,
        mut cursor: u64,
        count: usize,
        mut visit: impl FnMut(&[u8], &'static str, usize),
    ) -> u64 {
        let Some(data) = self.open_slot(db, slot).filter(|data| data.len() > 0) else { return 0 };
        let mut visited = 0;
        loop {
            cursor = data.scan(cursor, |entry| {
                visited += 1;
                visit(entry.key(), entry.type_name(), entry.memory_bytes());
            });
            if cursor == 0 || visited >= count {
                return cursor;
            }
        }
    }
}
