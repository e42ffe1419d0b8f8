//! What the user sees when the cluster is ready.
//!
//! Made of what the nodes themselves said, as plain text: the last lines are meant to be copied. Long lists of ranges are cut.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use nuthatch_client::nodes::Member;

use super::CLUSTER_PORT_OFFSET;
use super::access::Access;

/// How many ranges of a node are shown.
const RANGES_SHOWN: usize = 4;

/// Says something at the terminal.
pub(super) fn say(text: &str) {
    let mut terminal = io::stdout();
    // Who does not see it is not there.
    let _ = terminal.write_all(text.as_bytes()).and_then(|()| terminal.flush());
}

/// Prints the table, and the line to copy.
pub(super) fn print(nodes: &[Member], access: &Access, dir: &Path, took: Duration) {
    say(&text(nodes, access, dir, took));
}

fn text(nodes: &[Member], access: &Access, dir: &Path, took: Duration) -> String {
    let port = nodes.first().map_or(0, |node| node.port);
    let mut text = format!("A cluster of {} nodes is ready ({:.1} s).\n\n", nodes.len(), took.as_secs_f64());
    text.push_str("  node      port   cluster port  role              slots  ranges\n");
    for node in nodes {
        let slots = node.slots().count();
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
    let flags = access.cli_flags();
    text += &match access.proxy.filter(|_| access.is_single) {
        Some(proxy) => format!("\n  redis-cli -p {proxy}{flags}\n\n"),
        None => format!("\n  redis-cli -c -p {port}{flags}\n\n"),
    };
    text.extend(access.proxy.map(|proxy| format!("Clients without cluster support: 127.0.0.1:{proxy}\n")));
    text.extend(access.memcached.map(|port| format!("Memcached clients: 127.0.0.1:{port}\n")));
    if let Some(name) = access.master_name.as_ref().filter(|_| access.is_single) {
        let sentinels: String =
            nodes.iter().map(|node| format!("127.0.0.1:{} ", access.sentinel_port(node.port))).collect();
        text += &format!("Sentinel clients: {sentinels}(master name {name})\n");
    }
    text.extend(access.console.iter().map(|address| format!("Console: {address}\n")));
    text += &format!("Logs and files: {}\nCtrl-C stops all nodes.\n", dir.display());
    text
}

fn part(node: &Member, nodes: &[Member]) -> String {
    let port = |id: &String| nodes.iter().find(|other| other.id == *id).map_or(0, |other| other.port);
    node.primary.as_ref().map_or("primary".to_owned(), |id| format!("replica of {}", port(id)))
}

fn ranges(node: &Member) -> String {
    let shown: Vec<_> = node
        .ranges
        .iter()
        .take(RANGES_SHOWN)
        .map(|range| match (range.start(), range.end()) {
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
    use super::*;

    #[test]
    fn the_table_shows_who_owns_what() {
        let nodes = "0123456789 h:7001@17001 master - 0 0 1 connected 0 10-11 20-22 30-33 40-44 50-55\n\
                     abcd h:7002@17002 slave 0123456789 0 0 1 connected";
        let nodes = Member::parse_all(nodes).expect("two nodes");
        let shown = |password: Option<&str>| {
            let mut access = Access::default();
            (access.password, access.console) = (password.map(str::to_owned), Some("http://x/".to_owned()));
            text(&nodes, &access, Path::new("/x"), Duration::from_millis(1234))
        };
        let expected = "A cluster of 2 nodes is ready (1.2 s).\n\n\
            \x20 node      port   cluster port  role              slots  ranges\n\
            \x20 01234567  7001   17001         primary           21     0 10-11 20-22 30-33 and 2 more\n\
            \x20 abcd      7002   17002         replica of 7001   -\n\n\
            \x20 redis-cli -c -p 7001\n\nConsole: http://x/\nLogs and files: /x\nCtrl-C stops all nodes.\n";
        assert_eq!(shown(None), expected);
        assert!(shown(Some("secret")).contains("redis-cli -c -p 7001 --askpass\n"));
    }
}
