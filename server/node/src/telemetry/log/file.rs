//! The log file, which follows its path across rotations.
//!
//! Before each line it checks that the path still names the open file, so logrotate needs neither a signal nor
//! `copytruncate`. While a new file cannot be opened, lines keep going to the old one.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

pub(super) struct LogFile {
    path: PathBuf,
    file: File,
    /// The device and inode of `file`.
    identity: (u64, u64),
}

impl LogFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().create(true).append(true).open(path)?;
        let metadata = file.metadata()?;
        Ok(Self { path: path.to_owned(), file, identity: (metadata.dev(), metadata.ino()) })
    }
}

impl Write for LogFile {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let is_current = fs::metadata(&self.path).is_ok_and(|now| (now.dev(), now.ino()) == self.identity);
        if !is_current && let Ok(reopened) = Self::open(&self.path) {
            *self = reopened;
        }
        self.file.write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_follow_the_path_and_are_kept_while_it_is_unusable() {
        let dir = tempfile::tempdir().unwrap();
        let [path, first, second] = ["log", "log.1", "log.2"].map(|name| dir.path().join(name));
        let mut log = LogFile::open(&path).unwrap();
        log.write_all(b"a").unwrap();
        fs::rename(&path, &first).unwrap();
        log.write_all(b"b").unwrap();
        fs::rename(&path, &second).unwrap();
        fs::create_dir(&path).unwrap();
        log.write_all(b"c").unwrap();
        assert_eq!([first, second].map(|path| fs::read_to_string(path).unwrap()), ["a", "bc"]);
    }
}
