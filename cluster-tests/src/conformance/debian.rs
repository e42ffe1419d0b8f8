//! Fetches the peers' suites from Debian's source archives, which are pinned by their checksums.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use super::Trouble;
use super::programs::run;

/// The original tarball of a source package.
#[derive(Debug)]
pub(super) struct Archive {
    pub(super) package: &'static str,
    pub(super) version: &'static str,
    /// The end of the file's name.
    pub(super) compression: &'static str,
    /// Names the file at snapshot.debian.org.
    pub(super) sha1: &'static str,
    pub(super) sha256: &'static str,
}

impl Archive {
    /// The directory with its sources, fetched if it is not in `work` yet.
    pub(super) fn unpack(&self, work: &Path) -> Result<PathBuf, Trouble> {
        let Self { package, version, compression, sha1, sha256 } = self;
        let home = work.join(format!("{package}-{version}"));
        if home.exists() {
            return Ok(home);
        }
        let scratch = TempDir::with_prefix_in("fetch-", work).map_err(Trouble::when("making a directory"))?;
        let tool = |program: &str, arguments: &[&str]| {
            run(Command::new(program).args(arguments).current_dir(&scratch))
        };
        let download = |url: &str| tool("curl", &["-fsSL", "--max-time", "300", "-o", "archive", url]);
        let path =
            format!("pool/main/{}/{package}/{package}_{version}.orig.tar.{compression}", &package[..1]);
        // A mirror drops a version when the next one arrives.
        if mirror().is_none_or(|mirror| download(&format!("{mirror}/{path}")).is_err()) {
            download(&format!("https://snapshot.debian.org/file/{sha1}"))?;
        }
        fs::write(scratch.path().join("sum"), format!("{sha256}  archive\n"))
            .map_err(Trouble::when("writing the checksum"))?;
        tool("sha256sum", &["--check", "sum"])?;
        tool("mkdir", &["source"])?;
        tool("tar", &["-xf", "archive", "-C", "source", "--strip-components", "1"])?;
        fs::rename(scratch.path().join("source"), &home).map_err(Trouble::when("moving the sources"))?;
        Ok(home)
    }
}

/// This machine's Debian mirror, if it has one.
fn mirror() -> Option<String> {
    let output = Command::new("apt-get").args(["update", "--print-uris"]).output().ok()?;
    mirror_in(&String::from_utf8_lossy(&output.stdout)).map(str::to_owned)
}

fn mirror_in(uris: &str) -> Option<&str> {
    let mut archives =
        uris.lines().filter_map(|line| Some(line.strip_prefix('\'')?.split_once("/dists/")?.0));
    archives.find(|archive| archive.starts_with("http") && archive.ends_with("/debian"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mirror_is_that_of_the_main_archive() {
        let uris = "'http://mirror/debian-security/dists/s/InRelease' a 0\n'http://mirror/debian/dists/s/InRelease' b 0\n";
        assert_eq!(mirror_in(uris), Some("http://mirror/debian"));
        assert_eq!(mirror_in("'http://mirror/ubuntu/dists/s/InRelease' a 0"), None);
    }
}
