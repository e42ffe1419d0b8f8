//! Reads an import source's `CLUSTER NODES`, to find a slot whose keys that source would never send.

use nuthatch_proto::slot::Slot;

/// The check of one reply, which arrives line by line. It keeps no more than three node IDs.
#[derive(Debug)]
pub(super) struct SourceSlots {
    /// This node's slots, ascending.
    wanted: Vec<Slot>,
    /// The ID of the source, or of its primary if it is a replica.
    primary: Option<String>,
    /// Owners of a wanted slot. Two suffice, because at most one of them is `primary`.
    owners: Vec<(String, Slot)>,
}

impl SourceSlots {
    pub(super) fn new(wanted: Vec<Slot>) -> Self {
        Self { wanted, primary: None, owners: Vec::new() }
    }

    pub(super) fn read(&mut self, line: &[u8]) {
        let line = String::from_utf8_lossy(line);
        let fields = Vec::from_iter(line.split(' '));
        let [id, _, flags, primary, _, _, _, _, ref ranges @ ..] = fields[..] else { return };
        if flags.split(',').any(|flag| flag == "myself") {
            self.primary = Some(if primary == "-" { id } else { primary }.to_owned());
        }
        if self.owners.len() < 2
            && let Some(slot) = ranges.iter().find_map(|range| self.first_wanted(range))
        {
            self.owners.push((id.to_owned(), slot));
        }
    }

    /// A wanted slot that belongs to another shard than the source's.
    pub(super) fn missing(&self) -> Option<Slot> {
        let primary = self.primary.as_ref()?;
        self.owners.iter().find(|(id, _)| id != primary).map(|&(_, slot)| slot)
    }

    fn first_wanted(&self, range: &str) -> Option<Slot> {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first: u16 = first.parse().ok()?;
        let last: u16 = last.parse().ok()?;
        let index = self.wanted.partition_point(|slot| slot.number() < first);
        self.wanted.get(index).copied().filter(|slot| slot.number() <= last)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Nodes 0 to 2 are primaries, and 3 to 5 their replicas. Owner 3 stands for an unassigned slot.
        #[test]
        fn a_slot_is_missing_exactly_if_another_shard_owns_it(
            owners in prop::collection::vec(0..4usize, 6),
            wanted in prop::collection::btree_set(0..12u16, 0..3),
            source in 0..6usize,
            noise in "\\PC{0,80}",
        ) {
            let mut check = SourceSlots::new(wanted.iter().filter_map(|&slot| Slot::new(slot)).collect());
            check.read(noise.as_bytes());
            for node in 0..6 {
                let myself = if node == source { "myself," } else { "" };
                let role = if node < 3 { "master -".to_owned() } else { format!("slave {}", node - 3) };
                let mut line = format!("{node} :1@2 {myself}{role} 0 0 1 connected");
                for pair in (0..6).filter(|&pair| node < 3 && owners[pair] == node) {
                    let separator = ["-", " "][pair % 2];
                    line += &format!(" {}{separator}{}", 2 * pair, 2 * pair + 1);
                }
                check.read(format!("{line} [5-<-0]").as_bytes());
            }
            let is_missing = |slot: u16| ![3, source % 3].contains(&owners[usize::from(slot / 2)]);
            match check.missing() {
                Some(slot) => prop_assert!(wanted.contains(&slot.number()) && is_missing(slot.number())),
                None => prop_assert!(!wanted.into_iter().any(is_missing)),
            }
        }
    }
}
