//! The stored form of every property, which must never change.

use proptest::prelude::*;

use super::codec::read::*;
use super::*;
use crate::topology::arbitrary::{after, alone, copied, node_id};
use crate::topology::{Outcome, Proposal, ProposalId};

const NODE: NodeId = NodeId([0xab; 20]);
const SHARD: ShardId = ShardId([0xab; 20]);

fn fixtures() -> Vec<(Property, String, Option<String>)> {
    let pair = Pair::parse("1 active 1 7 8 4 0 9 0 0").expect("a pair");
    let port = |kind| Property::Port(NODE, kind, NonZeroU16::new(9));
    let all = [
        (Property::Pair(pair), "standby=1 active 1 7 8 4 0 9 0 0"),
        (Property::StandbySeeds(None), "standby-seeds"),
        (Property::StandbySeeds(Some(Seeds::new(false, &["a:1"]))), "standby-seeds=tcp a:1"),
        (Property::StandbySeeds(Some(Seeds::new(true, &["a:1", "b:2"]))), "standby-seeds=tls a:1 b:2"),
        (Property::StandbyHistory(5), "standby-history=5"),
        (Property::IntentRevision(1), "intent-revision=1"),
        (Property::Removing(NODE, false), "member ID removing"),
        (Property::Removing(NODE, true), "member ID removing=yes"),
        (Property::Dissolving(SHARD, true), "shard ID dissolving=yes"),
        (Property::FormerWeight(SHARD, Some(70)), "shard ID former-weight=70"),
        (Property::RecentRemovals(Vec::new()), "recent-removals"),
        (Property::RecentRemovals(vec!["a".into(), "b".into()]), "recent-removals=a b"),
        (Property::RebalanceOrder(Some(Order::Once)), "cluster-rebalance=once"),
        (Property::RebalanceOrder(Some(Order::Halt(LogIndex(3)))), "cluster-rebalance=3"),
        (Property::ImportSource(SHARD, Some(("h".into(), 6379))), "import ID=h 6379"),
        (Property::PartialImport(SHARD, LogIndex(4), true), "import-part ID 4=yes"),
        (Property::ImportedReplid(SHARD, Some("r".into())), "shard ID imported-replid=r"),
        (Property::Handovers(SHARD, Epoch(2), Epoch(4)), "shard ID handovers=2 4"),
        (Property::Recovered(SHARD, Epoch(3)), "shard ID recovered=3"),
        (port(PortKind::Sentinel), "member ID sentinel-port=9"),
        (port(PortKind::TlsSentinel), "member ID tls-sentinel-port=9"),
        (port(PortKind::Proxy), "member ID proxy-port=9"),
        (port(PortKind::TlsProxy), "member ID tls-proxy-port=9"),
        (Property::Machine(NODE, Some("m".into())), "member ID cluster-announce-machine=m"),
        (Property::MemberDatabases(NODE, Some(16)), "member ID cluster-databases=16"),
        (Property::FormerTimeout(NODE, LogIndex(6), Some(900)), "member ID failover-timeout before 6=900"),
        (Property::Configured(NODE, "o".into(), Some("v".into())), "member ID configured o=v"),
        (Property::Unanimous("o".into(), "v".into()), "configured o=v"),
        (Property::SharedOption("o".into(), None), "shared o"),
        (Property::SharedOption("o".into(), Some((LogIndex(2), "v w".into()))), "shared o=2 v w"),
        (Property::SearchIndex(3, "a%20b".into(), None), "search-index 3 a%20b"),
        (
            Property::SearchIndex(0, "i".into(), Some("1 i SCHEMA t TAG".into())),
            "search-index 0 i=1 i SCHEMA t TAG",
        ),
        (Property::SearchCondition(0, "i".into(), "2 i ALIAS j".into()), "search-condition 0 i=2 i ALIAS j"),
        (Property::RolledBack(Some(LogIndex(8))), "metadata-rolled-back=8"),
        (Property::DebugRegister("x".into()), "debug-metadata=x"),
        (Property::Barrier, "barrier"),
        (Property::ReplacedValues("o".into(), LogIndex(2), vec![7, 9]), "replaced-values o=2 7 9"),
        (
            Property::MemberKeys(MemberKeys::decode(&format!("a b 1 {}", "ab".repeat(20))).unwrap()),
            "member-keys=a b 1 abababababababababababababababababababab",
        ),
    ];
    Vec::from(all.map(|(property, text)| {
        let (key, value) = text.split_once('=').unzip();
        (property, key.unwrap_or(text).replace("ID", &"ab".repeat(20)), value.map(str::to_owned))
    }))
}

fn proposal(change: TopologyChange) -> Proposal {
    Proposal { id: ProposalId { node: NODE, seq: 1 }, changes: vec![change] }
}

#[test]
fn each_property_is_sent_and_stored_as_its_setting() {
    let topology = alone();
    for (property, key, value) in fixtures() {
        let typed = TopologyChange::Set(property);
        let setting = TopologyChange::Config { key, value };
        assert_eq!(after(&topology, &typed).unwrap().encode(), after(&topology, &setting).unwrap().encode());
        let bytes = proposal(setting).encode();
        assert_eq!(proposal(typed.clone()).encode(), bytes);
        assert_eq!(Proposal::decode(&bytes), Ok(proposal(typed)));
    }
}

#[test]
fn a_proposal_keeps_its_bytes() {
    let bytes =
        [b"\x0a\x14", &NODE.0[..], b"\x10\x01\x1a\x16\x62\x14\x0a\x0fstandby-history\x12\x015"].concat();
    assert_eq!(proposal(Property::StandbyHistory(5).into()).encode(), bytes);
}

#[test]
fn settings_obey_the_rules_of_their_properties_however_they_are_written() {
    let pair_changed = Some("TRYAGAIN The cluster's standby role has changed meanwhile");
    let no_import = Some("ERR A cluster cannot be a standby and run CLUSTER IMPORT at the same time");
    let config = |key: &str, value: &str| codec::decode(key.to_owned(), Some(value.to_owned()));
    let mut topology = copied();
    for (change, error) in [
        (config("standby", "nonsense"), Some("ERR Invalid standby role")),
        (config("standby", "1 standby 2 7 8 4 0 9 0 0"), pair_changed),
        (config("standby", "1 standby 02 7 8 4 0 9 0 0"), pair_changed),
        (config("standby", "1 standby 01 7 8 4 0 9 0 0"), None),
        (config("import x", "y"), no_import),
        (config(&format!("import {}", node_id(1)), "h 1"), no_import),
        (config("standby", "1 active 2 7 8 4 0 9 0 0"), None),
        (config("import x", "y"), None),
        (config("standby", "1 standby 3 7 8 4 0 9 0 0"), no_import),
        (
            config("intent-revision", "01"),
            Some("TRYAGAIN Another drain or removal changed the cluster at the same time"),
        ),
        (config("intent-revision", "1"), None),
    ] {
        let index = LogIndex(topology.applied().0 + 1);
        let proposal = Proposal { id: ProposalId { node: node_id(1), seq: index.0 }, changes: vec![change] };
        assert_eq!(Proposal::decode(&proposal.encode()).as_ref(), Ok(&proposal));
        let (next, outcome) = topology.apply_proposal(index, &proposal);
        let refused = error.map(|error| Outcome::Rejected { index, error: error.to_owned() });
        assert_eq!(outcome, refused.unwrap_or(Outcome::Applied(index)), "{proposal:?}");
        topology = next;
    }
}

#[test]
fn stored_settings_are_read_as_properties() {
    let mut topology = alone();
    topology.settings.extend(fixtures().into_iter().filter_map(|(_, key, value)| Some((key, value?))));
    assert_eq!(standby_seeds(&topology), Some((true, vec!["a:1", "b:2"])));
    assert_eq!(standby_history(&topology), Some(5));
    assert_eq!(former_weight(&topology, SHARD), Some(70));
    assert_eq!(recent_removals(&topology), ["a", "b"]);
    assert_eq!(import_source(&topology, SHARD), Some(("h".to_owned(), 6379)));
    assert_eq!(Vec::from_iter(partial_imports(&topology, SHARD)), [LogIndex(4)]);
    assert_eq!(imported_replid(&topology, SHARD), Some("r"));
    assert_eq!(topology.ports(NODE).tls_proxy, NonZeroU16::new(9));
    assert_eq!(shared_option(&topology, "o"), Some("v w"));
    assert_eq!(rolled_back(&topology), Some(LogIndex(8)));
    assert_eq!(debug_register(&topology), Some("x"));
}

proptest! {
    #[test]
    fn any_setting_is_passed_on_unchanged(
        (_, key, _) in prop::sample::select(fixtures()),
        suffix in "( |0| x)?",
        value in prop::option::of("(yes|tls|h)? ?[+0]?[0-9]{0,6}"),
    ) {
        let bytes = proposal(TopologyChange::Config { key: key + &suffix, value }).encode();
        prop_assert_eq!(Proposal::decode(&bytes).map(|proposal| proposal.encode()), Ok(bytes));
    }
}
