//! The process's anonymous mappings, from `/proc/self/maps` (`proc_pid_maps(5)`).

use std::fs;
use std::ops::Range;

/// The addresses of those that are private and writable, as they are now; none where the system does not say.
pub(super) fn anonymous() -> Vec<Range<usize>> {
    let maps = fs::read("/proc/self/maps").unwrap_or_default();
    String::from_utf8_lossy(&maps).lines().filter_map(parse_anonymous).collect()
}

fn parse_anonymous(line: &str) -> Option<Range<usize>> {
    let mut words = line.split_ascii_whitespace();
    let (start, end) = words.next()?.split_once('-')?;
    let access = words.next()?;
    let inode = words.nth(2)?;
    let is_nameless = words.next().is_none_or(|name| name.starts_with("[anon"));
    let addresses = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
    (access == "rw-p" && inode == "0" && is_nameless).then_some(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_processs_own_memory_counts() {
        for (rest, counts) in [
            ("rw-p 00000000 00:00 0", true),
            ("rw-p 00000000 00:00 0 [anon:heap]", true),
            ("rw-p 00000000 00:00 0 [stack]", false),
            ("r--p 00000000 00:00 0", false),
            ("rw-p 00000000 08:01 77 /usr/lib/a", false),
        ] {
            let expected = counts.then_some(0x7f00_0000_0000..0x7f00_0040_0000);
            assert_eq!(parse_anonymous(&format!("7f0000000000-7f0000400000 {rest}")), expected, "{rest}");
        }
    }
}
