//! The fallback of [`os`](super) for other Unix systems. What only tunes Linux does nothing.

use std::ffi::{OsStr, c_int};
use std::fs::File;
use std::os::unix::net::SocketAddr;
use std::time::Duration;
use std::{io, thread};

use rustix::process::{Pid, Signal, getpid, getppid, kill_process};
use rustix::time::ClockId;
use socket2::Socket;

/// On macOS, this one keeps running while the machine sleeps.
pub(crate) const UPTIME_CLOCK: ClockId = ClockId::Monotonic;

pub(crate) const MADV_COLLAPSE: Option<c_int> = None;
pub(crate) const MADV_COLD: Option<c_int> = None;
pub(crate) const MADV_HUGEPAGE: Option<c_int> = None;
pub(crate) const MADV_NOHUGEPAGE: Option<c_int> = None;

const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) fn huge_pages_are_disabled() -> io::Result<bool> {
    Ok(true)
}

pub(crate) fn disable_huge_pages(_disable: bool) -> io::Result<()> {
    Ok(())
}

pub(crate) fn shorten_timer_slack() -> io::Result<()> {
    Ok(())
}

pub(crate) fn limit_unsent(_socket: &Socket, _bytes: u32) -> io::Result<()> {
    Ok(())
}

pub(crate) fn is_in_memory(_file: &File) -> io::Result<bool> {
    Ok(false)
}

pub(crate) fn exit_with_parent(parent: Pid) -> io::Result<()> {
    let watch = move || {
        while getppid() == Some(parent) {
            thread::sleep(PARENT_POLL_INTERVAL);
        }
        kill_process(getpid(), Signal::KILL)
    };
    thread::Builder::new().name("nuthatch-parent".to_owned()).spawn(watch).map(drop)
}

pub(crate) fn unix_address(name: &OsStr) -> io::Result<SocketAddr> {
    SocketAddr::from_pathname(name)
}
