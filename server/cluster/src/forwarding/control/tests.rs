//! Every control message survives encoding, and no input makes the decoder panic.

use nuthatch_proto::resp::args::OwnedArgs;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use crate::forwarding::replies::{elements, string};

const ONE: &str = "\0\0\0\0\0\0\0\x01";

/// One of each kind as release 0.1.3 sends it, with `|` between the words and `1` for that number.
const RELEASED: [&str; 27] = [
    "session|default|0|",
    "session|app|3|3Temlsb|user:|cart:",
    "check",
    "check|1",
    "position",
    "reads||",
    "subscribe|\0|news",
    "unsubscribe|\x02|news",
    "script|return 0",
    "script|return 0|1",
    "unwatch",
    "caching",
    "query|states",
    "query|list||client|list",
    "query|kill||client|kill|id|7",
    "query|close|1",
    "query|unblock|client|unblock|7",
    "query|invalidate|1|",
    "query|info|shard|memory",
    "resume|1",
    "resume|1|1|5-0",
    "stamp|1|1|1",
    "detach",
    "watch|1|1|key",
    "watched",
    "cancel",
    "finish",
];

fn reencode(words: &[Vec<u8>]) -> Option<Vec<u8>> {
    Some(Control::decode(OwnedArgs::from_iter(words).as_args())?.encode())
}

fn words(text: &str) -> Vec<Vec<u8>> {
    format!("PROXY|{}", text.replace('1', ONE)).split('|').map(Vec::from).collect()
}

#[test]
fn the_messages_of_the_last_release_keep_their_bytes() {
    let stamped = ["attempt", "outcome"].map(|verb| format!("{verb}|{}", "s".repeat(Stamp::LEN)));
    for text in RELEASED.into_iter().chain(stamped.iter().map(String::as_str)) {
        let mut expected = Vec::new();
        encode_request(&mut expected, &words(text));
        assert_eq!(reencode(&words(text)), Some(expected), "{text}");
    }
}

proptest! {
    #[test]
    fn an_edited_message_is_refused_or_survives_a_round_trip(
        text in select(&RELEASED[..]),
        place in 1..8_usize,
        replacement in vec(vec(any::<u8>(), 0..10), 0..3),
    ) {
        let mut words = words(text);
        let place = place.min(words.len() - 1);
        words.splice(place..=place, replacement);
        if let Some(bytes) = reencode(&words) {
            let words: Vec<_> = elements(&bytes).map(|word| string(word).to_vec()).collect();
            prop_assert_eq!(reencode(&words), Some(bytes));
        }
    }
}
