//! Logs written by real peers, and logs that are truncated, damaged or unsupported.

use std::io::BufReader;

use nuthatch_proto::resp::encode_request;
use proptest::prelude::*;

use super::*;
use crate::testing::Bench;
use crate::testing::peers::PEERS;

fn log(commands: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    commands.iter().for_each(|command| encode_request(&mut out, &Vec::from_iter(command.split(' '))));
    out
}

fn replayed(bench: &mut Bench, input: impl BufRead) -> Result<(), String> {
    let (engine, mut cx) = bench.parts();
    replay(engine, &mut cx, &mut Libraries::default(), input, |_| None).map_err(|error| error.to_string())
}

#[test]
fn logs_of_peers_are_replayed() {
    for peer in &PEERS {
        let mut bench = Bench::new();
        assert_eq!(replayed(&mut bench, BufReader::with_capacity(7, peer.aof)), Ok(()), "{}", peer.name);
        peer.check(&mut bench);
    }
}

#[test]
fn keys_outlive_an_expiry_time_that_the_log_removes_later() {
    let mut bench = Bench::new();
    let file = log(&["SET a 1 PXAT 5", "INCR a", "PERSIST a", "SET b 1 PXAT 5", "INCR b"]);
    assert_eq!(replayed(&mut bench, &file[..]), Ok(()));
    bench.now += 5_000;
    bench.expire(100);
    bench.check_all(&[("DBSIZE", ":1"), ("GET a", "2")]);
}

#[test]
fn a_truncated_transaction_is_dropped_whole() {
    let (complete, mut bench) = (log(&["SET a 1"]).len(), Bench::new());
    let file = log(&["SET a 1", "MULTI", "INCR a", "INCR a", "EXEC"]);
    for len in complete + 1..file.len() {
        assert_eq!(
            replayed(&mut bench, &file[..len]),
            Err(ReplayError::Truncated(complete as u64).to_string())
        );
        bench.check("GET a", "1");
    }
    assert_eq!(replayed(&mut bench, &file[..]), Ok(()));
    bench.check("GET a", "3");
}

#[test]
fn errors_name_the_command_and_the_offset() {
    for (tail, expected) in [
        (log(&["ARSET list\n 0 x"]), r"cannot apply ARSET 'list\n' at byte 27: unsupported command"),
        (log(&["GET a"]), "cannot apply GET 'a' at byte 27: unsupported command"),
        (log(&["LPUSH a x"]), "cannot apply LPUSH 'a' at byte 27: WRONGTYPE"),
        (log(&["SELECT 99"]), "cannot apply SELECT '99' at byte 27: no such database"),
        (b"FLUSHALL\r\n".to_vec(), "it is damaged at byte 27"),
        (b"*2\r\n$3\r\nDEL\r\n$1\r\na\0\0".to_vec(), "it is damaged at byte 27"),
    ] {
        let error = replayed(&mut Bench::new(), &[log(&["SET a 1"]), tail].concat()[..]).unwrap_err();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[test]
fn a_manifest_lists_the_base_first() {
    let text = b"# note\nfile old seq 1 type h\r\nfile \"a\\x20b\" seq 2 type i startoffset 5\nseq 2 type b file base\n";
    assert_eq!(parse_manifest(text), Ok(vec![b"base".to_vec(), b"a b".to_vec()]));
    for (text, expected) in [
        ("", "it lists no files"),
        ("file a seq 1 type", "line 1 is not of the form `file NAME seq N type T`"),
        ("file ../a seq 1 type b", "line 1 has a path instead of a file name"),
        ("file a seq 1 type b\nfile b seq 2 type b", "line 2 names a second base file"),
        ("file a seq 2 type i\nfile b seq 2 type i", "line 2 is out of sequence"),
    ] {
        assert_eq!(parse_manifest(text.as_bytes()).unwrap_err().to_string(), expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn the_outcome_for_a_damaged_log_is_independent_of_read_sizes(
        peer in 0..PEERS.len(), at in any::<prop::sample::Index>(), byte in any::<u8>(), capacity in 1..40_usize,
    ) {
        let mut file = PEERS[peer].aof.to_vec();
        *at.get_mut(&mut file) = byte;
        let in_pieces = replayed(&mut Bench::new(), BufReader::with_capacity(capacity, &file[..]));
        prop_assert_eq!(in_pieces, replayed(&mut Bench::new(), &file[..]));
    }

    #[test]
    fn manifests_stay_in_their_directory(text in r#"(file "(a|/|\.|\\x2f|"){0,3}" seq [0-3] type [bih]\n){1,2}"#) {
        for name in parse_manifest(text.as_bytes()).unwrap_or_default() {
            prop_assert!(!name.contains(&b'/') && name != b"..");
        }
    }
}
