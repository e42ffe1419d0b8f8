//! The names in `peer_names.txt`: commands and ACL categories that only Redis or Valkey has.

const LIST: &str = include_str!("peer_names.txt");

/// Each name with the heading of its group.
pub fn peer_names() -> impl Iterator<Item = (&'static str, &'static str)> {
    LIST.split("\n[")
        .skip(1)
        .filter_map(|group| group.split_once(']'))
        .flat_map(|(heading, names)| names.split_ascii_whitespace().map(move |name| (heading, name)))
}

/// Whether the list has what an ACL rule names: `@category`, `command` or `command|subcommand`, in lower case.
pub fn is_peer_name(name: &str) -> bool {
    let command = name.split('|').next().unwrap_or(name);
    peer_names().any(|(_, listed)| match listed.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => listed == name || listed == command,
    })
}
