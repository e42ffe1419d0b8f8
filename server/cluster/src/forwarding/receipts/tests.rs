//! Tests of the receipts' format, and of what any prefix of a log proves.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

fn findings(mut log: &[u8]) -> Findings {
    let mut findings = Findings { is_final: true, ..Findings::default() };
    while !log.is_empty() {
        findings.add(Receipt::read(&mut log).unwrap()).unwrap();
    }
    Findings::decode(&findings.encode()).unwrap()
}

#[test]
fn a_reply_beyond_the_limit_ends_the_replies_but_not_the_receipts() {
    let large = vec![b'x'; REPLIES_MAX];
    for second in [Some(&[&large[..]][..]), None] {
        let mut recorder = Recorder::default();
        let mut log = Vec::new();
        recorder.begin(7);
        for reply in [Some(&[&b":1\r\n"[..]][..]), second, Some(&[b":3\r\n"])] {
            recorder.record(reply, &mut log);
            recorder.note_reply(b"");
        }
        let mut findings = findings(&log);
        assert_eq!(findings.take_replies(0, 0), b":1\r\n");
        assert_eq!([2, 3, 4].map(|position| findings.allows_resend(position, false)), [false, false, true]);
    }
}

proptest! {
    #[test]
    fn the_replies_up_to_the_last_surviving_write_are_recovered(
        writes in vec(any::<bool>(), 12),
        survived in 0..=12_usize,
        received in 0..12_usize,
        has_push: bool,
    ) {
        const PUSH: &str = ">1\r\n+a\r\n";
        let replies = Vec::from_iter((0..12).map(|number| format!("{PUSH}:{number}\r\n")));
        let mut recorder = Recorder::default();
        let mut log = Vec::new();
        recorder.begin(7);
        for (reply, &writes) in replies.iter().zip(&writes).take(survived) {
            if writes {
                recorder.record(Some(&[reply.as_bytes()]), &mut log);
            }
            recorder.note_reply(reply.as_bytes());
        }
        let ran = writes[..survived].iter().rposition(|&writes| writes).map_or(0, |last| last + 1);
        let mut findings = findings(&log);
        let expected = replies[received.min(ran)..ran].concat().replacen(PUSH, "", has_push.into());
        prop_assert_eq!(findings.take_replies(received as u32, has_push.into()), expected.as_bytes());
        for position in 1..=12 {
            prop_assert_eq!(findings.allows_resend(position, false), position as usize > ran);
            prop_assert!(!findings.allows_resend(position, true));
        }
    }

    #[test]
    fn a_stamp_is_any_bytes_of_its_length(bytes in vec(any::<u8>(), Stamp::LEN - 2..Stamp::LEN + 2)) {
        let encoded = Stamp::decode(&bytes).map(|stamp| stamp.encode().to_vec());
        prop_assert_eq!(encoded, (bytes.len() == Stamp::LEN).then_some(bytes));
    }
}
