//! What is mapped into the process: the lines of `/proc/self/maps` (`proc_pid_maps(5)`).
//!
//! Neighbours: [`full_memory`](super::full_memory) and [`code_pages`](super::code_pages) choose among them.

use std::fs::File;
use std::io::{BufRead, BufReader};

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

/// Those that are wanted, as they are now; none where the system does not say. There are thousands in all.
pub(super) fn matching(is_wanted: impl Fn(&Mapping) -> bool) -> Vec<Mapping> {
    let Ok(maps) = File::open("/proc/self/maps") else { return Vec::new() };
    let lines = BufReader::new(maps).split(b'\n').map_while(Result::ok);
    lines.filter_map(|line| Mapping::read(&String::from_utf8_lossy(&line))).filter(is_wanted).collect()
}
