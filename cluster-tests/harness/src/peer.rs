//! The other servers that tests compare with or replicate from.
//!
//! A test that starts one is marked `#[ignore = "needs ..."]`. It fails if the peer is missing. A binary on the path
//! must have the expected version; a variable may name any version, to try the same tests against it.

use std::env;
use std::process::Command;

/// A release of Redis or Valkey. `.ci/peers` installs all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Peer {
    /// Redis 7.0: `$NUTHATCH_REDIS7`, or `redis-server` on the path.
    Redis7,
    /// Redis 8.8: `$NUTHATCH_REDIS8`, or `redis-server` on the path.
    Redis8,
    /// Valkey 9.1: `$NUTHATCH_VALKEY`, or `valkey-server` on the path.
    Valkey,
}

impl Peer {
    /// The server's binary.
    ///
    /// # Panics
    /// If it is missing.
    #[track_caller]
    pub fn binary(self) -> String {
        self.find().unwrap_or_else(|error| panic!("{error}"))
    }

    /// The server's binary, or why it is missing.
    pub fn find(self) -> Result<String, String> {
        let (variable, program, version) = match self {
            Self::Redis7 => ("NUTHATCH_REDIS7", "redis-server", "7.0"),
            Self::Redis8 => ("NUTHATCH_REDIS8", "redis-server", "8.8"),
            Self::Valkey => ("NUTHATCH_VALKEY", "valkey-server", "9.1"),
        };
        let binary = env::var(variable).unwrap_or_else(|_| program.to_owned());
        let found = match Command::new(&binary).arg("--version").output() {
            Ok(_) if binary != program => return Ok(binary),
            Ok(output) => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        if found.contains(&format!(" v={version}.")) {
            return Ok(binary);
        }
        Err(format!(
            "this test needs {program} {version}: set {variable} or use .ci/peers ({binary}: {found})"
        ))
    }
}
