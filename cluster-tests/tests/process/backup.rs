//! `nuthatch backup` and `nuthatch restore`, run as an operator runs them.

mod cluster;
mod functions;
mod s3;
mod s3_faults;
mod standalone;

use std::path::{Path, PathBuf};
use std::process::Command;

use nuthatch_harness::Server;
use nuthatch_proto::splitmix;

use crate::SERVER;

/// A backup of 3 shards in version 1 of the format.
const V1: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../backup/fixtures/v1");
const YEAR_2100: u64 = 4_102_444_800_000;

/// `line` is the subcommand and its options. No credentials or proxies are inherited from the environment.
fn tool(line: &str, server: &Server, location: impl AsRef<Path>) -> Command {
    let mut command = Command::new(SERVER);
    command.env_clear().args(line.split(' ')).arg(server.address().to_string()).arg(location.as_ref());
    command
}

#[track_caller]
fn succeeds(mut command: Command) -> String {
    let output = command.output().expect("the binary starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[track_caller]
fn fails(mut command: Command, expected: &str) {
    let output = command.output().expect("the binary starts");
    let message = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(1) && message.contains(expected), "{}: {message}", output.status);
}

fn rdb_files(directory: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    files.filter(|path| path.extension().is_some_and(|extension| extension == "rdb")).collect()
}

/// Writes `count` values of 1.1 MB that do not compress.
fn set_large_values(server: &Server, count: u8) {
    let value = Vec::from_iter((0..137_500).flat_map(|word| splitmix::mix(word).to_le_bytes()));
    for key in 0..count {
        let reply = server.connect().call(&[&b"SET"[..], &[key][..], &value]).expect("a reply");
        assert_eq!(reply.as_text(), Some("OK"));
    }
}
