//! The only reader of the system's time and entropy.
//!
//! Everything inward receives both as arguments, so that a test or a simulation decides them. The data path reads the
//! time once per batch of requests, not once per command.
//!
//! [`now`] is the *steady* clock: it starts at the wall clock and never jumps. Times shown to users go through [`to_wall`].
//! Keys expire by [`super::data_clock`].

use std::fmt::Write;
use std::io;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use nuthatch_engine::TimeShift;
use nuthatch_proto::ids::Timestamp;

use super::failpoints;

/// By how many milliseconds the wall clock was last seen ahead of the steady one.
static WALL_AHEAD: AtomicI64 = AtomicI64::new(0);

/// The time since the epoch at which the machine started, in nanoseconds; 0 before the first look.
static STARTED: AtomicU64 = AtomicU64::new(0);

/// By how many thousandths the clock runs faster than the machine's. Only tests have another rate than 0.
static RATE: AtomicI64 = AtomicI64::new(0);

/// Has the clock run as the environment says ([`failpoints::CLOCK_RATE`]). To be called before anybody looks at it.
pub(crate) fn begin_at_rate() {
    let rate = std::env::var(failpoints::CLOCK_RATE).ok().and_then(|text| text.parse().ok());
    RATE.store(rate.unwrap_or(0), Ordering::Relaxed);
}

/// The time since the Unix epoch.
#[inline]
pub(crate) fn since_epoch() -> Duration {
    let started = match STARTED.load(Ordering::Relaxed) {
        0 => begin(),
        started => started,
    };
    Duration::from_nanos(started.saturating_add(uptime()))
}

#[cold]
fn begin() -> u64 {
    let started = wall_clock().saturating_sub(uptime()).max(1);
    // Somebody else may have been first.
    STARTED.compare_exchange(0, started, Ordering::Relaxed, Ordering::Relaxed).err().unwrap_or(started)
}

/// The system's wall clock, in nanoseconds. One that is set before 1970 is taken for 1970.
fn wall_clock() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

/// Reads the wall clock again. Returns by how many milliseconds it has jumped.
pub(crate) fn follow_wall_clock() -> i64 {
    // A thread that was preempted between the readings would see a jump.
    let read = |_| {
        let (before, wall, after) = (since_epoch(), wall_clock(), since_epoch());
        let ahead = (i128::from(wall) - before.as_nanos() as i128) / 1_000_000;
        (after - before < Duration::from_millis(1)).then_some(ahead as i64)
    };
    (0..3).find_map(read).map_or(0, |ahead| ahead - WALL_AHEAD.swap(ahead, Ordering::Relaxed))
}

/// By how many milliseconds the wall clock is ahead of the steady one.
pub(crate) fn wall_ahead() -> i64 {
    WALL_AHEAD.load(Ordering::Relaxed)
}

/// A time of the steady clock on the wall clock. 0 stays 0.
pub(crate) fn to_wall(time: Timestamp) -> Timestamp {
    TimeShift::from_millis(wall_ahead()).apply(time)
}

/// The same in seconds.
pub(crate) fn to_wall_seconds(seconds: u64) -> u64 {
    seconds.saturating_add_signed((wall_ahead() + 500).div_euclid(1000))
}

/// The wall clock, since the Unix epoch.
pub(crate) fn wall() -> Duration {
    Duration::from_nanos(wall_clock())
}

/// Identifies the origin of [`lease`]: this boot of the machine, and any offset of a time namespace. Empty if the system does not say.
pub(crate) fn boot_id() -> &'static str {
    static ID: LazyLock<String> = LazyLock::new(|| {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        uptime_origin(read("/proc/sys/kernel/random/boot_id").trim(), &read("/proc/self/timens_offsets"))
    });
    &ID
}

fn uptime_origin(boot: &str, namespace_offsets: &str) -> String {
    // Linux 5.6 shows the clock's number instead of its name.
    let offset =
        namespace_offsets.lines().find_map(|line| line.strip_prefix("boottime ").or(line.strip_prefix("7 ")));
    match Vec::from_iter(offset.unwrap_or_default().split_whitespace())[..] {
        [seconds, nanoseconds] if !boot.is_empty() && [seconds, nanoseconds] != ["0"; 2] => {
            format!("{boot}/{seconds}/{nanoseconds}")
        }
        _ => boot.to_owned(),
    }
}

/// The time in milliseconds.
#[inline]
pub(crate) fn now() -> Timestamp {
    timestamp(since_epoch())
}

/// A reading of it in milliseconds.
#[inline]
pub(crate) fn timestamp(since_epoch: Duration) -> Timestamp {
    // Seconds and the rest apart: a division of 128 bits would cost more than reading the clock.
    Timestamp(
        since_epoch.as_secs().saturating_mul(1000).saturating_add(u64::from(since_epoch.subsec_millis())),
    )
}

/// The CPU time that this thread has used.
pub(crate) fn thread_cpu() -> Duration {
    Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// A clock that never goes back, for measuring.
#[inline]
pub(crate) fn monotonic() -> Instant {
    Instant::now()
}

/// The lease clock, in milliseconds: it never goes back, and goes on while the machine is suspended.
pub(crate) fn lease() -> u64 {
    uptime() / 1_000_000
}

/// For how many nanoseconds the machine has been there, suspended or not.
#[inline]
fn uptime() -> u64 {
    let time = rustix::time::clock_gettime(super::os::UPTIME_CLOCK);
    let (seconds, nanoseconds) = (u64::try_from(time.tv_sec), u64::try_from(time.tv_nsec));
    // It counts from the start of the machine, so neither is negative.
    let time = seconds.unwrap_or(0).saturating_mul(1_000_000_000).saturating_add(nanoseconds.unwrap_or(0));
    match RATE.load(Ordering::Relaxed) {
        0 => time,
        rate => at_rate(time, rate),
    }
}

/// Divides last, because rounding first would make a slow clock step back every microsecond.
#[cold]
fn at_rate(time: u64, rate: i64) -> u64 {
    u64::try_from(i128::from(time) + i128::from(time) * i128::from(rate) / 1000).unwrap_or(u64::MAX)
}

/// Fills the buffer from the system's source of randomness.
pub(crate) fn entropy(buffer: &mut [u8]) -> io::Result<()> {
    getrandom::fill(buffer).map_err(io::Error::other)
}

/// A random number, as a seed.
pub(crate) fn seed() -> io::Result<u64> {
    let mut bytes = [0; 8];
    entropy(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

/// A random id of 40 digits, as Redis has them.
pub(crate) fn random_id() -> io::Result<String> {
    let mut id = [0; 20];
    entropy(&mut id)?;
    let mut text = String::new();
    for byte in id {
        // Writing to a String does not fail.
        let _ = write!(text, "{byte:02x}");
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_clock_never_goes_back() {
        assert!((0..3000).map(|time| at_rate(time, -100)).is_sorted());
        assert_eq!([at_rate(3000, -100), at_rate(3000, 10)], [2700, 3030]);
    }

    #[test]
    fn a_time_namespace_with_another_uptime_counts_as_another_boot() {
        let offsets = [
            "",
            "monotonic  5  0\nboottime  0  0\n",
            "monotonic  0  0\nboottime  86400  0\n",
            "1 0 0\n7 -1 5\n",
        ];
        assert_eq!(offsets.map(|offsets| uptime_origin("a", offsets)), ["a", "a", "a/86400/0", "a/-1/5"]);
        assert_eq!(uptime_origin("", offsets[2]), "");
    }

    #[test]
    fn the_time_is_that_of_the_wall_clock_where_nobody_sets_it() {
        let began = since_epoch();
        assert!(follow_wall_clock().abs() < 1000);
        assert!(since_epoch() + Duration::from_millis(1) > began);
    }
}
