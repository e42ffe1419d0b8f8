//! Compares COMMAND, COMMAND DOCS and INFO with the peers'. The manual lists each thing that only they have, with its reason.

use std::collections::BTreeSet;

use nuthatch_harness::{Peer, Server};
use nuthatch_proto::glob::{Case, matches};
use nuthatch_proto::resp::Frame;

use crate::SERVER;

const MANUAL: &str = include_str!("../../../../docs/reference/COMPATIBILITY.md");

/// Commands (`CLIENT LIST`), their options, flags and tips (`SET: NX`), and fields of INFO (`used_memory`).
type Facts = BTreeSet<String>;

fn list(frame: &Frame) -> &[Frame] {
    frame.as_elements().unwrap_or_default()
}

fn get<'a>(map: &'a Frame, name: &str) -> &'a Frame {
    list(map).chunks(2).find(|pair| pair[0].as_text() == Some(name)).map_or(&Frame::Null, |pair| &pair[1])
}

fn name(frame: &Frame) -> String {
    frame.as_text().expect("a name").to_uppercase().replace('|', " ")
}

fn add_commands(facts: &mut Facts, commands: &Frame) {
    for row in list(commands).iter().map(list) {
        let command = name(&row[0]);
        let key_flags = list(&row[8]).iter().map(|spec| get(spec, "flags"));
        let words = [&row[2], &row[6], &row[7]].into_iter().chain(key_flags).flat_map(list);
        facts.extend(words.filter_map(Frame::as_text).map(|word| format!("{command}: {word}")));
        facts.insert(command);
        add_commands(facts, &row[9]);
    }
}

fn add_docs(facts: &mut Facts, commands: &Frame) {
    for pair in list(commands).chunks(2) {
        let mut nodes = vec![&pair[1]];
        while let Some(node) = nodes.pop() {
            let words =
                list(get(node, "doc_flags")).iter().chain([get(node, "token")]).filter_map(Frame::as_text);
            facts.extend(
                words
                    .filter(|word| !word.is_empty())
                    .map(|word| format!("{}: {}", name(&pair[0]), word.to_uppercase())),
            );
            nodes.extend(list(get(node, "arguments")));
        }
        add_docs(facts, get(&pair[1], "subcommands"));
    }
}

fn facts(start: impl Fn(&[&str]) -> Server) -> Facts {
    let (primary, replica) = (start(&["--appendonly", "yes", "--repl-diskless-sync-delay", "0"]), start(&[]));
    replica.follow(&primary);
    primary.ok("SET key value");
    let info = primary.run("INFO everything") + &replica.run("INFO everything");
    let fields = info.lines().filter_map(|line| Some(line.split_once(':')?.0.to_owned()));
    let is_about_traffic = |field: &str| {
        ["cmdstat_", "errorstat_", "latency_percentiles_"].iter().any(|start| field.starts_with(start))
    };
    let mut facts = fields.filter(|field| !is_about_traffic(field)).collect();
    add_commands(&mut facts, &primary.try_command(&["COMMAND"]).expect("a reply"));
    add_docs(&mut facts, &primary.try_command(&["COMMAND", "DOCS"]).expect("a reply"));
    facts
}

#[test]
#[ignore = "needs Redis 8.8 and Valkey 9.1"]
fn the_manual_lists_exactly_what_only_the_peers_have() {
    let ours = facts(|options| Server::standalone(SERVER, options));
    let missing: Facts = [Peer::Redis8, Peer::Valkey]
        .into_iter()
        .flat_map(|peer| facts(|options| Server::peer(peer, options)))
        .filter(|fact| {
            !ours.contains(fact) && fact.split_once(':').is_none_or(|(command, _)| ours.contains(command))
        })
        .collect();
    let tables = MANUAL.split("\n## ").filter(|section| section.starts_with("Missing"));
    let cells = tables.flat_map(str::lines).filter_map(|row| row.split('|').nth(1));
    let listed: Vec<_> = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
    let covers = |pattern: &str, fact: &str| matches(pattern.as_bytes(), fact.as_bytes(), Case::Sensitive);
    let unlisted: Vec<_> =
        missing.iter().filter(|fact| !listed.iter().any(|pattern| covers(pattern, fact))).collect();
    let outdated: Vec<_> =
        listed.iter().filter(|pattern| !missing.iter().any(|fact| covers(pattern, fact))).collect();
    assert!(
        unlisted.is_empty() && outdated.is_empty(),
        "not listed: {unlisted:?}; not missing: {outdated:?}"
    );
}
