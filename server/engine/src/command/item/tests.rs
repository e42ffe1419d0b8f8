//! What the Memcached port cannot show: effects, foreign values, and the limits of each command.

use nuthatch_proto::item::{Header, Kind, Operation, Options, State};

use crate::testing::Bench;

const NO_MEMORY: &str = "-OOM command needs more memory than is available to the server";

fn of(kind: Kind) -> Operation {
    Operation { kind, ..Operation::default() }
}

fn run(bench: &mut Bench, command: &str, operation: Operation, data: &str) -> String {
    let item = [&Header { token: 7, ..Header::default() }.encode(), data.as_bytes()].concat();
    let mut buffer = [0; Operation::LEN_MAX];
    bench.run_words(&[command.as_bytes(), b"k", operation.encode(&mut buffer), &item])
}

fn stored(bench: &mut Bench) -> Option<(State, String)> {
    let reply = bench.run_raw(&["GET", "k"]);
    let start = reply.iter().position(|&byte| byte == b'\n')? + 1;
    let (header, data) = Header::split(reply[start..].strip_suffix(b"\r\n")?)?;
    Some((header.state, String::from_utf8_lossy(data).into_owned()))
}

#[test]
fn a_value_that_is_no_item_is_a_miss_whose_name_is_taken() {
    for foreign in ["SET k 5", "RPUSH k 5"] {
        let bench = &mut Bench::new();
        bench.run(foreign);
        bench.effects();
        for (operation, status) in [
            (of(Kind::Get), ":1"),
            (Operation { create: Some(0), ..of(Kind::Get) }, ":1"),
            (of(Kind::Increment), ":1"),
            (Operation { create: Some(0), ..of(Kind::Increment) }, ":2"),
            (of(Kind::Add), ":2"),
            (of(Kind::Append), ":2"),
            (Operation { compare: Some(7), ..of(Kind::Set) }, ":1"),
            (Operation { options: Options::INVALIDATE, ..of(Kind::Delete) }, ":1"),
        ] {
            assert_eq!(run(bench, "MC.WRITE", operation, "1"), status, "{foreign}: {operation:?}");
        }
        assert_eq!(bench.effects(), [""; 0]);
        assert_eq!(run(bench, "MC.UPDATE", of(Kind::Delete), ""), ":0");
    }
}

#[test]
fn an_update_changes_items_but_creates_none() {
    let bench = &mut Bench::new();
    let count = Operation { create: Some(0), ..of(Kind::Increment) };
    assert_eq!(run(bench, "MC.UPDATE", count, ""), NO_MEMORY);
    assert_eq!(run(bench, "MC.WRITE", count, ""), ":0");
    assert_eq!(run(bench, "MC.UPDATE", count, ""), ":0");
    for refused in [of(Kind::Append), of(Kind::Replace), Operation { compare: Some(7), ..of(Kind::Set) }] {
        assert_eq!(run(bench, "MC.UPDATE", refused, "x"), NO_MEMORY);
    }
    assert_eq!(stored(bench), Some((State::empty(), "1".to_owned())));
    assert_eq!(run(bench, "MC.UPDATE", of(Kind::Set), "x"), NO_MEMORY);
    assert_eq!(stored(bench), None);
}

#[test]
fn a_read_writes_only_to_win_the_lease() {
    let bench = &mut Bench::new();
    run(bench, "MC.WRITE", of(Kind::Set), "old");
    for operation in [of(Kind::Delete), Operation { expiry: Some(1), ..of(Kind::Get) }] {
        assert_eq!(run(bench, "MC.READ", operation, ""), "-ERR invalid operation or item");
    }
    run(bench, "MC.UPDATE", Operation { options: Options::INVALIDATE, ..of(Kind::Delete) }, "");
    bench.effects();
    for effects in [1, 0] {
        run(bench, "MC.READ", of(Kind::Get), "");
        assert_eq!(bench.effects().len(), effects);
        assert_eq!(stored(bench), Some((State::STALE | State::LEASED, "old".to_owned())));
    }
}

#[test]
fn any_expiry_time_is_taken() {
    let bench = &mut Bench::new();
    for (time, is_kept) in [(i64::MIN, false), (-1, false), (0, true), (1, true), (i64::MAX, true)] {
        run(bench, "MC.WRITE", of(Kind::Set), "old");
        assert_eq!(run(bench, "MC.WRITE", Operation { expiry: Some(time), ..of(Kind::Set) }, "new"), ":0");
        assert_eq!(stored(bench).map(|(_, data)| data), is_kept.then(|| "new".to_owned()), "{time}");
    }
}
