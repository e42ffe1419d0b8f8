//! The rows that clients have yet to read with `FT.CURSOR READ`.

use std::collections::BTreeMap;
use std::time::Duration;

use nuthatch_proto::resp::ReplyWriter;
use parking_lot::Mutex;

use crate::error::{Error, Result, invalid};
use crate::pipeline::Table;

const COUNT_MAX: usize = 1024;

/// Who opens or reads a cursor, and when.
#[derive(Debug, Clone)]
pub struct Owner {
    /// The cursor's number, which is not 0.
    pub id: u64,
    /// The user's name. Only that user can read the cursor.
    pub user: String,
    /// The index's database and name.
    pub index: (usize, Vec<u8>),
    /// On a monotonic clock.
    pub now: Duration,
    /// The most memory of all cursors of the node.
    pub bytes_max: usize,
}

/// The cursors of one node.
#[derive(Debug, Default)]
pub struct Cursors(Mutex<BTreeMap<u64, (Owner, Table)>>);

impl Cursors {
    /// Writes the first rows and the cursor's number, or 0 if no row is left.
    pub(crate) fn open(&self, mut table: Table, owner: Owner, reply: &mut ReplyWriter<'_>) -> Result<()> {
        if !table.has_more() {
            reply.array(2);
            table.write(reply);
            reply.integer(0);
            return Ok(());
        }
        let mut all = self.0.lock();
        let displaced = to_displace(&all, &owner, table.bytes()).filter(|_| !all.contains_key(&owner.id));
        let Some(displaced) = displaced else {
            return invalid(format!(
                "A node keeps at most {COUNT_MAX} cursors, within search-max-result-size and a third of memory-limit. Read or delete others first"
            ));
        };
        for id in displaced {
            all.remove(&id);
        }
        reply.array(2);
        table.write(reply);
        reply.count(owner.id as usize);
        all.insert(owner.id, (owner, table));
        Ok(())
    }

    /// Removes a cursor.
    pub fn take(&self, owner: &Owner) -> Result<Table> {
        let mut all = self.0.lock();
        let is_own = |(known, table): &(Owner, Table)| {
            known.user == owner.user && known.index == owner.index && !is_idle(known, table, owner.now)
        };
        all.get(&owner.id).filter(|cursor| is_own(cursor)).ok_or(Error::UnknownCursor)?;
        all.remove(&owner.id).map(|(_, table)| table).ok_or(Error::UnknownCursor)
    }

    /// Writes the next rows. With a `count` of 0, there are as many as before.
    pub fn read(&self, owner: Owner, count: usize, reply: &mut ReplyWriter<'_>) -> Result<()> {
        let mut table = self.take(&owner)?;
        if let Some(cursor) = &mut table.cursor {
            cursor.set_count(count);
        }
        let has_more = table.has_more();
        reply.array(2);
        table.write(reply);
        reply.count(if has_more { owner.id as usize } else { 0 });
        if has_more {
            self.0.lock().insert(owner.id, (owner, table));
        }
        Ok(())
    }

    /// Deletes the cursors that were idle for too long. Returns the memory of the others.
    pub fn expire(&self, now: Duration) -> usize {
        let mut all = self.0.lock();
        all.retain(|_, (owner, table)| !is_idle(owner, table, now));
        all.values().map(|(_, table)| table.bytes()).sum()
    }
}

/// The cursors to delete so that a new one of `bytes` fits, or `None` if it does not.
///
/// One user may fill the node, but then loses its longest idle cursors to a user who would still have no more than it.
fn to_displace(all: &BTreeMap<u64, (Owner, Table)>, new: &Owner, bytes: usize) -> Option<Vec<u64>> {
    let mut kept = Vec::from_iter(all.values().map(|(owner, table)| (owner, table.bytes())));
    let mut displaced = Vec::new();
    loop {
        let lacks_bytes = kept.iter().map(|(_, bytes)| bytes).sum::<usize>() + bytes > new.bytes_max;
        if !lacks_bytes && kept.len() < COUNT_MAX {
            return Some(displaced);
        }
        let cost = |bytes| if lacks_bytes { bytes } else { 1 };
        let mut usage = BTreeMap::from([(&new.user, cost(bytes))]);
        for (owner, bytes) in &kept {
            *usage.entry(&owner.user).or_default() += cost(*bytes);
        }
        let (largest, _) =
            usage.iter().filter(|(_, used)| **used > usage[&new.user]).max_by_key(|(_, used)| **used)?;
        let oldest =
            (0..kept.len()).filter(|&at| kept[at].0.user == **largest).min_by_key(|&at| kept[at].0.now)?;
        displaced.push(kept.swap_remove(oldest).0.id);
    }
}

fn is_idle(owner: &Owner, table: &Table, now: Duration) -> bool {
    table.cursor.is_none_or(|cursor| now.saturating_sub(owner.now) > cursor.max_idle)
}
