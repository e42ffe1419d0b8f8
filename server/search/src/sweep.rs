//! Lists the documents that `FT.DROPINDEX DD` deletes. It reads the keys, so it works for an index that is incomplete.

use std::sync::Arc;

use nuthatch_proto::slot::Slot;

use crate::document::UNRESERVED_BYTES_MAX;
use crate::document::{self, Store};
use crate::schema::Schema;
use crate::timer::Halt;

/// A pass over the served slots.
pub struct Sweep {
    schema: Arc<Schema>,
    slot: u16,
    cursor: u64,
}

impl Sweep {
    /// Begins at the first slot.
    pub fn new(schema: Arc<Schema>) -> Self {
        Self { schema, slot: 0, cursor: 0 }
    }

    /// The schema whose keys it visits.
    pub fn schema(&self) -> &Schema {
        &self.schema
    }

    /// Passes the keys of a few documents to `delete`. Returns `false` after the last slot. Keys that cannot be indexed stay.
    pub fn step(
        &mut self,
        store: &dyn Store,
        mut delete: impl FnMut(&[u8]) -> Result<(), Halt>,
    ) -> Result<bool, Halt> {
        let Some(slot) = Slot::new(self.slot) else { return Ok(false) };
        let (mut keys, mut next) = (Vec::new(), 0);
        if store.is_open(slot) {
            let covers = |key: &[u8]| self.schema.covers(key);
            next = store.scan(
                self.schema.key_type(),
                &covers,
                (slot, self.cursor),
                store.now(),
                &mut |key, document| {
                    let mut capacity = UNRESERVED_BYTES_MAX;
                    if document::extract(&self.schema, document, &mut capacity).is_some() || capacity == 0 {
                        keys.push(key.to_vec());
                    }
                },
            )?;
        }
        for key in keys {
            delete(&key)?;
        }
        self.cursor = next;
        self.slot += u16::from(next == 0);
        Ok(true)
    }
}
