//! Who is what in the cluster: read from CLUSTER NODES, and decided for those who are nothing yet.

use nuthatch_cluster::topology::SlotRange;
use nuthatch_proto::slot::Slot;

/// A line of CLUSTER NODES, as far as it matters here.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Member {
    /// Its identity.
    pub(super) id: String,
    /// Its port for clients.
    pub(super) port: u16,
    /// The id of the node that it copies, if it is a replica.
    pub(super) primary: Option<String>,
    /// The cluster has declared it failed.
    pub(super) has_failed: bool,
    /// The slots it owns.
    pub(super) ranges: Vec<SlotRange>,
}

impl Member {
    /// How many slots it owns.
    pub(super) fn slots(&self) -> usize {
        self.ranges.iter().map(|range| range.len()).sum()
    }
}

/// The members, out of CLUSTER NODES.
pub(super) fn members(nodes: &str) -> Vec<Member> {
    let range = |word: &str| {
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        let slot = |word: &str| Slot::new(word.parse().ok()?);
        SlotRange::new(slot(first)?, slot(last)?)
    };
    let member = |line: &str| {
        // The address and the flags come before the primary, and ping, pong, epoch and link before the slots.
        let mut words = line.split(' ');
        let id = words.next()?.to_owned();
        let (address, _) = words.next()?.split_once('@')?;
        let port = address.rsplit_once(':')?.1.parse().ok()?;
        let has_failed = words.next()?.split(',').any(|flag| flag == "fail");
        let primary = words.next().filter(|primary| *primary != "-").map(str::to_owned);
        Some(Member { id, port, primary, has_failed, ranges: words.skip(4).filter_map(range).collect() })
    };
    nodes.lines().filter_map(member).collect()
}

/// Who of the nodes with these ids is to copy whom, so that there are so many primaries: the place of the one and the id of the
/// other. Who has slots or copies somebody already goes on with that; the others are primaries in their order.
pub(super) fn copies(members: &[Member], ids: &[String], primaries: usize) -> Vec<(usize, String)> {
    let member = |id: &String| members.iter().find(|member| member.id == *id);
    let owns = |id: &String| member(id).is_some_and(|member| !member.ranges.is_empty());
    let free = |id: &String| member(id).is_some_and(|member| member.primary.is_none()) && !owns(id);
    let mut leading: Vec<&String> = ids.iter().filter(|id| owns(id)).collect();
    let missing = primaries.saturating_sub(leading.len());
    leading.extend(ids.iter().filter(|id| free(id)).take(missing));
    let copied = |id: &String| members.iter().filter(|member| member.primary.as_ref() == Some(id)).count();
    let mut leading: Vec<_> = leading.into_iter().map(|id| (copied(id), id)).collect();
    let followers = ids.iter().enumerate().filter(|(_, id)| free(id)).skip(missing);
    let choose = |(place, _)| {
        // The first of those that are copied least.
        let (count, primary) = leading.iter_mut().min_by_key(|(count, _)| *count)?;
        *count += 1;
        Some((place, primary.clone()))
    };
    followers.filter_map(choose).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(first: u16, last: u16) -> SlotRange {
        SlotRange::from_numbers(first, last).expect("a range")
    }

    #[test]
    fn members_are_read_from_the_lines_of_cluster_nodes() {
        let nodes = "aa 127.0.0.1:7001@17001 myself,master - 0 0 1 connected 0-99 101\n\
                     bb 127.0.0.1:7002@17002 slave aa 0 0 2 connected\n";
        let expected = [
            Member {
                id: "aa".to_owned(),
                port: 7001,
                primary: None,
                has_failed: false,
                ranges: vec![range(0, 99), range(101, 101)],
            },
            Member {
                id: "bb".to_owned(),
                port: 7002,
                primary: Some("aa".to_owned()),
                has_failed: false,
                ranges: vec![],
            },
        ];
        assert_eq!(members(nodes), expected);
    }

    /// `known`: the nodes, each with its primary, or with `slots`, or `-`.
    #[track_caller]
    fn check(known: &[(&str, &str)], primaries: usize, expected: &[(usize, &str)]) {
        let member = |&(id, part): &(&str, &str)| Member {
            id: id.to_owned(),
            port: 7001,
            primary: (!matches!(part, "slots" | "-")).then(|| part.to_owned()),
            has_failed: false,
            ranges: if part == "slots" { vec![range(0, 9)] } else { vec![] },
        };
        let members: Vec<_> = known.iter().map(member).collect();
        let ids: Vec<_> = known.iter().map(|(id, _)| (*id).to_owned()).collect();
        let expected: Vec<_> = expected.iter().map(|&(place, id)| (place, id.to_owned())).collect();
        assert_eq!(copies(&members, &ids, primaries), expected);
    }

    #[test]
    fn the_first_nodes_are_primaries_and_the_others_copy_them_in_turn() {
        let blank = [("a", "-"), ("b", "-"), ("c", "-"), ("d", "-"), ("e", "-")];
        check(&blank, 2, &[(2, "a"), (3, "b"), (4, "a")]);
        check(&blank, 5, &[]);
    }

    #[test]
    fn who_has_a_part_keeps_it() {
        // The second run after a failover, with one node more.
        let known = [("a", "d"), ("b", "slots"), ("c", "b"), ("d", "slots"), ("e", "-")];
        check(&known, 2, &[(4, "b")]);
        check(&known, 3, &[]);
    }
}
