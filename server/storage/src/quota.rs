//! Lets the process refuse the growth of a file. One on a tmpfs takes the container's memory, and the kernel would kill the
//! process instead of failing the write.

use std::fs::File;
use std::io;
use std::sync::OnceLock;

/// Files are charged in steps of this size, so small ones never are.
const STEP: u64 = 256 * 1024;

type Quota = Box<dyn Fn(&File, u64) -> io::Result<()> + Send + Sync>;

static QUOTA: OnceLock<Quota> = OnceLock::new();

/// Has `quota` asked whether a file may grow by a number of bytes. Like its memory limit, a process has one: the first.
pub fn set_quota(quota: impl Fn(&File, u64) -> io::Result<()> + Send + Sync + 'static) {
    QUOTA.get_or_init(|| Box::new(quota));
}

/// Call this before appending `len` bytes to a file that ends at `offset`.
pub fn charge_append(file: &File, offset: u64, len: usize) -> io::Result<()> {
    let steps = (offset + len as u64) / STEP - offset / STEP;
    match QUOTA.get() {
        Some(quota) if steps > 0 => quota(file, steps * STEP),
        Some(_) | None => Ok(()),
    }
}
