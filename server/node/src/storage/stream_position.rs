//! Stores a standalone node's position in the command stream, for a partial resync after a restart.
//!
//! A snapshot holds it in the header fields that Redis uses. The append log's records do not, so an orderly shutdown adds
//! an RDB file without keys. That file names the log's files and their sizes, and is void once any of them has changed.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::Path;

use nuthatch_engine::{JsonDialect, Outline, RdbReader, RdbWriter};
use nuthatch_storage::TempFile;

use crate::effects::feed::backlog::Position;

const REPLID: &str = "repl-id";
const OFFSET: &str = "repl-offset";
const DB: &str = "repl-stream-db";

const FILE: &str = "stream-position";
/// Another version of the file gets another name for this field.
const LOG_FILES: &str = "nuthatch-log-files-v1";

const HEADER_MAX: u64 = 1 << 20;

/// The header fields of a snapshot at that position.
pub(super) fn fields(position: &Position) -> [(&'static str, String); 4] {
    [
        (DB, position.db.to_string()),
        (REPLID, position.replid.clone()),
        (OFFSET, position.offset.to_string()),
        (JsonDialect::FIELD, position.dialect.name().to_owned()),
    ]
}

fn parse(header: &RdbReader<impl Read>, databases: usize) -> Option<Position> {
    let text = |name| std::str::from_utf8(header.aux(name)?).ok();
    let replid =
        text(REPLID).filter(|id| id.len() == 40 && id.bytes().all(|byte| byte.is_ascii_alphanumeric()))?;
    let offset = text(OFFSET)?.parse::<i64>().ok()?.try_into().ok()?;
    let db = text(DB)?.parse().ok().filter(|&db| db < databases)?;
    Some(Position {
        replid: replid.to_owned(),
        offset,
        db,
        dialect: JsonDialect::of_snapshot(|name| header.aux(name)),
    })
}

fn open(path: &Path) -> Option<RdbReader<impl Read + use<>>> {
    RdbReader::new(BufReader::new(File::open(path).ok()?.take(HEADER_MAX))).ok()
}

/// The position of a snapshot. Loading the snapshot verifies its checksum.
pub(super) fn of_snapshot(path: &Path, databases: usize) -> Option<Position> {
    parse(&open(path)?, databases)
}

/// Takes the position at the end of an append log, before that is loaded.
pub(super) fn take_from_log(directory: &Path, databases: usize) -> Option<Position> {
    let path = directory.join(FILE);
    let mut file = open(&path)?;
    // If it stays, the next write voids it.
    let _ = fs::remove_file(path);
    let is_valid =
        file.next_key().ok()?.is_none() && file.aux(LOG_FILES)? == list(directory).ok()?.as_bytes();
    parse(&file, databases).filter(|_| is_valid)
}

/// Stores the position at the end of an append log that is closed.
pub(crate) fn add_to_log(directory: &Path, position: &Position) -> io::Result<()> {
    let (files, fields) = (list(directory)?, fields(position));
    let fields: Vec<_> =
        fields.iter().map(|(name, value)| (*name, &**value)).chain([(LOG_FILES, &*files)]).collect();
    let (file, _) = RdbWriter::new(TempFile::create(directory)?, &Outline::default(), &fields)?.finish()?;
    file.persist(&directory.join(FILE))
}

fn list(directory: &Path) -> io::Result<String> {
    let mut lines = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let metadata = fs::metadata(entry.path())?;
        if metadata.is_file() && entry.file_name() != FILE {
            lines.push(format!("{} {}\n", entry.file_name().to_string_lossy(), metadata.len()));
        }
    }
    lines.sort();
    Ok(lines.concat())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const VERSION_1: &[u8] = b"REDIS0009\xfa\x0erepl-stream-db\xc0\x03\
        \xfa\x07repl-id\x280123456789abcdef0123456789abcdef01234567\xfa\x0brepl-offset\xc0\x2a\
        \xfa\x15nuthatch-log-files-v1\x081.log 2\n\xff\0\0\0\0\0\0\0\0";

    fn position() -> Position {
        Position {
            replid: "0123456789abcdef0123456789abcdef01234567".to_owned(),
            offset: 42,
            db: 3,
            dialect: JsonDialect::default(),
        }
    }

    #[test]
    fn a_position_holds_only_for_the_log_that_it_was_written_for() {
        let directory = tempfile::tempdir().unwrap();
        for (log, databases, expected) in [("ab", 4, Some(position())), ("abc", 4, None), ("ab", 3, None)] {
            fs::write(directory.path().join("1.log"), log).unwrap();
            fs::write(directory.path().join(FILE), VERSION_1).unwrap();
            assert_eq!(take_from_log(directory.path(), databases), expected);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn a_damaged_file_has_no_position(at: prop::sample::Index, flip in 1..=u8::MAX) {
            let directory = tempfile::tempdir().unwrap();
            add_to_log(directory.path(), &position()).unwrap();
            let mut bytes = fs::read(directory.path().join(FILE)).unwrap();
            prop_assert_eq!(take_from_log(directory.path(), 16), Some(position()));
            *at.get_mut(&mut bytes[b"REDIS0009".len()..]) ^= flip;
            fs::write(directory.path().join(FILE), bytes).unwrap();
            prop_assert_eq!(take_from_log(directory.path(), 16), None);
        }
    }
}
