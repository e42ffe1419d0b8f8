//! SLOWLOG and COMMANDLOG: the commands that took long, or had a large request or reply.
//!
//! They are kept by `telemetry/slowlog`; here they are only counted, listed and forgotten.

use nuthatch_proto::command_table::NodeCommand;
use nuthatch_proto::resp::ReplyWriter;
use nuthatch_proto::resp::number::parse_integer;

use super::{Call, wrong_subcommand};
use crate::state::Node;
use crate::telemetry::slowlog::Slowlog;

/// How many entries are listed unless a number is given.
const LISTED: i64 = 10;

pub(super) fn run(command: NodeCommand, call: &Call<'_>, reply: &mut ReplyWriter<'_>) {
    use NodeCommand as C;
    let (node, args) = (call.node, call.args);
    let is_slowlog = matches!(command, C::SlowlogGet | C::SlowlogLen | C::SlowlogReset);
    if is_slowlog && args.len() > 3 {
        return reply.error_bytes(&wrong_subcommand("SLOWLOG", args));
    }
    let Some(log) = log(node, if is_slowlog { b"slow" } else { args.at(args.len() - 1) }) else {
        return reply.error("ERR type should be one of the following: slow, large-request, large-reply");
    };
    if matches!(command, C::SlowlogGet | C::CommandlogGet) {
        get(log, args.get(2), reply);
    } else if matches!(command, C::SlowlogLen | C::CommandlogLen) {
        reply.count(log.len());
    } else {
        log.reset();
        reply.ok();
    }
}

/// The log of that type, trimmed: its limit may have become smaller since its last entry.
fn log<'a>(node: &'a Node, name: &[u8]) -> Option<&'a Slowlog> {
    let (telemetry, settings) = (&node.telemetry, node.config.settings());
    let (log, max_len) = match &name.to_ascii_lowercase()[..] {
        b"slow" => (&telemetry.slowlog, settings.slowlog.max_len),
        b"large-request" => (&telemetry.large_requests, settings.slowlog.requests_max_len),
        b"large-reply" => (&telemetry.large_replies, settings.slowlog.replies_max_len),
        _ => return None,
    };
    log.trim(max_len);
    Some(log)
}

fn get(log: &Slowlog, count: Option<&[u8]>, reply: &mut ReplyWriter<'_>) {
    let count = count.map_or(Some(LISTED), parse_integer).filter(|&count| count >= -1);
    let Some(count) = count else { return reply.error("ERR count should be greater than or equal to -1") };
    // -1, all of them, is no number of things.
    let entries = log.newest(usize::try_from(count).unwrap_or(usize::MAX));
    reply.array(entries.len());
    for entry in entries {
        reply.array(6);
        for number in [entry.id, entry.time, entry.amount] {
            reply.integer(i64::try_from(number).unwrap_or(i64::MAX));
        }
        reply.array(entry.words.len());
        entry.words.iter().for_each(|word| reply.bulk(word));
        reply.bulk(entry.address.as_bytes());
        reply.bulk(entry.name.as_bytes());
    }
}
