//! Runs the Memcached codec against the engine, for the targets of both protocols.

use nuthatch_engine::{Context, Engine, EngineOptions, NoEffects, Rng, Stats};
use nuthatch_memcached::{Codec, Counter, Host, Progress, StatsGroup};
use nuthatch_proto::command_table::{Handler, lookup};
use nuthatch_proto::ids::Timestamp;
use nuthatch_proto::resp::{Args, Decoded, Decoder, Limits, Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;

const MAX_ITEM_SIZE: usize = 40;

struct NoStats;

impl Host for NoStats {
    fn count(&self, _: Counter) {}

    fn has_logins(&self) -> bool {
        true
    }

    fn stats(&self, _: StatsGroup) -> Vec<(&'static str, String)> {
        Vec::new()
    }
}

/// Every request is answered, and the replies do not depend on how the bytes were delivered in either direction.
pub fn check(choice: u8, requests: &[u8]) {
    let needs_login = choice >= 0xe0;
    let piece = 1 + usize::from(choice & 0x1f);
    assert_eq!(replies(requests, piece, needs_login), replies(requests, usize::MAX, needs_login));
}

fn replies(requests: &[u8], piece: usize, needs_login: bool) -> Vec<u8> {
    let engine = Engine::new(EngineOptions { databases: 1, in_cluster: false, hash_seed: 1 });
    let mut codec = Codec::new(1);
    if needs_login {
        codec.require_login();
    }
    let mut unread = Vec::new();
    let mut out = Vec::new();
    for bytes in requests.chunks(piece) {
        unread.extend_from_slice(bytes);
        let mut was_paused = true;
        while was_paused {
            let mut resp = Vec::new();
            unread.drain(..codec.read_requests(&unread, MAX_ITEM_SIZE, &NoStats, &mut resp));
            was_paused = codec.progress() == Progress::Paused;
            codec.write_replies(b"", &NoStats, &mut out);
            for bytes in run(&engine, resp).chunks(piece) {
                codec.write_replies(bytes, &NoStats, &mut out);
            }
            assert_ne!(codec.progress(), Progress::Paused);
            assert!(!codec.has_silent_write());
        }
    }
    out
}

/// The engine's replies. The commands of the node all succeed.
fn run(engine: &Engine, mut resp: Vec<u8>) -> Vec<u8> {
    let mut stats = Stats::default();
    let mut rng = Rng::new(1);
    let mut cx = Context::new(Timestamp(1_000), &NoEffects, &mut stats, &mut rng);
    let mut out = Vec::new();
    let mut at = 0;
    while at < resp.len() {
        let mut spans = Vec::new();
        let decoded = Decoder::default().decode(&mut resp, at, &Limits::default(), &mut spans);
        let Ok(Decoded::Request { end }) = decoded else { panic!("the codec wrote no request: {decoded:?}") };
        at = end;
        let args = Args::new(&resp, &spans);
        match lookup(args.at(0)).expect("a command").handler {
            Handler::Data(command) => {
                let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2);
                let slot = Slot::of_key(args.at(1));
                engine.execute(&mut cx, 0, command, args, slot, &mut reply).expect("gates are open");
            }
            _ => out.extend_from_slice(b"+OK\r\n"),
        }
    }
    out
}
