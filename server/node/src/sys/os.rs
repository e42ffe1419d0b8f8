//! Every call that only Linux has, with a fallback for other Unix systems.
//!
//! Both modules offer the same items, and tests on Linux compile the fallback too. Code that reads `/proc` or `/sys`
//! needs no fallback here: it treats a missing file as "unknown".

#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(test, not(target_os = "linux")))]
mod portable;

#[cfg(target_os = "linux")]
pub(crate) use self::linux::*;
#[cfg(not(target_os = "linux"))]
pub(crate) use self::portable::*;

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::unix::net::UnixDatagram;

    use super::*;

    #[test]
    fn an_at_sign_names_an_abstract_socket_only_on_linux() {
        let name = format!("@nuthatch-test-{}", std::process::id());
        let address = unix_address(name.as_ref()).unwrap();
        assert!(UnixDatagram::bind_addr(&address).is_ok() && address.as_pathname().is_none());
        assert!(portable::unix_address(name.as_ref()).unwrap().as_pathname().is_some());
    }

    /// An array has one element type, so this compiles only while the signatures agree.
    #[test]
    fn the_fallback_has_the_same_interface_and_no_huge_pages() {
        let _ = ([UPTIME_CLOCK, portable::UPTIME_CLOCK], [MADV_COLLAPSE, portable::MADV_COLLAPSE]);
        let _ = [
            MADV_COLD,
            portable::MADV_COLD,
            MADV_HUGEPAGE,
            portable::MADV_HUGEPAGE,
            MADV_NOHUGEPAGE,
            portable::MADV_NOHUGEPAGE,
        ];
        let _ = [shorten_timer_slack, portable::shorten_timer_slack];
        let _ = [limit_unsent, portable::limit_unsent];
        let _ = [is_in_memory, portable::is_in_memory];
        let _ = [exit_with_parent, portable::exit_with_parent];
        assert!([disable_huge_pages, portable::disable_huge_pages][1](true).is_ok());
        assert!([huge_pages_are_disabled, portable::huge_pages_are_disabled][1]().unwrap());
    }
}
