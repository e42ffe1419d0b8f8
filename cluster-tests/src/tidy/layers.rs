//! The layers of the node crate: a module may import only the modules below it.
//!
//! Every path that starts with `crate` or `super` is resolved, in tests too. A module that is missing from the table
//! is a finding, and so is a path through the re-exports of `lib.rs`.

use super::Finding;
use super::source::Source;

const ROOT: &str = "server/node/src/";

/// Each layered module and its children, lowest first. docs/ARCHITECTURE.md shows the same order.
const LAYERS: [(&[&str], &[&str]); 2] = [
    (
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
    (&["cluster"], &["shard", "metadata", "replication", "control"]),
];

/// The upward imports in the node crate.
pub fn check(sources: &[Source]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for source in sources {
        let file = source.path.strip_prefix(ROOT).and_then(|path| path.strip_suffix(".rs"));
        let Some(file) = file.filter(|file| !matches!(*file, "lib" | "main")) else { continue };
        let module: Vec<_> = file.split('/').collect();
        if let Some(message) = violation(&module, &module) {
            findings.push(Finding::new(&source.path, 0, message));
            continue;
        }
        for offset in source.words("crate").chain(source.words("super")) {
            let (before, text) = source.code.split_at(offset);
            if before.ends_with("::") || !text["crate".len()..].starts_with("::") {
                continue;
            }
            let mut base = module.clone();
            base.extend(inline_modules(before));
            let messages = paths(text, base).into_iter().filter_map(|path| violation(&module, &path));
            findings.extend(messages.map(|message| Finding::new(&source.path, source.line(offset), message)));
        }
    }
    findings
}

fn violation(module: &[&str], path: &[&str]) -> Option<String> {
    LAYERS.iter().find_map(|(parent, order)| {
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
        check(&[Source::new(&format!("{ROOT}{file}"), text)]).len()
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
