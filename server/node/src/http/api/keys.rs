//! The answers that contain users' data: keys, arguments and client names, each filtered by the viewer's permissions.
//!
//! Keys are bytes. They are shown as UTF-8 where they are valid, and with `\xNN` escapes elsewhere.

use std::cmp::Reverse;

use nuthatch_acl::full_name;
use nuthatch_proto::command_table::Handler;
use nuthatch_proto::resp::args::OwnedArgs;
use nuthatch_proto::rpc::SlowCommandReport;
use nuthatch_proto::slot::Slot;
use serde_json::{Value, json};

use super::{Answers, tenths};
use crate::http::auth::{Viewer, command_of};
use crate::telemetry::escape::text;
use crate::telemetry::slowlog::may_be_abridged;

const KEYS_SHOWN: usize = 20;
const SLOW_COMMANDS_SHOWN: usize = 64;

/// A pattern could match the beginning of a key and not the whole.
fn may_see(viewer: &Viewer, key: &[u8], is_truncated: bool) -> bool {
    viewer.0.may_read_all_keys() || (!is_truncated && viewer.0.may_read_key(key))
}

/// A key that several nodes serve has an entry for each.
pub(super) fn hot(answers: &Answers, viewer: &Viewer) -> Value {
    let found =
        answers.reports().flat_map(|(answer, report)| report.hot_keys.iter().map(move |key| (answer, key)));
    let mut found: Vec<_> = found.filter(|(_, key)| may_see(viewer, &key.key, key.truncated)).collect();
    found.sort_by(|(_, a), (_, b)| b.rate.total_cmp(&a.rate));
    let keys = found.iter().take(KEYS_SHOWN).map(|(answer, key)| {
        json!({
            "key": text(&key.key), "truncated": key.truncated,
            "slot": (!key.truncated).then(|| Slot::of_key(&key.key).number()),
            "requests_per_second": tenths(key.rate), "node": answer.node,
        })
    });
    json!({ "keys": keys.collect::<Value>(), "unreachable": answers.unreachable() })
}

pub(super) fn big(answers: &Answers, viewer: &Viewer) -> Value {
    let found =
        answers.reports().flat_map(|(answer, report)| report.big_keys.iter().map(move |key| (answer, key)));
    let mut found: Vec<_> = found.filter(|(_, key)| may_see(viewer, &key.key, key.truncated)).collect();
    found.sort_by_key(|(_, key)| Reverse(key.bytes));
    let keys = found.iter().take(KEYS_SHOWN).map(|(answer, key)| {
        json!({
            "key": text(&key.key), "truncated": key.truncated, "db": key.db, "slot": key.slot,
            "type": key.kind, "bytes": key.bytes, "node": answer.node,
        })
    });
    let is_scanning = answers.reports().any(|(_, report)| report.big_keys_partial);
    json!({ "keys": keys.collect::<Value>(), "partial": is_scanning, "unreachable": answers.unreachable() })
}

pub(super) fn slow_log(answers: &Answers, viewer: &Viewer) -> Value {
    let entries = answers
        .reports()
        .flat_map(|(answer, report)| report.slow_commands.iter().map(move |one| (answer, one)));
    let mut entries: Vec<_> = entries.collect();
    entries.sort_by_key(|(_, entry)| Reverse(entry.time));
    let sees_clients = viewer.may_run("client|list");
    let entries = entries.iter().take(SLOW_COMMANDS_SHOWN).map(|(answer, entry)| {
        let (command, arguments) = request(entry, viewer);
        let client =
            sees_clients.then(|| json!({ "address": entry.client_address, "name": entry.client_name }));
        json!({
            "time": entry.time, "microseconds": entry.microseconds, "node": answer.node,
            "command": command, "arguments": arguments, "client": client,
        })
    });
    json!({ "entries": entries.collect::<Value>(), "unreachable": answers.unreachable() })
}

/// The command's name, and its arguments if the viewer may read every key that they could concern.
fn request(entry: &SlowCommandReport, viewer: &Viewer) -> (String, Option<Vec<String>>) {
    let words: OwnedArgs = entry.words.iter().collect();
    let args = words.as_args();
    let Some(spec) = command_of(args) else { return ("unknown".to_owned(), None) };
    let has_known_keys =
        matches!(spec.handler, Handler::Data(_)) && spec.arity_ok(args.len()) && !may_be_abridged(args);
    let is_shown = viewer.0.may_read_all_keys() || (has_known_keys && viewer.0.may_read_keys_of(spec, args));
    let name = full_name(spec);
    let arguments = is_shown.then(|| args.iter().skip(name.split('|').count()).map(text).collect());
    (name, arguments)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nuthatch_acl::{Options, User};

    use super::*;

    fn viewer(rules: &str) -> Viewer {
        Viewer(Arc::new(User::parse(rules.as_bytes(), Options::default()).unwrap()))
    }

    #[test]
    fn binary_keys_become_printable() {
        assert_eq!(text(b"gr\xc3\xb6\xc3\x9fe:\xff\n<b>"), "größe:\\xff\\n<b>");
    }

    #[test]
    fn a_truncated_key_needs_access_to_all_keys() {
        assert!(may_see(&viewer("~*:public"), b"a:public", false));
        assert!(!may_see(&viewer("~*:public"), b"a:public", true));
        assert!(may_see(&viewer("%R~*"), b"a:public", true));
        assert!(!may_see(&viewer("%W~*"), b"a:public", false));
    }

    #[test]
    fn arguments_need_read_access_to_all_their_keys() {
        let is_shown = |rules: &str, line: &str| {
            let words = line.split(' ').map(|word| word.to_owned().into()).collect();
            request(&SlowCommandReport { words, ..Default::default() }, &viewer(rules)).1.is_some()
        };
        let many = format!("MGET{}", " app:1".repeat(31));
        for line in ["SET app:1 value", "MGET app:1 app:2", "OBJECT ENCODING app:1"] {
            assert!(is_shown("%R~app:*", line), "{line}");
        }
        for line in
            ["MGET app:1 other", "SORT app:1 GET other:*", "EVAL script 1 app:1", "KEYS other*", "SET", &many]
        {
            assert!(!is_shown("%R~app:*", line) && is_shown("%R~*", line), "{line}");
        }
    }
}
