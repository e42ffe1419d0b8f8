//! Names the build, so that operators can tell two binaries of one version apart.
//!
//! The name is `$NUTHATCH_BUILD`, or else the commit. A debug build is called `debug`, so that a commit does not rebuild it.

use std::env;
use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=NUTHATCH_BUILD");
    let build = match env::var("NUTHATCH_BUILD") {
        Ok(name) if !name.is_empty() => name,
        _ if env::var("PROFILE").is_ok_and(|profile| profile == "debug") => "debug".to_owned(),
        _ => checked_out_commit().unwrap_or_else(|| "unknown".to_owned()),
    };
    let is_word = build.chars().all(|c| c.is_ascii_alphanumeric() || "._+-".contains(c));
    assert!(is_word, "NUTHATCH_BUILD may contain only letters, digits and ._+-");
    println!("cargo::rustc-env=NUTHATCH_BUILD_NAME={build}");
}

fn checked_out_commit() -> Option<String> {
    // An unpacked archive may lie inside an unrelated repository.
    git(&["ls-files", "--error-unmatch", "build.rs"])?;
    let (head, log) =
        (git(&["rev-parse", "--git-path", "HEAD"])?, git(&["rev-parse", "--git-path", "logs/HEAD"])?);
    for path in [&head, &log, "../../server", "../../proto", "../../client"] {
        if Path::new(path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["describe", "--always", "--dirty", "--abbrev=8", "--exclude=*"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
