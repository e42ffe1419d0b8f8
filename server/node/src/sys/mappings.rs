//! What is mapped into the process: the lines of `/proc/self/maps` (`proc_pid_maps(5)`).
//!
//! Neighbours: [`full_memory`](super::full_memory) and [`start_pages`](super::start_pages) choose among them.

use std::fs;

/// One mapping.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Mapping {
    pub(super) start: usize,
    pub(super) end: usize,
    /// Such as `rw-p`.
    pub(super) access: String,
    /// Where it begins in its file.
    pub(super) offset: usize,
    /// Whether it is of a file.
    pub(super) is_file: bool,
    /// The file's path, or what the kernel calls it; often empty.
    pub(super) name: String,
}

impl Mapping {
    pub(super) fn read(line: &str) -> Option<Self> {
        let mut words = line.split_ascii_whitespace();
        let (addresses, access, offset, inode) = (words.next()?, words.next()?, words.next()?, words.nth(1)?);
        let (start, end) = addresses.split_once('-')?;
        let address = |text| usize::from_str_radix(text, 16).ok();
        Some(Self {
            start: address(start)?,
            end: address(end)?,
            access: access.to_owned(),
            offset: address(offset)?,
            is_file: inode != "0",
            name: words.next().unwrap_or_default().to_owned(),
        })
    }
}

/// All of them, as they are now; none where the system does not say.
pub(super) fn all() -> Vec<Mapping> {
    let maps = fs::read_to_string("/proc/self/maps").unwrap_or_default();
    maps.lines().filter_map(Mapping::read).collect()
}
