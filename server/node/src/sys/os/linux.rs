//! The Linux side of [`os`](super).

use std::ffi::{OsStr, c_int};
use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::SocketAddr;

use rustix::process::{Pid, Signal};
use rustix::time::ClockId;
use socket2::Socket;

/// A monotonic clock that keeps running while the machine is suspended.
pub(crate) const UPTIME_CLOCK: ClockId = ClockId::Boottime;

/// The advice that copies memory into huge pages. The `libc` crate has it only for glibc.
pub(crate) const MADV_COLLAPSE: Option<c_int> = Some(25);

pub(crate) const MADV_COLD: Option<c_int> = Some(libc::MADV_COLD);
pub(crate) const MADV_HUGEPAGE: Option<c_int> = Some(libc::MADV_HUGEPAGE);
pub(crate) const MADV_NOHUGEPAGE: Option<c_int> = Some(libc::MADV_NOHUGEPAGE);

pub(crate) fn huge_pages_are_disabled() -> io::Result<bool> {
    Ok(rustix::thread::transparent_huge_pages_are_disabled()?)
}

pub(crate) fn disable_huge_pages(disable: bool) -> io::Result<()> {
    Ok(rustix::thread::disable_transparent_huge_pages(disable)?)
}

/// Makes the calling thread's sleeps end on time.
pub(crate) fn shorten_timer_slack() -> io::Result<()> {
    Ok(rustix::thread::set_current_timer_slack(NonZeroU64::new(1))?)
}

/// Limits the unsent bytes that the kernel queues for a TCP socket.
pub(crate) fn limit_unsent(socket: &Socket, bytes: u32) -> io::Result<()> {
    socket.set_tcp_notsent_lowat(bytes)
}

/// Whether the file is on a tmpfs, whose pages count towards the cgroup's limit.
pub(crate) fn is_in_memory(file: &File) -> io::Result<bool> {
    Ok(i128::from(rustix::fs::fstatfs(file)?.f_type) == i128::from(libc::TMPFS_MAGIC))
}

/// Kills this process when its parent exits. The caller must then check that it has not exited already.
pub(crate) fn exit_with_parent(_parent: Pid) -> io::Result<()> {
    Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// The address of a Unix socket. A leading `@` stands for the abstract namespace.
pub(crate) fn unix_address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_encoded_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(name),
    }
}
