//! What a call does, as far as that decides which connection may carry it.

use nuthatch_proto::command_table::{
    CommandSpec, DataCommand, Flags, Group, Handler, KeyspaceCommand, NodeCommand, Traits,
};

use crate::args::Words;

/// A request of this size may take long to upload.
const LARGE_REQUEST: usize = 256 * 1024;

/// Calls of different kinds do not share a connection, unless they have the same caller. Each kind can delay more than the
/// one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Traffic {
    /// Small and quick. It cannot be sent again, so it must never wait behind a slow call.
    Write,
    /// Its reply may be large, but the reads behind it can be sent again.
    Read,
    /// Usually quick, but it can take any time: a script, a mix of reads and writes, or an administrative command.
    Mixed,
    /// Likely to take long: a query, or a large request.
    Bulk,
}

impl Traffic {
    pub(super) const ALL: [Self; 4] = [Self::Write, Self::Read, Self::Mixed, Self::Bulk];
}

/// Which later calls of the same caller may overtake a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Order {
    /// All, because a query is no snapshot and may see later writes anyway.
    Query,
    /// Other reads, once it is blocked.
    Read,
    /// None.
    Effect,
}

/// The traffic and the order of one or more commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Access {
    pub(super) traffic: Traffic,
    pub(super) order: Order,
}

impl Access {
    /// For a command about which nothing is known.
    pub(crate) const UNKNOWN: Self = Self { traffic: Traffic::Mixed, order: Order::Effect };
    pub(crate) const WRITE: Self = Self { traffic: Traffic::Write, order: Order::Effect };
    pub(crate) const READ: Self = Self { traffic: Traffic::Read, order: Order::Read };

    pub(crate) fn of(spec: &CommandSpec, words: Words<'_>) -> Self {
        use NodeCommand::{Ping, Publish, SPublish};
        let is_data = matches!(spec.handler, Handler::Data(_));
        if spec.flags.contains(Flags::READONLY) {
            if spec.group == Group::Search || spec.handler == Handler::Keyspace(KeyspaceCommand::Keys) {
                return Self { traffic: Traffic::Bulk, order: Order::Query };
            }
            return if is_data { Self::READ } else { Self { traffic: Traffic::Mixed, order: Order::Read } };
        }
        let has_source_and_destination = spec.keys.len() > 1;
        let is_small_write = is_data && !has_source_and_destination && !returns_values(spec, words);
        if is_small_write || matches!(spec.handler, Handler::Node(Publish | SPublish | Ping)) {
            return Self::WRITE;
        }
        Self::UNKNOWN
    }

    /// The access of both together.
    pub(crate) fn merge(self, other: Self) -> Self {
        let mut traffic = self.traffic.max(other.traffic);
        if self.traffic != other.traffic {
            traffic = traffic.max(Traffic::Mixed);
        }
        Self { traffic, order: self.order.max(other.order) }
    }

    /// The access of a request of that many bytes.
    pub(crate) fn with_size(self, bytes: usize) -> Self {
        if bytes >= LARGE_REQUEST { Self { traffic: Traffic::Bulk, ..self } } else { self }
    }

    pub(crate) fn only_reads(self) -> bool {
        self.order != Order::Effect
    }

    pub(crate) fn is_query(self) -> bool {
        self.order == Order::Query
    }
}

/// Whether the reply to a write can hold stored values, which have any size.
fn returns_values(spec: &CommandSpec, words: Words<'_>) -> bool {
    use DataCommand::{GetDel, GetEx, GetSet, HGetDel, HGetEx, Set};
    if spec.handler == Handler::Data(Set) {
        return words.skip(3).any(|option| option.eq_ignore_ascii_case(b"GET"));
    }
    spec.traits.contains(Traits::LARGE_REPLY)
        || matches!(spec.handler, Handler::Data(GetDel | GetEx | GetSet | HGetDel | HGetEx))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::Request;

    fn access(line: &str) -> Access {
        Request::new(&Vec::from_iter(line.split(' '))).unwrap().access
    }

    #[test]
    fn commands_are_classified() {
        for (traffic, order, lines) in [
            (Traffic::Write, Order::Effect, &["SET k v", "DEL a b", "INCR k", "PUBLISH c m", "PING"][..]),
            (Traffic::Read, Order::Read, &["GET k", "MGET a b", "HGETALL k", "JSON.GET k"]),
            (Traffic::Mixed, Order::Read, &["EVAL_RO s 1 k", "DBSIZE"]),
            (
                Traffic::Mixed,
                Order::Effect,
                &["EVAL s 1 k", "SUNIONSTORE a b", "LPOP k 9", "SET k v GET", "FT.CREATE i", "NEW k"],
            ),
            (Traffic::Bulk, Order::Query, &["FT.SEARCH i *", "FT.AGGREGATE i *", "KEYS *"]),
        ] {
            for line in lines {
                assert_eq!(access(line), Access { traffic, order }, "{line}");
            }
        }
        assert_eq!(access("SET k v").with_size(LARGE_REQUEST).traffic, Traffic::Bulk);
        assert_eq!(access("GET k").merge(access("SET k v")), Access::UNKNOWN);
    }
}
