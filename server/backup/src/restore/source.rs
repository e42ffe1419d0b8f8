//! Finds the RDB files of a source, and reads them while checking them against the manifest.

use std::io::{self, BufReader, Read};

use indicatif::ProgressBar;
use nuthatch_engine::libraries::Libraries;
use nuthatch_engine::{ForeignSearch, INDEXES_FIELD, LoadError, RdbKey, RdbReader};
use nuthatch_proto::slot::Slot;
use nuthatch_search::Definitions;

use crate::error::Error;
use crate::manifest::{self, FileEntry, Manifest};
use crate::store::Location;
use crate::stream::Hashed;

const READ_BUFFER: usize = 64 * 1024;

pub(super) struct SourceFile {
    location: Location,
    pub(super) size: u64,
    /// None for a plain RDB file.
    entry: Option<FileEntry>,
}

/// The files of a backup, the `.rdb` files of another directory, or the one file that was named.
pub(super) fn find(source: Location) -> Result<Vec<SourceFile>, Error> {
    source.fail_fast().files()?;
    let mut files = source.files()?;
    if let Some((manifest, size)) = files.iter().find(|(file, _)| file.name() == manifest::NAME) {
        return read_manifest(manifest, *size)?
            .files
            .into_iter()
            .map(|entry| SourceFile::listed(&source, entry))
            .collect();
    }
    if files.iter().any(|(file, _)| file.name().starts_with(manifest::FILE_PREFIX)) {
        return Err(Error::NoManifest(source.to_string()));
    }
    if files.iter().any(|(file, _)| file.name().ends_with(".manifest")) {
        return Err(Error::AppendLog(source.to_string()));
    }
    if let Some(log) = find_append_log(&source, &files)? {
        return Err(Error::AppendLogBeside(log.to_string()));
    }
    files.retain(|(file, _)| file.name().ends_with(".rdb"));
    files.sort_by(|(a, _), (b, _)| a.name().cmp(b.name()));
    if files.is_empty() {
        let size = source.size()?.ok_or_else(|| Error::NoBackup(source.to_string()))?;
        files.push((source, size));
    }
    files.into_iter().map(|(location, size)| SourceFile::plain(location, size)).collect()
}

/// Goes by suffix, because `appenddirname` and `appendfilename` can be anything.
fn find_append_log(source: &Location, files: &[(Location, u64)]) -> Result<Option<Location>, Error> {
    if let Some((file, _)) = files.iter().find(|(file, _)| file.name().ends_with(".aof")) {
        return Ok(Some(file.clone()));
    }
    // Nuthatch keeps a log with its own `appendfilename` one level further down.
    let has_named_log = |directory: &Location| {
        directory.subdirectories().is_ok_and(|all| all.iter().any(|log| log.name().ends_with(".nuthatch")))
    };
    Ok(source.subdirectories()?.into_iter().find(|directory| match directory.files() {
        Ok(files) => {
            files.iter().any(|(file, _)| file.name().ends_with(".manifest")) || has_named_log(directory)
        }
        // A volume's `lost+found` is unreadable too.
        Err(_) => directory.name().starts_with("appendonly"),
    }))
}

fn read_manifest(file: &Location, size: u64) -> Result<Manifest, Error> {
    let mut json = Vec::new();
    file.read(size.min(manifest::SIZE_MAX + 1))
        .read_to_end(&mut json)
        .map_err(|error| Error::storage(file, &error))?;
    Manifest::parse(&json).map_err(|source| Error::Manifest { location: file.to_string(), source })
}

/// What a file has beside its keys.
pub(super) struct Extras {
    pub(super) libraries: Libraries,
    pub(super) indexes: Definitions,
    pub(super) foreign: ForeignSearch,
    /// Its RDB version, if this release does not know that.
    pub(super) later_version: Option<u16>,
}

impl SourceFile {
    /// The file may be a running server's, even the target's own, which FLUSHALL replaces with an empty one.
    fn plain(mut location: Location, size: u64) -> Result<Self, Error> {
        let size = location.pin().map_err(|error| Error::storage(&location, &error))?.unwrap_or(size);
        Ok(Self { location, size, entry: None })
    }

    pub(super) fn unreadable(&self, source: LoadError) -> Error {
        Error::Rdb { file: self.location.to_string(), source }
    }

    fn listed(directory: &Location, entry: FileEntry) -> Result<Self, Error> {
        let location = directory.join(&entry.name);
        match location.size()? {
            Some(size) if size == entry.bytes => Ok(Self { location, size, entry: Some(entry) }),
            Some(_) => Err(Error::Mismatch { file: location.to_string(), what: "size" }),
            None => Err(Error::MissingFile(location.to_string())),
        }
    }

    /// Visits every key, and returns what the file has beside them. The checksums are compared at the end.
    pub(super) fn for_each_key(
        &self,
        bar: &ProgressBar,
        mut visit: impl FnMut(&RdbKey<'_>) -> Result<(), Error>,
    ) -> Result<Extras, Error> {
        let file = || self.location.to_string();
        let unreadable = |source| self.unreadable(source);
        let input = Hashed::new(bar.wrap_read(self.location.read(self.size)));
        let mut input = BufReader::with_capacity(READ_BUFFER, input);
        let mut reader = RdbReader::new(&mut input).map_err(unreadable)?;
        let indexes =
            Definitions::decode(reader.aux(INDEXES_FIELD).unwrap_or_default()).map_err(|error| {
                unreadable(LoadError::Unknown { what: "a search index", place: error.to_string() })
            })?;
        let (mut keys, mut in_slots) = (0, true);
        while let Some(key) = reader.next_key().map_err(unreadable)? {
            keys += 1;
            in_slots &= self.entry.as_ref().is_none_or(|entry| entry.slots.contains(Slot::of_key(key.key)));
            visit(&key)?;
        }
        let libraries = reader.libraries().clone();
        let foreign = reader.foreign_search().clone();
        let later_version = reader.later_version();
        let trailing = io::copy(&mut input, &mut io::sink()).map_err(|error| unreadable(error.into()))?;
        let what = match &self.entry {
            Some(entry) if entry.sha256 != input.get_ref().sha256() => "SHA-256 checksum",
            Some(entry) if entry.keys != keys => "number of keys",
            Some(_) if !in_slots => "set of slots",
            _ if trailing > 0 => return Err(Error::TrailingData { file: file(), bytes: trailing }),
            _ => return Ok(Extras { libraries, indexes, foreign, later_version }),
        };
        Err(Error::Mismatch { file: file(), what })
    }
}
