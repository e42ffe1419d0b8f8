//! What the user sees when the cluster is ready.
//!
//! Made of what the nodes themselves said, as plain text: the last lines are meant to be copied. Long lists of ranges are cut.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use super::CLUSTER_PORT_OFFSET;
use super::form::FormedNode;

/// How many ranges of a node are shown.
const RANGES_SHOWN: usize = 4;

/// Says something at the terminal.
pub(super) fn say(text: &str) {
    let mut terminal = io::stdout();
    // Who does not see it is not there.
    let _ = terminal.write_all(text.as_bytes()).and_then(|()| terminal.flush());
}

/// Prints the table, and the line to copy.
pub(super) fn print(
    nodes: &[FormedNode],
    cli_flags: &str,
    console: Option<&str>,
    dir: &Path,
    took: Duration,
) {
    say(&text(nodes, cli_flags, console, dir, took));
}

fn text(nodes: &[FormedNode], cli_flags: &str, console: Option<&str>, dir: &Path, took: Duration) -> String {
    let port = nodes.first().map_or(0, |node| node.port);
    let mut text = format!("A cluster of {} nodes is ready ({:.1} s).\n\n", nodes.len(), took.as_secs_f64());
    text.push_str("  node      port   cluster port  role              slots  ranges\n");
    for node in nodes {
        let slots: usize = node.ranges.iter().map(|range| range.len()).sum();
        text.push_str(&format!(
            "  {:8}  {:<5}  {:<12}  {:<16}  {}\n",
            node.id.get(..8).unwrap_or(&node.id),
            node.port,
            node.port.saturating_add(CLUSTER_PORT_OFFSET),
            part(node, nodes),
            match node.primary {
                Some(_) => "-".to_owned(),
                None => format!("{slots:<5}  {}", ranges(node)),
            },
        ));
    }
    let console = console.map(|address| format!("Console: {address}\n")).unwrap_or_default();
    text.push_str(&format!(
        "\n  redis-cli -c -p {port}{cli_flags}\n\n{console}Logs and files: {}\nCtrl-C stops all nodes.\n",
        dir.display()
    ));
    text
}

fn part(node: &FormedNode, nodes: &[FormedNode]) -> String {
    let port = |id: &String| nodes.iter().find(|other| other.id == *id).map_or(0, |other| other.port);
    node.primary.as_ref().map_or("primary".to_owned(), |id| format!("replica of {}", port(id)))
}

fn ranges(node: &FormedNode) -> String {
    let shown: Vec<_> = node
        .ranges
        .iter()
        .take(RANGES_SHOWN)
        .map(|range| match (range.first(), range.last()) {
            (first, last) if first == last => first.to_string(),
            (first, last) => format!("{first}-{last}"),
        })
        .collect();
    match node.ranges.len() - shown.len() {
        0 => shown.join(" "),
        more => format!("{} and {more} more", shown.join(" ")),
    }
}

#[cfg(test)]
mod tests {
    use nuthatch_cluster::topology::SlotRange;
    use nuthatch_proto::slot::Slot;

    use super::*;

    #[test]
    fn the_table_shows_who_owns_what() {
        let slot = |number| Slot::new(number).expect("a slot");
        let ranges = (0..6).filter_map(|n| SlotRange::new(slot(n * 10), slot(n * 10 + n))).collect();
        let id = "0123456789".to_owned();
        let replica =
            FormedNode { port: 7002, id: "abcd".to_owned(), primary: Some(id.clone()), ranges: vec![] };
        let nodes = [FormedNode { port: 7001, id, primary: None, ranges }, replica];
        let shown = |cli_flags| {
            text(&nodes, cli_flags, Some("http://x/"), Path::new("/x"), Duration::from_millis(1234))
        };
        let expected = "A cluster of 2 nodes is ready (1.2 s).\n\n\
            \x20 node      port   cluster port  role              slots  ranges\n\
            \x20 01234567  7001   17001         primary           21     0 10-11 20-22 30-33 and 2 more\n\
            \x20 abcd      7002   17002         replica of 7001   -\n\n\
            \x20 redis-cli -c -p 7001\n\nConsole: http://x/\nLogs and files: /x\nCtrl-C stops all nodes.\n";
        assert_eq!(shown(""), expected);
        assert!(shown(" --askpass").contains("redis-cli -c -p 7001 --askpass\n"));
    }
}
