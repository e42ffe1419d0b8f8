//! Calls that the inner crates may not make, and words that no crate may contain.
//!
//! The engine and the cluster crate receive time, seeds and bytes and return outputs; a clock, a die, a socket, a file
//! or a thread inside would make their tests luck. Clippy bans most of these calls by path (`clippy.toml` beside each
//! crate); this finds what hides behind an alias or a macro, and needs no compiler.

use super::Finding;
use super::source::Source;

/// A word and what to use instead.
type Ban = (&'static str, &'static str);

/// Not in the code of the engine and the cluster crate, their tests excepted.
const INNER: [Ban; 18] = [
    ("Instant::now", "take the time as a parameter"),
    ("SystemTime::now", "take the time as a parameter"),
    ("thread_rng", "take a seed as a parameter"),
    ("rand", "take a seed as a parameter"),
    ("getrandom", "take a seed as a parameter"),
    ("RandomState", "use a hasher with a given seed"),
    ("thread::spawn", "return an output that the node acts on"),
    ("thread::sleep", "return a deadline that the node waits for"),
    ("println!", "return an event that the node reports"),
    ("eprintln!", "return an event that the node reports"),
    ("print!", "return an event that the node reports"),
    ("std::net", "take bytes, return bytes"),
    ("std::fs", "return what is to be persisted"),
    ("std::env", "take the setting as a parameter"),
    ("std::process", "return an error"),
    ("tokio", "stay synchronous; the node owns the runtime"),
    ("tracing", "return an event that the node reports"),
    ("static mut", "keep state in a value with one owner"),
];

/// Not in the cluster crate besides, for every node must compute the same.
const CLUSTER: [Ban; 2] = [
    ("HashMap", "use BTreeMap: its order is the same everywhere"),
    ("HashSet", "use BTreeSet: its order is the same everywhere"),
];

/// Not in the replication log: the disk subscribes to it.
const EFFECT_LOG: [Ban; 2] =
    [("disk", "tell the log's `Subscriber`"), ("nuthatch_storage", "tell the log's `Subscriber`")];

/// Not in any code.
const EVERYWHERE: [Ban; 5] = [
    ("todo!", "finish it, or return an error that says what is missing"),
    ("unimplemented!", "finish it, or return an error that says what is missing"),
    ("dbg!", "remove it"),
    ("#[ignore]", "fix the test, or name what it needs: #[ignore = \"needs ...\"]"),
    ("#[allow(", "use #[expect(..., reason = \"...\")]"),
];

/// Not in the server, tests excepted: the `.proto` files hold the whole schema.
const MESSAGES: [Ban; 2] = [
    ("#[prost(", "declare the message in a .proto file"),
    ("prost::encoding", "declare the message in a .proto file"),
];

/// The files that may contain `unsafe`, each for a reason that its header argues.
const UNSAFE_FILES: [&str; 20] = [
    // One system call between fork and exec.
    "cluster-tests/harness/src/launch.rs",
    // Calls into the scheduler's preloaded library.
    "cluster-tests/harness/src/simulation/library.rs",
    // One call of a function that needs AVX2.
    "server/search/src/vector/kernel.rs",
    // Pointers of six bytes, for small collections.
    "server/engine/src/value/narrow.rs",
    // One allocation per key, with its value and its deadline.
    "server/engine/src/store/entry.rs",
    // One call of zstd that has no safe wrapper.
    "server/engine/src/store/codec.rs",
    // Workers that borrow from their caller.
    "server/storage/src/workers.rs",
    // Hints to the processor.
    "server/engine/src/base/prefetch.rs",
    // Lua's C API, for calls and for their values.
    "server/lua/src/machine.rs",
    "server/lua/src/stack.rs",
    // An interpreter that moves between threads.
    "server/lua/src/vm/shared.rs",
    // The allocator's interface is unsafe.
    "server/node/src/sys/allocator.rs",
    "server/node/src/sys/slabs.rs",
    // The slab allocator, and its tests.
    "server/slab/src/pages.rs",
    "server/slab/src/slabs.rs",
    "server/slab/src/slabs/tests.rs",
    // The kernel is asked to copy memory into huge pages.
    "server/node/src/sys/full_memory.rs",
    // `daemonize` forks and replaces the standard streams.
    "server/node/src/sys/daemon.rs",
    // What runs before `main`.
    "server/node/src/sys/before_main.rs",
    // One call of tokio that has no safe form.
    "server/node/src/sys/polling.rs",
];

/// The server's files that may have thread-locals. A request's state belongs in its session or its memory, where a wait keeps it.
const THREAD_LOCAL_FILES: [&str; 17] = [
    // The replication thread's state, for the hooks of its runtime.
    "server/node/src/cluster/replication/exchange.rs",
    // The allocator's counts and caches.
    "server/node/src/sys/allocator.rs",
    "server/node/src/sys/slabs.rs",
    "server/slab/src/placement.rs",
    // The running request's memory, for callbacks that are plain function pointers.
    "server/node/src/sys/headroom.rs",
    "server/lua/src/machine.rs",
    // The thread's timers, and what it is doing if it stalls or panics.
    "server/node/src/sys/timer.rs",
    "server/node/src/sys/workers.rs",
    "server/node/src/sys/panics.rs",
    "server/node/src/telemetry/stalls.rs",
    // Counters and buffers that threads must not share.
    "server/engine/src/base/work.rs",
    "server/engine/src/store/account.rs",
    "server/engine/src/store/codec.rs",
    "server/engine/src/store/compression.rs",
    "server/engine/src/store/indexes.rs",
    // The locks that the thread holds or spins for.
    "server/engine/src/engine/standstill/held.rs",
    "server/engine/src/store/slot/cell.rs",
];

/// The files that may tell one kind of wait from another.
const WAIT_FILES: [&str; 2] = ["server/node/src/state/deferral.rs", "server/node/src/net/connection/wait.rs"];

/// All bans over all sources.
pub fn check(sources: &[Source]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for source in sources {
        let inner = ["server/engine/src/", "server/cluster/src/", "server/budget/src/"]
            .iter()
            .any(|room| source.path.starts_with(room));
        if inner {
            search(source, &INNER, false, &mut findings);
        }
        if source.path.starts_with("server/cluster/src/") {
            search(source, &CLUSTER, false, &mut findings);
        }
        if source.path.starts_with("server/node/src/effects/log") {
            search(source, &EFFECT_LOG, true, &mut findings);
        }
        let is_server =
            ["server/", "proto/src/", "client/src/"].iter().any(|folder| source.path.starts_with(folder));
        if is_server && source.path.contains("/src/") {
            search(source, &MESSAGES, false, &mut findings);
        }
        if source.path.starts_with("server/") && !THREAD_LOCAL_FILES.contains(&source.path.as_str()) {
            let ban = ("thread_local!", "pass the value, or name the file here with a reason");
            search(source, &[ban], false, &mut findings);
        }
        if source.path.starts_with("server/node/src/") && !WAIT_FILES.contains(&source.path.as_str()) {
            search_wait_comparisons(source, &mut findings);
        }
        search(source, &EVERYWHERE, true, &mut findings);
        search(
            source,
            &[("#![allow(", "use #[expect(..., reason = \"...\")] where it is needed")],
            true,
            &mut findings,
        );
        if !UNSAFE_FILES.contains(&source.path.as_str()) {
            search(
                source,
                &[("unsafe", "do without, or name the file here with a reason")],
                true,
                &mut findings,
            );
        }
    }
    findings
}

fn search(source: &Source, bans: &[Ban], in_tests: bool, findings: &mut Vec<Finding>) {
    for (word, instead) in bans {
        for offset in source.words(word).filter(|&offset| in_tests || !source.is_test(offset)) {
            findings.push(Finding::new(&source.path, source.line(offset), format!("`{word}`: {instead}")));
        }
    }
}

/// Finds a kind of wait in a comparison or a pattern. Commands only construct them.
fn search_wait_comparisons(source: &Source, findings: &mut Vec<Finding>) {
    for kind in ["Deferral::", "Condition::"] {
        for offset in source.words(kind).filter(|&offset| !source.is_test(offset)) {
            let before = source.code[..offset].rsplit('\n').next().unwrap_or_default();
            let after = source.code[offset + kind.len()..].lines().next().unwrap_or_default();
            let is_variant = after.starts_with(char::is_uppercase);
            let is_compared = ["== ", "!= "].iter().any(|operator| before.ends_with(operator));
            let is_pattern = before.contains("matches!(") || after.contains(" =>") || after.contains(" = ");
            if is_variant && (is_compared || is_pattern) {
                let message =
                    format!("`{kind}`: only `net/connection/wait.rs` tells the kinds of wait apart");
                findings.push(Finding::new(&source.path, source.line(offset), message));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check_text(path: &str, text: &str, expected: &[(usize, &str)]) {
        let findings = check(&[Source::new(path, text)]);
        let found: Vec<_> =
            findings.iter().map(|f| (f.line, f.message.split('`').nth(1).unwrap_or(""))).collect();
        assert_eq!(found, expected, "{text}");
    }

    #[test]
    fn a_clock_is_found_in_the_inner_crates_only() {
        let text = "fn a() {\n    let t = std::time::Instant::now();\n}";
        check_text("server/engine/src/a.rs", text, &[(2, "Instant::now")]);
        check_text("server/cluster/src/a.rs", text, &[(2, "Instant::now")]);
        check_text("server/node/src/a.rs", text, &[]);
    }

    #[test]
    fn a_wait_is_made_anywhere_and_examined_in_one_place() {
        let path = "server/node/src/dispatch/a.rs";
        check_text(path, "session.retry(Condition::Memory)", &[]);
        check_text(path, "has_deferral(Deferral::holds_pushes)", &[]);
        for text in ["a == Condition::Step", "matches!(a, Condition::Step)", "let Some(Condition::Step) = a"]
        {
            check_text(path, text, &[(1, "Condition::")]);
            check_text(WAIT_FILES[1], text, &[]);
        }
        check_text(path, "Deferral::Retry(_) => 1,", &[(1, "Deferral::")]);
        check_text(path, "thread_local!(static A: u8 = 0);", &[(1, "thread_local!")]);
    }

    #[test]
    fn every_inner_ban_can_fail() {
        for (word, _) in INNER {
            check_text("server/engine/src/a.rs", &format!("{word}(x)"), &[(1, word)]);
        }
        for (word, _) in CLUSTER {
            check_text("server/cluster/src/a.rs", &format!("let x: {word}<u8>;"), &[(1, word)]);
        }
    }

    /// Closes an attribute that the word leaves open.
    fn balanced(word: &str) -> String {
        if word.ends_with('(') { format!("{word}x)]") } else { word.to_owned() }
    }

    #[test]
    fn the_server_declares_no_messages_in_rust() {
        for (word, _) in MESSAGES {
            check_text("server/node/src/a.rs", &balanced(word), &[(1, word)]);
        }
    }

    #[test]
    fn every_general_ban_can_fail_even_in_tests() {
        for (word, _) in EVERYWHERE {
            let text = format!("#[cfg(test)]\nmod tests {{\n    {}\n}}", balanced(word));
            check_text("client/src/a.rs", &text, &[(3, word)]);
        }
        check_text("client/src/a.rs", "#![allow(unused)]", &[(1, "#![allow(")]);
        check_text("server/engine/src/store/other.rs", "unsafe { x() }", &[(1, "unsafe")]);
    }

    #[test]
    fn words_in_texts_and_tests_are_no_calls() {
        check_text(
            "server/engine/src/a.rs",
            "// Instant::now()\nlet s = \"SystemTime::now\"; operand(brand);",
            &[],
        );
        check_text("server/engine/src/a.rs", "#[cfg(test)]\nmod tests { fn a() { thread::spawn(b); } }", &[]);
    }
}
