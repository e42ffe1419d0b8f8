//! Calls into the preloaded library, and the system calls that prepare a simulation.
//!
//! `unsafe` because the library's functions are found at run time. They take and return only integers.

use std::ffi::{c_int, c_void};
use std::io;
use std::mem::transmute;
use std::time::Duration;

use crate::Signal;

/// Defines Rust functions that call the library's, whose names begin with `simulation_`. They panic in real time.
macro_rules! library {
    ($($visibility:vis fn $name:ident($($parameter:ident: $type:ty),*) $(-> $result:ty)?;)*) => {$(
        $visibility fn $name($($parameter: $type),*) $(-> $result)? {
            assert!(super::is_active(), "this works only in a test that begins with `simulate!`");
            let symbol = concat!("simulation_", stringify!($name), "\0");
            // SAFETY: the name ends with a zero byte.
            let address = unsafe { libc::dlsym(libc::RTLD_DEFAULT, symbol.as_ptr().cast()) };
            assert!(!address.is_null(), "the preloaded library lacks {symbol}");
            // SAFETY: the C source defines the function with these types.
            let function = unsafe { transmute::<*mut c_void, extern "C" fn($($type),*) $(-> $result)?>(address) };
            function($($parameter),*)
        }
    )*};
}

library! {
    pub(super) fn shape_link(from: c_int, to: c_int, delay: u64, rate: u64);
    pub(super) fn cut_link(from: c_int, to: c_int, duration: u64);
    pub(super) fn stall_thread(host: c_int, duration: u64);
    pub(super) fn stall_process(host: c_int, duration: u64);
    pub(super) fn stall_disk(host: c_int, duration: u64);
    pub(crate) fn peak_resident(pid: u32) -> u64;
    pub(crate) fn reset_peak_resident(pid: u32);
}

/// A duration as the library takes it. The highest value means for ever.
pub(super) fn nanoseconds(duration: Duration) -> u64 {
    duration.as_nanos().try_into().unwrap_or(u64::MAX)
}

/// Goes through libc, where the library sees it. rustix would make the system call itself.
pub(crate) fn send_signal(pid: u32, signal: Signal) -> io::Result<()> {
    // SAFETY: the call takes only integers.
    match unsafe { libc::kill(pid.cast_signed(), signal.as_raw()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

pub(super) use system::{allowed_cores, bind_to_core, fix_addresses};

#[cfg(target_os = "linux")]
mod system {
    use rustix::thread::{CpuSet, sched_getaffinity, sched_getcpu, sched_setaffinity};

    /// Turns address randomisation off for this thread's children. Docker's default profile refuses that.
    pub(crate) fn fix_addresses() -> bool {
        // SAFETY: the call only sets a flag of this thread.
        unsafe { libc::personality(libc::ADDR_NO_RANDOMIZE as libc::c_ulong) >= 0 }
    }

    /// This thread's present core comes first, because the kernel has found it free.
    pub(crate) fn allowed_cores() -> Vec<usize> {
        let allowed = sched_getaffinity(None).unwrap_or_default();
        let mut cores = vec![sched_getcpu()];
        cores.extend((0..CpuSet::MAX_CPU).filter(|&core| allowed.is_set(core)));
        cores
    }

    /// Only the speed depends on it, so a refusal is ignored.
    pub(crate) fn bind_to_core(core: usize) {
        let mut cores = CpuSet::new();
        cores.set(core);
        let _ = sched_setaffinity(None, &cores);
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    pub(crate) fn fix_addresses() -> bool {
        false
    }

    pub(crate) fn allowed_cores() -> Vec<usize> {
        Vec::new()
    }

    pub(crate) fn bind_to_core(_core: usize) {}
}
