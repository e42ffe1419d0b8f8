//! The layers of the node and of the engine: a module may use only the modules below it.
//!
//! Every path that starts with `crate` or `super` is resolved. A module that is missing from the table is a finding, and so is
//! a path through the re-exports of `lib.rs`. The node's tests are checked too; the engine's drive every layer by commands.

use std::collections::BTreeMap;

use super::Finding;
use super::source::Source;

const NODE: &str = "server/node/src/";
const DISPATCH: &str = "server/node/src/dispatch/";
const ENGINE: &str = "server/engine/src/";

const ENGINE_LAYERS: &[&str] =
    &["base", "value", "store", "format", "engine", "command", "execute", "upkeep", "transfer"];

/// In the groups of `dispatch.rs`.
#[rustfmt::skip]
const DISPATCH_LAYERS: &[&str] = &[
    "asked", "window", "gather", "intake", "scheduler", "shedding", "ledger", "refusal", "status", "meter", "runner", "job", "thread",
    "command", "env", "wait", "eviction", "receipt", "reply", "track",
    "account", "reject", "resolve", "authorize", "forward", "admit", "route",
    "expiry", "memory", "migrate", "deferred",
    "batch", "keys", "flush_items", "search", "execute", "nested", "block", "request", "script", "transaction",
    "resume", "pipeline", "large", "applied", "tests",
];

/// Each layered module and its children, lowest first. docs/ARCHITECTURE.md shows the same order.
const LAYERS: &[(&str, &[&str], &[&str])] = &[
    (ENGINE, &[], ENGINE_LAYERS),
    (NODE, &["dispatch"], DISPATCH_LAYERS),
    (
        NODE,
        &[],
        &[
            "sys",
            "telemetry",
            "transport",
            "clients",
            "effects",
            "storage",
            "cluster",
            "state",
            "ops",
            "admin",
            "dispatch",
            "net",
            "redis_link",
            "http",
            "server",
            "cli",
        ],
    ),
    (NODE, &["cluster"], &["shard", "metadata", "replication", "control"]),
];

/// The upward imports and calls.
pub fn check(sources: &[Source]) -> Vec<Finding> {
    [
        imports(NODE, sources),
        imports(ENGINE, sources),
        calls(ENGINE, ENGINE_LAYERS, "Engine", sources),
        calls(DISPATCH, DISPATCH_LAYERS, "Batch", sources),
    ]
    .concat()
}

fn imports(root: &str, sources: &[Source]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for source in sources {
        let file = source.path.strip_prefix(root).and_then(|path| path.strip_suffix(".rs"));
        let Some(file) = file.filter(|file| !matches!(*file, "lib" | "main")) else { continue };
        let module: Vec<_> = file.split('/').collect();
        let is_checked =
            |offset: &usize| root == NODE || !(module[0] == "testing" || source.is_test(*offset));
        if let Some(message) = violation(root, &module, &module).filter(|_| is_checked(&0)) {
            findings.push(Finding::new(&source.path, 0, message));
            continue;
        }
        for offset in source.words("crate").chain(source.words("super")).filter(is_checked) {
            let (before, text) = source.code.split_at(offset);
            if before.ends_with("::") || !text["crate".len()..].starts_with("::") {
                continue;
            }
            let mut base = module.clone();
            base.extend(inline_modules(before));
            let messages = paths(text, base).into_iter().filter_map(|path| violation(root, &module, &path));
            findings.extend(messages.map(|message| Finding::new(&source.path, source.line(offset), message)));
        }
    }
    findings
}

/// Several layers add methods to one type, and calling one needs no import.
fn calls(root: &str, layers: &[&str], owner: &str, sources: &[Source]) -> Vec<Finding> {
    let receiver = owner.to_lowercase();
    let is_owners = |block: &&str| {
        let name = block.split(' ').nth(1).and_then(|name| name.split('<').next());
        name == Some(owner)
    };
    let ranked = sources.iter().filter_map(|source| {
        let layer = source.path.strip_prefix(root)?.split(['/', '.']).next()?;
        let blocks =
            source.code.split("\nimpl").skip(1).filter(is_owners).filter_map(|rest| rest.split("\n}").next());
        Some((layers.iter().position(|name| *name == layer)?, source, blocks.collect::<String>()))
    });
    let mut methods = BTreeMap::new();
    for (rank, _, blocks) in ranked.clone() {
        let names = blocks.split(" fn ").skip(1).filter_map(|rest| rest.split(['(', '<']).next());
        methods.extend(names.map(|name| (name.to_owned(), rank)));
    }
    let mut findings = Vec::new();
    for (rank, source, blocks) in ranked {
        let receivers = source.words(&receiver).filter(|&offset| !source.is_test(offset));
        let rests = receivers.map(|offset| source.code[offset + receiver.len()..].trim_start_matches("()"));
        for rest in rests.chain(blocks.split("self").skip(1)) {
            if let Some((name, _)) = rest.trim_start().strip_prefix('.').and_then(|call| call.split_once('('))
                && methods.get(name).is_some_and(|&layer| layer > rank)
            {
                findings.push(Finding::new(
                    &source.path,
                    0,
                    format!("`{owner}::{name}` is in a higher layer"),
                ));
            }
        }
    }
    findings
}

fn violation(root: &str, module: &[&str], path: &[&str]) -> Option<String> {
    LAYERS.iter().filter(|(of, ..)| *of == root).find_map(|(_, parent, order)| {
        let (from, to) = (module.strip_prefix(*parent)?.first()?, path.strip_prefix(*parent)?.first()?);
        let rank = |name| order.iter().position(|layer| layer == name);
        if rank(to).is_none() {
            return Some(format!("`{to}` is not a layer: use one of {}", order.join(", ")));
        }
        (rank(to) > rank(from))
            .then(|| format!("`{from}` imports `{to}`, which is above it: move the item down, or pass it in"))
    })
}

/// The `mod name {` blocks that are open at the end of `code`.
fn inline_modules(code: &str) -> impl Iterator<Item = &str> {
    let mut open = Vec::new();
    for (offset, brace) in code.match_indices(['{', '}']) {
        if brace == "{" {
            let mut words = code[..offset].split_whitespace().rev();
            open.push(words.next().filter(|_| words.next() == Some("mod")));
        } else {
            open.pop();
        }
    }
    open.into_iter().flatten()
}

/// The absolute paths of the path or `use` tree that `text` starts with, relative to the module `path`.
fn paths<'a>(text: &'a str, mut path: Vec<&'a str>) -> Vec<Vec<&'a str>> {
    let (mut found, mut groups) = (Vec::new(), Vec::new());
    let is_delimiter = |c: char| !(c.is_alphanumeric() || c == '_' || c == '*');
    for token in text.split_inclusive(is_delimiter) {
        let name = token.trim_end_matches(is_delimiter);
        match name {
            "" | "self" => {}
            "crate" => path.clear(),
            "super" => _ = path.pop(),
            name => path.push(name),
        }
        match (&token[name.len()..], groups.last()) {
            (":", _) => {}
            ("{", _) => groups.push(path.clone()),
            (end @ ("," | "}"), Some(prefix)) => {
                found.push(std::mem::replace(&mut path, prefix.clone()));
                if end == "}" {
                    groups.pop();
                }
            }
            (_, Some(_)) => {}
            (_, None) => break,
        }
    }
    found.push(path);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(file: &str, text: &str) -> usize {
        check(&[Source::new(&format!("{NODE}{file}"), text)]).len()
    }

    #[test]
    fn upward_imports_are_found_in_every_spelling() {
        for (file, text) in [
            ("state.rs", "use crate::net::Output;"),
            ("state.rs", "use super::net;"),
            ("state/role.rs", "fn f() { super::super::net::run(); }"),
            ("state.rs", "use crate::{\n    sys::{clock, memory},\n    net as n,\n};"),
            ("state.rs", "#[cfg(test)]\nmod tests { use crate::server::Prepared; }"),
            ("state.rs", "use crate::*;"),
            ("state.rs", "use crate::node::Prepared;"),
            ("cluster/shard/reign.rs", "use crate::cluster::metadata::View;"),
            ("unlisted.rs", ""),
        ] {
            assert_eq!(count(file, text), 1, "{file}: {text}");
        }
    }

    #[test]
    fn engine_layers_hold_for_imports_and_methods() {
        let above = Source::new(&format!("{ENGINE}execute.rs"), "\nimpl Engine { fn run(&self) {}\n}");
        for (text, expected) in [
            ("use crate::execute::settle;", 1),
            ("use crate::Engine;", 1),
            ("fn f() { slots.engine().run(); engine.run(); }", 2),
            ("\nimpl Engine { fn f(&self) { self.run() }\n}", 1),
            ("use crate::store::slot;\nimpl Pop { fn f(&self) { self.run() }\n}", 0),
            ("#[cfg(test)]\nmod tests { use crate::testing::Harness; }", 0),
        ] {
            let source = Source::new(&format!("{ENGINE}command/a.rs"), text);
            assert_eq!(check(&[above.clone(), source]).len(), expected, "{text}");
        }
    }

    #[test]
    fn phases_cannot_see_the_batch_nor_scripts_their_callers() {
        let above =
            Source::new(&format!("{DISPATCH}transaction.rs"), "\nimpl<'a> Batch<'a> { fn exec(&self) {}\n}");
        for (file, text, expected) in [
            ("admit.rs", "use super::batch::Batch;", 1),
            ("admit/single.rs", "use crate::dispatch::Batch;", 1),
            ("admit.rs", "use super::route;", 1),
            ("script.rs", "\nimpl Batch<'_> { fn f(&self) { self.exec() }\n}", 1),
            ("execute.rs", "fn f() { batch.exec() }", 1),
            ("pipeline.rs", "fn f() { batch.exec() }", 0),
        ] {
            let source = Source::new(&format!("{DISPATCH}{file}"), text);
            assert_eq!(check(&[above.clone(), source]).len(), expected, "{file}: {text}");
        }
    }

    #[test]
    fn downward_imports_and_comments_pass() {
        for text in [
            "use crate::{cluster::control::Control, sys::clock};",
            "pub(crate) fn f() {} // crate::net",
            "mod tests { use super::*; }",
        ] {
            assert_eq!(count("state.rs", text), 0, "{text}");
        }
    }
}
