//! Stamps, floors, findings and groups with receipts: reading never panics, and each has one encoding.
//!
//! The seeds are also the fixtures of these formats.

#![cfg_attr(fuzzing, no_main)]

use nuthatch_cluster::forwarding::receipts::{Findings, Floor, Receipt, Stamp};
use nuthatch_engine::record::Group;
use nuthatch_fuzz::fuzz_target;

fuzz_target!(|data: &[u8]| {
    assert!(Floor::decode(data).is_none_or(|floor| floor.encode() == data));
    assert!(Stamp::decode(data).is_none_or(|stamp| stamp.encode() == data));
    if let Some(findings) = Findings::decode(data) {
        assert_eq!(findings.encode(), data);
        check_replies(&findings);
    }
    let mut rest = data;
    let mut findings = Findings::default();
    while let Ok(Some(group)) = Group::read(rest) {
        assert_eq!(Group::read(&rest[..group.encoded_len() - 1]), Ok(None));
        rest = &rest[group.encoded_len()..];
        let mut receipts = group.receipts;
        let mut again = Vec::new();
        while let Some(receipt) = Receipt::read(&mut receipts) {
            receipt.append_to(&mut again);
            findings.add(receipt);
        }
        assert!(group.receipts.starts_with(&again));
    }
    assert_eq!(Findings::decode(&findings.encode()).as_ref(), Some(&findings));
    check_replies(&findings);
});

/// The more the entry node has received, the shorter is the suffix that it gets.
fn check_replies(findings: &Findings) {
    let mut longer = findings.encode();
    for replies in [0, 1, 2, u32::MAX] {
        for pushes in [0, 1, u32::MAX] {
            let taken = findings.clone().take_replies(replies, pushes);
            assert!(longer.ends_with(&taken));
            longer = taken;
        }
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_cluster::forwarding::receipts::ShardEpoch;
    use nuthatch_engine::Effect;
    use nuthatch_engine::record::append;
    use nuthatch_proto::ids::{Epoch, LogIndex, ReplicationOffset, ShardId};
    use nuthatch_proto::slot::Slot;

    use super::*;

    #[test]
    fn stamps_and_findings_keep_their_format() {
        let primary = ShardEpoch { shard: ShardId([1; 20]), history: LogIndex(2), epoch: Epoch(3) };
        let floor = Floor { primary, offset: ReplicationOffset(4) };
        assert_eq!(Floor::decode(include_bytes!("seeds/receipts/floor")), Some(floor));
        assert_eq!(
            Stamp::decode(include_bytes!("seeds/receipts/stamp")),
            Some(Stamp { attempt: 7, requests: 5, floor })
        );
        let mut findings = Findings::decode(include_bytes!("seeds/receipts/findings")).unwrap();
        assert_eq!([2, 3].map(|position| findings.allows_resend(position, false)), [false, true]);
        assert_eq!(findings.take_replies(1, 1), b":2\r\n");
    }

    #[test]
    fn groups_with_receipts_keep_their_stored_format() {
        let mut stored = &include_bytes!("seeds/receipts/groups")[..];
        for (position, keys) in (1..).zip(["a", "", "ab", "bb", ""]) {
            let mut records = Vec::new();
            for key in keys.as_bytes().chunks(1) {
                let set = Effect::Set { key, value: &[b'0' + position], deadline: None };
                append(&mut records, 0, Slot::of_key(key), &set).unwrap();
            }
            let mut receipts = Vec::new();
            Receipt { attempt: 7, position: position.into(), replies: b"+OK\r\n" }.append_to(&mut receipts);
            let group = Group::read(stored).unwrap().unwrap();
            assert_eq!((group.records, group.receipts), (&records[..], &receipts[..]));
            Group::wrap(&mut records, Some(&receipts));
            assert_eq!(stored.split_off(..group.encoded_len()).unwrap(), records);
        }
        assert!(stored.is_empty());
    }
}
