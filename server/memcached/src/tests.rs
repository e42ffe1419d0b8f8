//! The codec against scripted replies. The fuzz targets run it against the engine.

use std::cell::RefCell;

use nuthatch_proto::item::Header;
use proptest::prelude::*;

use crate::{Codec, Counter, Host, Progress, StatsGroup};

const MAX_ITEM_SIZE: usize = 10;

#[derive(Default)]
struct Counts(RefCell<Vec<Counter>>);

impl Host for Counts {
    fn count(&self, counter: Counter) {
        self.0.borrow_mut().push(counter);
    }

    fn has_logins(&self) -> bool {
        true
    }

    fn stats(&self, _: StatsGroup) -> Vec<(&'static str, String)> {
        vec![("pid", "1".to_owned())]
    }
}

fn item(data: &str) -> Vec<u8> {
    let header = Header { flags: 5, token: 9, ..Header::default() }.encode();
    [format!("${}\r\n", header.len() + data.len()).as_bytes(), &header, data.as_bytes(), b"\r\n"].concat()
}

/// The client's replies and the counts, if the server sends `replies` in pieces of that length.
fn exchange(requests: &str, replies: &[u8], piece: usize) -> (String, Vec<Counter>) {
    let mut codec = Codec::new(1);
    let host = Counts::default();
    let mut out = Vec::new();
    assert_eq!(
        codec.read_requests(requests.as_bytes(), MAX_ITEM_SIZE, &Counts::default(), &mut Vec::new()),
        requests.len()
    );
    codec.write_replies(b"", &host, &mut out);
    for bytes in replies.chunks(piece) {
        codec.write_replies(bytes, &host, &mut out);
    }
    assert!(codec.is_idle(), "{requests}");
    (String::from_utf8_lossy(&out).into_owned(), host.0.into_inner())
}

#[test]
fn replies_may_arrive_in_any_pieces() {
    let foreign = b"$1\r\nx\r\n$20\r\nno header, but long.\r\n-WRONGTYPE a list\r\n";
    let replies = [&item("one")[..], b"$-1\r\n", foreign, &item(""), b":0\r\n"].concat();
    for piece in 1..=replies.len() {
        let (out, _) = exchange("mn\r\ngets a b c d e f\r\nbogus\r\ndelete a\r\n", &replies, piece);
        assert_eq!(out, "MN\r\nVALUE a 5 3 9\r\none\r\nVALUE f 5 0 9\r\n\r\nEND\r\nERROR\r\nDELETED\r\n");
    }
}

#[test]
fn an_unavailable_shard_is_a_miss_for_reads_and_an_error_for_writes() {
    let replies = "-CLUSTERDOWN down\r\n".repeat(4);
    let (out, counts) =
        exchange("get a\r\nmg a v\r\ndelete a\r\ndelete a noreply\r\n", replies.as_bytes(), 100);
    assert_eq!(out, "END\r\nEN\r\nSERVER_ERROR CLUSTERDOWN down\r\n");
    let miss = [Counter::Unavailable, Counter::GetMisses];
    assert_eq!(counts, [&miss[..], &miss, &[Counter::SilencedErrors]].concat());
}

#[test]
fn an_error_ends_the_reply_to_its_line() {
    let replies = [&item("1")[..], b"-NOPERM no\r\n", &item("3"), &item("4")].concat();
    let (out, _) = exchange("get a b c\r\nget d\r\n", &replies, 100);
    assert_eq!(out, "VALUE a 5 1\r\n1\r\nCLIENT_ERROR no\r\nVALUE d 5 1\r\n4\r\nEND\r\n");
}

#[test]
fn the_data_of_a_refused_request_is_no_request() {
    let long_key = "k".repeat(251);
    for (line, error) in [
        ("add k 0 0 11", "SERVER_ERROR object too large for cache"),
        ("set k x 0 11", "CLIENT_ERROR bad command line format"),
        ("cas k 0 0 11", "CLIENT_ERROR bad command line format"),
        (&format!("set {long_key} 0 0 11"), "CLIENT_ERROR bad command line format"),
        ("ms k 11 !", "CLIENT_ERROR invalid flag"),
    ] {
        let (out, _) = exchange(&format!("{line}\r\nflush_all\r\n\r\nmn\r\n"), b"", 1);
        assert_eq!(out, format!("{error}\r\nMN\r\n"));
    }
}

#[test]
fn a_long_get_line_is_translated_in_bounded_pieces() {
    let line = format!("get{}\r\n", " key".repeat(100_000));
    let mut input = line.as_bytes();
    let mut codec = Codec::new(1);
    let mut out = Vec::new();
    while !input.is_empty() {
        let mut resp = Vec::new();
        input = &input[codec.read_requests(input, MAX_ITEM_SIZE, &Counts::default(), &mut resp)..];
        assert!(codec.allocated() < 100_000);
        let keys = resp.iter().filter(|&&byte| byte == b'*').count();
        codec.write_replies("$-1\r\n".repeat(keys).as_bytes(), &Counts::default(), &mut out);
    }
    assert_eq!(out, b"END\r\n");
}

#[test]
fn http_and_endless_lines_close_the_connection() {
    for request in ["POST / HTTP/1.1\r\n\r\nflush_all\r\n".to_owned(), "x".repeat(10_000)] {
        let mut codec = Codec::new(1);
        let mut resp = Vec::new();
        codec.read_requests(request.as_bytes(), MAX_ITEM_SIZE, &Counts::default(), &mut resp);
        codec.write_replies(b"", &Counts::default(), &mut Vec::new());
        assert_eq!((codec.progress(), resp), (Progress::Closed, vec![]));
    }
}

#[test]
fn only_silent_writes_outlast_their_client() {
    for (request, is_kept) in [
        ("delete k noreply\r\nget k\r\n", true),
        ("md k q\r\n", true),
        ("flush_all noreply\r\n", true),
        ("delete k\r\n", false),
        ("mg k v q\r\n", false),
    ] {
        let mut codec = Codec::new(1);
        codec.read_requests(request.as_bytes(), MAX_ITEM_SIZE, &Counts::default(), &mut Vec::new());
        assert_eq!(codec.has_silent_write(), is_kept, "{request}");
    }
}

/// The RESP for input that arrives in pieces of that length, up to the first pause.
fn translate(input: &[u8], piece: usize) -> Vec<u8> {
    let mut codec = Codec::new(1);
    let mut resp = Vec::new();
    let mut unread = Vec::new();
    for bytes in input.chunks(piece) {
        unread.extend_from_slice(bytes);
        unread.drain(..codec.read_requests(&unread, MAX_ITEM_SIZE, &Counts::default(), &mut resp));
    }
    resp
}

fn packet() -> impl Strategy<Value = Vec<u8>> {
    let extras = prop::sample::select(vec![0_u8, 4, 8, 20]);
    (0..0x26_u8, extras, 0..3_u8, 0..14_u8).prop_map(|(opcode, extras, key, value)| {
        let body = extras + key + value.saturating_sub(2) * u8::from(extras % 20 != 4);
        let mut packet = vec![0x80, opcode, 0, key, extras, 0, 0, 0, 0, 0, 0, body];
        packet.resize(24 + usize::from(body), 0);
        packet
    })
}

proptest! {
    #[test]
    fn text_does_not_depend_on_where_reads_end(
        input in "((get|gat|set|cas|incr|delete|mg|ms|md|ma)( (k|1|2|11|-1|noreply|v|q|b|T1|N1|MA|C1)){0,5}\r?\n(x{0,2}\r\n)?){1,8}",
        piece in 1..9_usize,
    ) {
        prop_assert_eq!(translate(input.as_bytes(), piece), translate(input.as_bytes(), input.len()));
    }

    #[test]
    fn packets_do_not_depend_on_where_reads_end(packets in prop::collection::vec(packet(), 1..4), piece in 1..30_usize) {
        let input = packets.concat();
        prop_assert_eq!(translate(&input, piece), translate(&input, input.len()));
    }
}
