//! Gives back the pages of the program and its libraries that only the start needed.
//!
//! What is mapped of them counts as the process's memory, and reading the options, building tables and starting threads has
//! touched most of it. What is used from now on the kernel maps again, from its own cache of the file.
//!
//! Neighbours: [`full_memory`](super::full_memory) looks after memory of the process's own.

use super::mappings::{self, Mapping};

/// Done when the node is about to serve, and whenever rarely used code crowds a small one.
pub(crate) fn give_back() {
    for Mapping { start, end, .. } in mappings::all().into_iter().filter(is_code) {
        // SAFETY: these pages are a file's and cannot be written to, so what is dropped is read again as it was.
        let refused = unsafe {
            libc::madvise(std::ptr::without_provenance_mut(start), end - start, libc::MADV_DONTNEED)
        };
        if refused != 0 {
            tracing::debug!(error = %std::io::Error::last_os_error(), "Cannot release startup pages");
        }
    }
}

/// Whether it is code or constants of the program or of a library. The loader has written to later read-only parts of a file.
fn is_code(mapping: &Mapping) -> bool {
    mapping.is_file && (mapping.access == "r-xp" || (mapping.access == "r--p" && mapping.offset == 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_goes_on_without_its_pages() {
        let here = (give_back as fn() as *const ()).addr();
        let found =
            mappings::all().into_iter().filter(is_code).any(|code| (code.start..code.end).contains(&here));
        assert!(found, "the program's own code is not among what is given back");
        give_back();
    }

    #[test]
    fn only_code_of_files_is_given_back() {
        for (rest, expected) in [
            ("r-xp 00001000 08:01 77 /opt/nuthatch", true),
            ("r--p 00001000 08:01 77 /opt/nuthatch", false),
            ("r--p 00000000 08:01 77 /opt/nuthatch", true),
            ("rw-p 00001000 08:01 77 /opt/nuthatch", false),
            ("r-xp 00000000 00:00 0 [vdso]", false),
        ] {
            let mapping = Mapping::read(&format!("550000001000-550000003000 {rest}")).expect("a mapping");
            assert_eq!(is_code(&mapping), expected, "{rest}");
        }
    }
}
