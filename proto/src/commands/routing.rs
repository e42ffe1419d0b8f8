//! How a command is split by slot or fanned out to several nodes.
//!
//! The proxy port follows these rules, and docs/reference/PROXY.md lists them. An import from Redis uses them to keep only
//! the keys of its own shard.

use super::{CommandSpec, FindKeys};

/// Which nodes of a cluster run a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Routing {
    /// The owner of its keys, which must be in one slot. Without keys, any one primary.
    Keys,
    /// The owner of each slot, with the keys of that slot.
    Split(Merge),
    /// Like [`Self::Keys`], because a condition covers all keys. A primary replicates the command only if the condition held,
    /// so a replay may split it.
    SplitOnReplay,
    /// Several nodes, each with the whole command.
    FanOut(Targets, Merge),
    /// The client's own node: the command is about the connection, or about something that every member knows.
    Connection,
    /// A particular node, which a client of the proxy port cannot choose.
    OneNode,
}

/// The nodes that get a command without keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Targets {
    /// All primaries, whose replies must cover each slot exactly once.
    Slots,
    /// All primaries.
    Primaries,
    /// All primaries, and the other members that answer.
    Members,
    /// The primaries that the client has written to.
    Written,
}

/// How several replies become one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    /// All say the same.
    First,
    /// One success is enough.
    Any,
    /// The sum of integers.
    Sum,
    /// The least of integers, or of each element of arrays of them.
    Min,
    /// The elements of all arrays.
    Concat,
    /// One that is not null.
    Random,
    /// The elements of all arrays, in the order of the request.
    Interleave,
}

impl CommandSpec {
    /// How many words go with each key when the command is split, the key included: 2 for MSET.
    pub fn words_per_key(&self) -> usize {
        match self.keys.first().map(|keys| keys.find) {
            Some(FindKeys::Range { step, .. } | FindKeys::KeyNum { step, .. }) => usize::from(step),
            Some(FindKeys::Unknown) | None => 1,
        }
    }

    /// How many words at the end every part of a [`Routing::Split`] repeats: 1 for the path of JSON.MGET.
    pub fn trailing_words(&self) -> usize {
        match self.keys.first().map(|keys| keys.find) {
            Some(FindKeys::Range { last: last @ ..0, .. }) => usize::from(last.unsigned_abs()) - 1,
            Some(_) | None => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{DataCommand, KeySpec, commands};
    use super::*;

    /// The commands whose tips, which are Redis's, differ from what the proxy port does.
    const DEVIATIONS: [&str; 6] = [
        // The cluster's metadata brings these changes to every node.
        "acl|deluser acl|setuser function|delete function|flush function|load function|restore",
        // The proxy port answers for one connection or one node.
        "acl|save client|setinfo client|setname cluster|slot-stats function|stats info ping",
        "commandlog|get commandlog|len commandlog|reset slowlog|get slowlog|len slowlog|reset \
         latency|doctor latency|graph latency|histogram latency|history latency|latest latency|reset \
         hotkeys|get hotkeys|reset hotkeys|start hotkeys|stop memory|doctor memory|malloc-stats memory|stats",
        // The proxy port refuses to run these on several shards.
        "clusterscan msetex",
        // A client of the proxy port cannot send these to each primary itself.
        "bgrewriteaof bgsave lastsave save client|pause client|unblock client|unpause",
        // These have no tips.
        "ft.aggregate ft.info ft.search json.mget json.mset",
    ];

    fn agrees_with_tips(spec: &CommandSpec) -> bool {
        let tip = |prefix| spec.tips.iter().find_map(|tip| tip.strip_prefix(prefix)).unwrap_or_default();
        let request = tip("request_policy:");
        let response = tip("response_policy:");
        let merges = |merge| match merge {
            Merge::First => response == "all_succeeded",
            Merge::Any => response == "one_succeeded",
            Merge::Sum => response == "agg_sum",
            Merge::Min => matches!(response, "agg_min" | "agg_logical_and"),
            Merge::Random => response == "special",
            Merge::Concat => matches!(response, "" | "special"),
            Merge::Interleave => response.is_empty(),
        };
        match spec.routing {
            Routing::Split(merge) => request == "multi_shard" && merges(merge),
            Routing::FanOut(Targets::Members, merge) => request == "all_nodes" && merges(merge),
            Routing::FanOut(_, merge) => matches!(request, "all_shards" | "special") && merges(merge),
            Routing::Keys | Routing::SplitOnReplay | Routing::Connection | Routing::OneNode => {
                request.is_empty() && response.is_empty()
            }
        }
    }

    #[test]
    fn tips_agree_with_the_routing() {
        let rows = commands().iter().flat_map(|spec| {
            let subcommands = spec.subcommands.iter().map(|sub| (format!("{}|{}", spec.name, sub.name), sub));
            subcommands.chain([(spec.name.to_owned(), spec)])
        });
        let mut found: Vec<_> =
            rows.filter(|(_, spec)| !agrees_with_tips(spec)).map(|(name, _)| name).collect();
        let mut expected: Vec<_> = DEVIATIONS.iter().flat_map(|names| names.split(' ')).collect();
        found.sort_unstable();
        expected.sort_unstable();
        assert_eq!(found, expected);
    }

    #[test]
    fn a_split_command_has_one_open_range_of_keys() {
        for spec in commands().iter().filter(|spec| matches!(spec.routing, Routing::Split(_))) {
            let is_open =
                matches!(spec.keys, [KeySpec { find: FindKeys::Range { last: ..0, limit: 0, .. }, .. }]);
            assert!(is_open && spec.first_key() == Some(1), "{}", spec.name);
        }
    }

    #[test]
    fn the_shape_of_a_part_follows_from_the_keys() {
        use DataCommand::{Del, JsonMGet, JsonMSet, MSet, MSetEx};
        let specs = [Del, MSet, MSetEx, JsonMSet, JsonMGet].map(DataCommand::spec);
        assert_eq!(specs.map(CommandSpec::words_per_key), [1, 2, 2, 3, 1]);
        assert_eq!(specs.map(CommandSpec::trailing_words), [0, 0, 0, 0, 1]);
    }
}
