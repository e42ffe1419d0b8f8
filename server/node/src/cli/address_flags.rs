//! Lets redis-cli's `-h HOST -p PORT` stand for the `HOST:PORT` argument of a subcommand, and supplies its default.
//!
//! They are rewritten before parsing, because `-h` alone is help and further positional arguments follow the address.

use std::ffi::OsString;
use std::net::{IpAddr, Ipv6Addr};

/// `arguments` starts with the subcommand's name.
pub(super) fn rewrite(arguments: &mut Vec<OsString>) -> Result<(), &'static str> {
    let (host, port) = (take(arguments, "-h"), take(arguments, "-p"));
    if host.is_none() && port.is_none() {
        return Ok(());
    }
    // Help exits with 0, which a health check with an empty variable would take for healthy.
    if arguments.iter().any(|word| word == "-h") {
        return Err("-h needs one host\n");
    }
    let (host, port) = (host.as_deref().unwrap_or("127.0.0.1"), port.as_deref().unwrap_or("6379"));
    let address =
        if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    insert(arguments, &address);
    Ok(())
}

/// The arguments with the address of the local node, unless they have an address or must name one.
pub(super) fn with_default(arguments: &[OsString]) -> Option<Vec<OsString>> {
    // A script whose variable is empty must not do any of these to the local node.
    let irreversible =
        ["remove", "recover", "promote", "detach", "switchover", "--flush", "--merge", "--force"];
    for word in arguments.iter().filter_map(|word| word.to_str()) {
        let has_port = word.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u32>().is_ok());
        let is_url = word.contains("://") && !word.starts_with("s3://");
        let is_host = word == "localhost" || word.parse::<IpAddr>().is_ok();
        if has_port || is_url || is_host || word.is_empty() || irreversible.contains(&word) {
            return None;
        }
    }
    let mut arguments = arguments.to_vec();
    insert(&mut arguments, "127.0.0.1:6379");
    Some(arguments)
}

fn insert(arguments: &mut Vec<OsString>, address: &str) {
    let names = if arguments[0] == "standby" { 2 } else { 1 };
    arguments.insert(arguments.len().min(names), address.into());
}

/// Removes a flag that has a value, and returns that.
fn take(arguments: &mut Vec<OsString>, flag: &str) -> Option<String> {
    let index = arguments.iter().take_while(|word| *word != "--").position(|word| word == flag)?;
    let value = arguments.get(index + 1)?.to_str().filter(|value| !value.starts_with('-'))?.to_owned();
    arguments.drain(index..=index + 1);
    Some(value)
}
