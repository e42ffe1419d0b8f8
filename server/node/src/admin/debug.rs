//! DEBUG: what tests ask of a server, if `enable-debug-command` lets them.
//!
//! Here are the subcommands that test suites use. What concerns only Redis's own insides is accepted and does nothing; what
//! would end the process on purpose is not there. SLEEP holds up all who send commands, but no other node of a cluster.

mod dataset;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::{self, Builder};
use std::time::Duration;

use nuthatch_config::parse_memory;
use nuthatch_engine::{EffectSink, Engine, NoEffects, Rng, Stats};
use nuthatch_proto::command_table::DataCommand;
use nuthatch_proto::glob::{Case, matches};
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::resp::number::parse_integer;
use nuthatch_proto::resp::{Args, Protocol, ReplyWriter};
use nuthatch_proto::slot::Slot;
use tokio::sync::oneshot;

use super::cluster::Change;
use super::{Call, text, wrong_subcommand};
use crate::state::deferral::{Flow, Rules};
use crate::state::role::LOADING;

/// Beyond this a sleep is a mistake.
const SLEEP_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The longest text that STRINGMATCH-LEN makes.
const MATCHED_MAX: usize = 1024 * 1024;

/// The largest QUICKLIST-PACKED-THRESHOLD.
const PACKED_MAX: u64 = (1 << 32) - (1 << 20);

/// What DUMP puts behind a value: two bytes of version, eight of checksum; and one byte of type before it.
const DUMP_FRAME: usize = 11;

const HELP: [&str; 32] = [
    "DEBUG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CHANGE-REPL-ID",
    "    Accepted for compatibility; has no effect.",
    "DIGEST",
    "    Replies with a digest of all data: equal data, equal digest.",
    "DIGEST-VALUE <key> [<key> ...]",
    "    Replies with a digest of each key's value.",
    "HIDDEN-KEYS",
    "    Counts the keys in slots that this node does not serve.",
    "HTSTATS <dbid> [full]",
    "    Reports a database's key count as hash table statistics.",
    "HTSTATS-KEY <key> [full]",
    "    Reports the number of elements in a key's hash table.",
    "METADATA [GET | SET <value>]",
    "    Reads or sets a cluster-wide test register, and reports its Raft log index.",
    "OBJECT <key>",
    "    Describes a key's value.",
    "POPULATE <count> [<prefix>] [<size>]",
    "    Creates string keys named key:<num> or <prefix>:<num>, skipping existing ones.",
    "PROTOCOL <type>",
    "    Replies with a value of that type.",
    "RECOUNT-MEMORY",
    "    Adds up the memory of all keys in the selected database.",
    "SDSLEN <key>",
    "    Reports the length and allocated size of a key and its string value.",
    "SET-ACTIVE-EXPIRE <0|1>",
    "    Turns background expiry on or off. Expired keys are always removed on access.",
    "SLEEP <seconds>",
    "    Blocks the server for the given number of seconds.",
    "STRINGMATCH-LEN <len> <pattern>",
    "    Matches a pattern against a text of that length.",
    "HELP",
];

pub(super) fn run(call: Call<'_>, reply: &mut ReplyWriter<'_>) -> Flow {
    let permission = call.node.config.settings().debug_command;
    if !permission.is_given_to(call.session.client.addr.ip()) {
        reply.error(
            "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from \
             a local connection, otherwise you need to set this option in the configuration file, and then restart the \
             server.",
        );
        return Flow::Done;
    }
    let args = call.args;
    let name = args.at(1).to_ascii_lowercase();
    match (name.as_slice(), args.len()) {
        (b"sleep", 3) if call.session.executing => sleep_here(args, reply),
        (b"sleep", 3) => {
            return call.session.finish(Rules::Work, async |call| {
                sleep(&call.node.engine, call.args, call.reply).await;
                Flow::Done
            });
        }
        (b"metadata", 2..=4) => return super::change(Change::DebugMetadata, &call, reply),
        (b"help", 2) => help(reply),
        (b"digest", 2) => dataset::digest(&call, reply),
        (b"digest-value", 2..) => dataset::digest_values(&call, reply),
        (b"hidden-keys", 2) => dataset::hidden_keys(&call, reply),
        (b"recount-memory", 2) => reply.count(call.node.engine.recount_memory(call.session.db) as usize),
        (b"htstats", 3..=4) => dataset::table_of_database(&call, reply),
        (b"htstats-key", 3..=4) => dataset::table_of_key(&call, reply),
        (b"reload" | b"populate", _)
            if call.node.engine.is_passive()
                || call.node.effects.is_logged()
                || call.node.effects.is_paired() =>
        {
            reply.error(
                "ERR Not allowed on a replica or a node with replicas: this command is not replicated",
            );
        }
        (b"reload" | b"populate", _) if call.node.role.is_loading() => reply.error(LOADING),
        (b"reload", _) => return super::persistence::reload(&call, reply),
        (b"object", 3..) => object(&call, reply),
        (b"sdslen", 3) => lengths(&call, reply),
        (b"listpack", 3) => structure(&call, "listpack", reply),
        (b"quicklist", 3..=4) => structure(&call, "quicklist", reply),
        (b"populate", 3..=5) => dataset::populate(&call, reply),
        (b"protocol", 3) => protocol(args.at(2), reply),
        (b"set-disable-deny-scripts", 3) => {
            call.node.scripts.undenied.store(parse_integer(args.at(2)) == Some(1), Ordering::Relaxed);
            reply.ok();
        }
        (b"set-active-expire", 3) => {
            call.node.active_expire.store(parse_integer(args.at(2)) != Some(0), Ordering::Relaxed);
            reply.ok();
        }
        (b"quicklist-packed-threshold", 3) => packed_threshold(args, reply),
        (b"stringmatch-len", 4) => string_match(args, reply),
        (b"config-rewrite-force-all", 2) => super::config::rewrite(call, reply),
        (b"change-repl-id", _) => {
            call.node.effects.feed.dismiss();
            reply.ok();
        }
        (b"error", 3) => reply.error_bytes(args.at(2)),
        (b"log", 3) => {
            tracing::warn!("DEBUG LOG: {}", text(args.at(2)));
            reply.ok();
        }
        (b"loadaof" | b"pause-cron" | b"replybuffer" | b"set-disable-deny-scripts", _)
        | (b"dict-resizing" | b"client-eviction", 3)
        | (
            b"client-enforce-reply-list" | b"replicate" | b"aof-flush-sleep" | b"stop-writes-on-bgsave-error",
            3,
        ) => {
            reply.ok();
        }
        _ => reply.error_bytes(&wrong_subcommand("DEBUG", args)),
    }
    Flow::Done
}

fn help(reply: &mut ReplyWriter<'_>) {
    reply.array(HELP.len() + 1);
    HELP.iter().for_each(|line| reply.simple(line));
    reply.simple("    Returns this help.");
}

/// How long DEBUG SLEEP sleeps: as C's `strtod` does, what is no number is nought.
fn length_of(args: Args<'_>) -> Duration {
    let seconds: f64 = std::str::from_utf8(args.at(2)).ok().and_then(|s| s.parse().ok()).unwrap_or(0.0);
    Duration::try_from_secs_f64(seconds.max(0.0)).unwrap_or(SLEEP_MAX).min(SLEEP_MAX)
}

/// DEBUG SLEEP: everybody waits. What sleeps is a thread of its own, so that those who serve clients wait for their turn, and
/// none holds one.
async fn sleep(engine: &Arc<Engine>, args: Args<'_>, reply: &mut ReplyWriter<'_>) {
    let (engine, length) = (Arc::clone(engine), length_of(args));
    let (ended, end) = oneshot::channel::<()>();
    let sleeper = Builder::new().name("sleep".to_owned()).spawn(move || {
        engine.stand_still(|| thread::sleep(length));
        drop(ended);
    });
    match sleeper {
        Ok(_) => {
            // It says nothing but that it is over.
            let _ = end.await;
            reply.ok();
        }
        Err(error) => reply.error(&format!("ERR {error}")),
    }
}

/// DEBUG SLEEP within a transaction: everybody waits.
fn sleep_here(args: Args<'_>, reply: &mut ReplyWriter<'_>) {
    thread::sleep(length_of(args));
    reply.ok();
}

/// Asks the engine for something about a key, which is no use of the key; its reply in RESP.
fn ask(call: &Call<'_>, command: DataCommand, words: &[&[u8]], key: &[u8]) -> Vec<u8> {
    run_on_key(call, &NoEffects, command, words, key)
}

fn run_on_key(
    call: &Call<'_>,
    effects: &dyn EffectSink,
    command: DataCommand,
    words: &[&[u8]],
    key: &[u8],
) -> Vec<u8> {
    let (mut stats, mut rng) = (Stats::default(), Rng::new(0));
    let mut cx = call.node.effects.clock.offsets().context(call.now, effects, &mut stats, &mut rng);
    cx.no_touch = true;
    // Replicas and the append log would not hear of a removal.
    cx.keep_expired = !effects.listens();
    // As in Redis, a key can be inspected until it is removed.
    cx.sees_expired = !effects.listens();
    let args: OwnedArgs = words.iter().collect();
    let mut out = Vec::new();
    let mut reply = ReplyWriter::new(&mut out, Protocol::Resp2);
    let slot = Slot::of_key(key);
    match call.node.engine.execute(&mut cx, call.session.db, command, args.as_args(), slot, &mut reply) {
        Ok(_) => out,
        Err(_) => Vec::new(),
    }
}

/// The lines of a reply: its header and, for a string, the string.
fn second_line(reply: &[u8]) -> String {
    let mut lines = reply.split(|&byte| byte == b'\n');
    lines.next();
    text(lines.next().unwrap_or_default()).trim_end().to_owned()
}

fn object(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    let key = call.args.at(2);
    let encoding = second_line(&ask(call, DataCommand::ObjectEncoding, &[b"object", b"encoding", key], key));
    if encoding.is_empty() {
        return reply.error("ERR no such key");
    }
    let dumped = ask(call, DataCommand::Dump, &[b"dump", key], key);
    // The header of the reply names the length of the payload.
    let length: usize =
        text(dumped.get(1..).unwrap_or_default().split(|&b| b == b'\r').next().unwrap_or_default())
            .parse()
            .unwrap_or(0);
    let idle = ask(call, DataCommand::ObjectIdleTime, &[b"object", b"idletime", key], key);
    let idle = text(&idle).trim().trim_start_matches(':').parse::<u64>().unwrap_or(0);
    let last_use = call.node.engine.last_use(call.session.db, key, call.node.time()).unwrap_or(call.now);
    reply.simple(&format!(
        "Value at:0x0 refcount:1 encoding:{encoding} serializedlength:{} lru:{} lru_seconds_idle:{idle}",
        length.saturating_sub(DUMP_FRAME),
        (last_use.0 / 1000) & 0xff_ffff,
    ));
}

/// A key and its string lie in one piece of memory, which is as long as they need: nothing of it is available.
fn lengths(call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    let key = call.args.at(2);
    let encoding = second_line(&ask(call, DataCommand::ObjectEncoding, &[b"object", b"encoding", key], key));
    match encoding.as_str() {
        "" => return reply.error("ERR no such key"),
        "raw" | "embstr" => {}
        _ => return reply.error("ERR Not an sds encoded string."),
    }
    let number = |command, words: &[&[u8]]| {
        text(&ask(call, command, words, key)).trim().trim_start_matches(':').parse().unwrap_or(0)
    };
    let value: usize = number(DataCommand::StrLen, &[b"strlen", key]);
    let both: usize = number(DataCommand::MemoryUsage, &[b"memory", b"usage", key]);
    reply.simple(&format!(
        "key_sds_len:{0}, key_sds_avail:0, key_zmalloc: {0}, val_sds_len:{value}, val_sds_avail:0, val_zmalloc: {1}",
        key.len(),
        both.saturating_sub(key.len()),
    ));
}

/// There are no such nodes of lists here; the number is looked at all the same.
fn packed_threshold(args: Args<'_>, reply: &mut ReplyWriter<'_>) {
    match parse_memory(&text(args.at(2))) {
        Some(..=PACKED_MAX) => reply.ok(),
        _ => reply.error("ERR argument must be a memory value bigger than 1 and smaller than 4gb"),
    }
}

/// Whether a value is such a structure: what Redis prints on its own output is not to be had.
fn structure(call: &Call<'_>, wanted: &str, reply: &mut ReplyWriter<'_>) {
    let key = call.args.at(2);
    let encoding = second_line(&ask(call, DataCommand::ObjectEncoding, &[b"object", b"encoding", key], key));
    if encoding.is_empty() {
        reply.error("ERR no such key");
    } else if encoding == wanted {
        reply.ok();
    } else {
        reply.error(&format!("ERR Not a {wanted} encoded object."));
    }
}

fn string_match(args: Args<'_>, reply: &mut ReplyWriter<'_>) {
    let length =
        parse_integer(args.at(2)).and_then(|n| usize::try_from(n).ok()).filter(|&n| n <= MATCHED_MAX);
    match length {
        Some(length) => {
            let matched = matches(args.at(3), &vec![b'x'; length], Case::Sensitive);
            tracing::debug!(%matched, "DEBUG STRINGMATCH-LEN finished");
            reply.ok();
        }
        None => reply.error(super::NOT_INTEGER),
    }
}

/// A reply of each type, with Redis's values.
#[expect(clippy::approx_constant, reason = "the reply is Redis's, and not pi")]
fn protocol(kind: &[u8], reply: &mut ReplyWriter<'_>) {
    match kind.to_ascii_lowercase().as_slice() {
        b"string" => reply.bulk(b"Hello World"),
        b"integer" => reply.integer(12345),
        b"double" => reply.double(3.141),
        b"null" => reply.null(),
        b"array" => {
            reply.array(3);
            (0..3).for_each(|n| reply.integer(n));
        }
        b"set" => {
            reply.set(3);
            (0..3).for_each(|n| reply.integer(n));
        }
        b"map" => {
            reply.map(3);
            for n in 0..3 {
                reply.integer(n);
                reply.boolean(n == 1);
            }
        }
        b"attrib" => {
            if reply.protocol() == Protocol::Resp3 {
                reply.raw(b"|1\r\n$14\r\nkey-popularity\r\n*2\r\n$7\r\nkey:123\r\n:90\r\n");
            }
            reply.bulk(b"Some real reply following the attribute");
        }
        b"push" => match reply.protocol() {
            Protocol::Resp2 => reply.error("ERR RESP2 is not supported by this command"),
            Protocol::Resp3 => {
                reply.push(2);
                reply.bulk(b"server-cpu-usage");
                reply.integer(42);
                // A push is no reply: the client goes on waiting for one.
                reply.bulk(b"Some real reply following the push reply");
            }
        },
        b"verbatim" => reply.verbatim("txt", b"This is a verbatim\nstring"),
        b"true" => reply.boolean(true),
        b"false" => reply.boolean(false),
        b"bignum" => match reply.protocol() {
            Protocol::Resp3 => reply.raw(b"(1234567999999999999999999999999999999\r\n"),
            Protocol::Resp2 => reply.bulk(b"1234567999999999999999999999999999999"),
        },
        _ => reply.error(
            "ERR Wrong protocol type name. Please use one of the following: \
             string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleeps_are_as_long_as_strtod_says() {
        for (text, expected) in [("0.5", 500), ("x", 0), ("-1", 0), ("nan", 0)] {
            let args: OwnedArgs = ["debug", "sleep", text].into_iter().collect();
            assert_eq!(length_of(args.as_args()), Duration::from_millis(expected), "{text}");
        }
        let args: OwnedArgs = ["debug", "sleep", "1e300"].into_iter().collect();
        assert_eq!(length_of(args.as_args()), SLEEP_MAX);
    }

    #[test]
    fn each_type_is_written_as_the_protocol_has_it() {
        let written = |protocol_version, kind: &str| {
            let mut out = Vec::new();
            protocol(kind.as_bytes(), &mut ReplyWriter::new(&mut out, protocol_version));
            String::from_utf8(out).expect("text")
        };
        assert_eq!(written(Protocol::Resp2, "MAP"), "*6\r\n:0\r\n:0\r\n:1\r\n:1\r\n:2\r\n:0\r\n");
        assert_eq!(written(Protocol::Resp3, "bignum"), "(1234567999999999999999999999999999999\r\n");
        assert!(written(Protocol::Resp3, "attrib").starts_with("|1\r\n"));
        assert!(written(Protocol::Resp2, "x").starts_with("-ERR Wrong protocol type name."));
    }
}
