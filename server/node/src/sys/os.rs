//! Every call that only Linux has, with a fallback for other Unix systems.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::SocketAddr;

/// The address of a Unix socket. A leading `@` stands for Linux's abstract namespace.
pub(crate) fn unix_address(name: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let [b'@', name @ ..] = name.as_encoded_bytes() {
        return <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}
