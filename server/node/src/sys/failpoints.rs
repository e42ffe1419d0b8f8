//! Named places at which a test can have this process end or stop: in the midst of what must be survived there.
//!
//! They do nothing unless the environment names a file (`NUTHATCH_FAILPOINTS`) when the process starts. Whoever comes by a
//! [`Place`] then looks into that file. An order there, a line like `source-granted stop 500`, is carried out once, by who
//! first comes by that place: the file is removed, and after so many microseconds the process ends as by `kill -9`, or stops as
//! by SIGSTOP. The wait is for what was handed to another thread just before, such as a message on its way.
//!
//! There is none where requests are served: without the variable a place costs a comparison, with it a look at the disk. Only a
//! debug build can be told to run them late ([`LATE_TURNS`]). A clock can be told to run at a rate that is not right ([`CLOCK_RATE`]).

use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use rustix::process::{Signal, getpid, kill_process};

/// The variable that names the file.
pub const VARIABLE: &str = "NUTHATCH_FAILPOINTS";

/// The variable that has a debug build wait for so many milliseconds before each of its turns to run commands, as a busy machine
/// does now and then.
pub const LATE_TURNS: &str = "NUTHATCH_LATE_TURNS";

/// The variable that has a node's clock run faster than the machine's by so many thousandths, or slower: leases go by it.
pub const CLOCK_RATE: &str = "NUTHATCH_CLOCK_RATE";

/// Warns about each test variable that this process obeys.
pub(crate) fn warn_if_set() {
    for (variable, risk) in [
        (VARIABLE, "can kill or stop this process"),
        (CLOCK_RATE, "skews the clock of leases"),
        (ALWAYS_PARALLEL, "slows a replica"),
        (ALWAYS_MOVE, "slows connections"),
    ] {
        if std::env::var_os(variable).is_some() {
            tracing::warn!("{variable} is set, which {risk}. It is for tests; unset it in production");
        }
    }
}

/// The variable that has the workers apply even the smallest batches, so that light test loads reach them.
pub const ALWAYS_PARALLEL: &str = "NUTHATCH_ALWAYS_PARALLEL";

pub(crate) fn always_parallel() -> bool {
    static IS_SET: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    *IS_SET.get_or_init(|| std::env::var_os(ALWAYS_PARALLEL).is_some())
}

/// The variable that has connections move between IO threads all the time, whatever the load.
pub const ALWAYS_MOVE: &str = "NUTHATCH_ALWAYS_MOVE";

/// If `NUTHATCH_ALWAYS_COMPRESS` is set, keeps every compact hash compressed, so that the small ones of other suites are.
#[cfg(debug_assertions)]
pub(crate) fn force_compression_if_set() {
    if std::env::var_os("NUTHATCH_ALWAYS_COMPRESS").is_some() {
        nuthatch_engine::force_compression();
    }
}

/// Whether the tests' scheduler runs this process, in virtual time.
#[cfg(debug_assertions)]
fn is_simulated() -> bool {
    static IS_SET: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    *IS_SET.get_or_init(|| std::env::var_os("SIMULATION_SEED").is_some())
}

/// In a simulation, reads the clock at each switch point. The scheduler may run another thread there.
#[cfg(debug_assertions)]
pub(crate) fn enable_switch_points() {
    if is_simulated() {
        nuthatch_engine::switch_point::set_hook(|| _ = super::clock::monotonic());
    }
}

/// Computing takes no virtual time, so a simulated script would need minutes to reach a timeout.
#[cfg(debug_assertions)]
pub(crate) fn charge_script() {
    const TIME_BETWEEN_POLLS: Duration = Duration::from_micros(200);
    if is_simulated() {
        thread::sleep(TIME_BETWEEN_POLLS);
    }
}

/// Waits for as long as [`LATE_TURNS`] says.
#[cfg(debug_assertions)]
pub(crate) fn be_late() {
    static LATE: std::sync::OnceLock<Duration> = std::sync::OnceLock::new();
    let late = LATE.get_or_init(|| {
        let said = std::env::var(LATE_TURNS).ok().and_then(|text| text.parse().ok());
        Duration::from_millis(said.unwrap_or(0))
    });
    if !late.is_zero() {
        thread::sleep(*late);
    }
}

/// A step of a migration that one of its sides has just taken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// The target has taken the call.
    SourceGreeted,
    /// A part of what the slots hold was sent.
    SourceCopying,
    /// The gates are shut.
    SourceShut,
    /// The slots were given up: it was said what they should hold.
    SourceGranted,
    /// The gates have been shut for too long, and an abort is about to be asked for.
    SourceOverdue,
    /// The commit was heard of.
    SourceCommitted,
    /// The slots have a place, and the source was told so.
    TargetReady,
    /// A part of what the slots hold has come.
    TargetTaking,
    /// Some of it was said to be on the whole in-sync set.
    TargetHolding,
    /// The source was heard to have given the slots up, and all was found as it said.
    TargetGranted,
    /// The commit was proposed.
    TargetCommitting,
    /// It was heard of.
    TargetCommitted,
    /// The source's copy is about to be called dispensable.
    TargetFinishing,
}

impl Place {
    /// Those that every migration comes by, each side's in that order.
    pub const ALL: [Self; 12] = [
        Self::SourceGreeted,
        Self::SourceCopying,
        Self::SourceShut,
        Self::SourceGranted,
        Self::SourceCommitted,
        Self::TargetReady,
        Self::TargetTaking,
        Self::TargetHolding,
        Self::TargetGranted,
        Self::TargetCommitting,
        Self::TargetCommitted,
        Self::TargetFinishing,
    ];

    /// What an order calls it.
    pub fn name(self) -> &'static str {
        match self {
            Self::SourceGreeted => "source-greeted",
            Self::SourceCopying => "source-copying",
            Self::SourceShut => "source-shut",
            Self::SourceGranted => "source-granted",
            Self::SourceOverdue => "source-overdue",
            Self::SourceCommitted => "source-committed",
            Self::TargetReady => "target-ready",
            Self::TargetTaking => "target-taking",
            Self::TargetHolding => "target-holding",
            Self::TargetGranted => "target-granted",
            Self::TargetCommitting => "target-committing",
            Self::TargetCommitted => "target-committed",
            Self::TargetFinishing => "target-finishing",
        }
    }
}

/// What becomes of the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    Kill(Duration),
    Stop(Duration),
}

/// Where the orders are, if there may be any.
#[derive(Debug, Clone, Default)]
pub(crate) struct Failpoints(Option<Arc<Path>>);

impl Failpoints {
    /// As the environment says.
    pub(crate) fn of_environment() -> Self {
        Self::in_file(std::env::var_os(VARIABLE))
    }

    fn in_file(file: Option<OsString>) -> Self {
        Self(file.map(|file| Path::new(&file).into()))
    }

    /// Carries out what is ordered for this place.
    #[inline]
    pub(crate) fn reach(&self, place: Place) {
        if self.0.is_some()
            && let Some(order) = self.take(place)
        {
            carry_out(place, order);
        }
    }

    /// The order for this place; it is there no more.
    #[cold]
    fn take(&self, place: Place) -> Option<Order> {
        let file = self.0.as_ref()?;
        let text = fs::read_to_string(file).ok()?;
        let mut words = text.split_whitespace();
        if words.next() != Some(place.name()) {
            return None;
        }
        let (act, wait) = (words.next()?, words.next().and_then(|number| number.parse().ok()).unwrap_or(0));
        let wait = Duration::from_micros(wait);
        let order = match act {
            "kill" => Order::Kill(wait),
            "stop" => Order::Stop(wait),
            _ => return None,
        };
        // Who removes it has it.
        fs::remove_file(file).ok().map(|()| order)
    }
}

fn carry_out(place: Place, order: Order) {
    tracing::warn!(failpoint = place.name(), "Failpoint triggered");
    let (signal, wait) = match order {
        Order::Kill(wait) => (Signal::KILL, wait),
        Order::Stop(wait) => (Signal::STOP, wait),
    };
    let send = move || {
        thread::sleep(wait);
        // There is no process that may not do this to itself.
        let _ = kill_process(getpid(), signal);
    };
    if wait.is_zero() {
        send();
    } else {
        // What comes after the place goes on meanwhile.
        thread::spawn(send);
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn an_order_is_for_one_place_and_for_once() {
        assert_eq!(Failpoints::in_file(None).take(Place::SourceGranted), None);
        let directory = TempDir::with_prefix("nuthatch-failpoints-");
        let directory = directory.expect("the temporary directory is writable");
        let path = directory.path().join("order");
        let failpoints = Failpoints::in_file(Some(path.clone().into()));
        assert_eq!(failpoints.take(Place::SourceGranted), None, "there is no file");
        let order = |text| fs::write(&path, text).expect("writable");

        order("source-granted stop 500\n");
        assert_eq!(failpoints.take(Place::SourceShut), None);
        assert_eq!(failpoints.take(Place::SourceGranted), Some(Order::Stop(Duration::from_micros(500))));
        assert_eq!(failpoints.take(Place::SourceGranted), None);

        order("target-granted kill");
        assert_eq!(failpoints.take(Place::TargetGranted), Some(Order::Kill(Duration::ZERO)));
        order("target-granted whatever");
        assert_eq!(failpoints.take(Place::TargetGranted), None);
        assert!(path.exists(), "what means nothing stays");
    }

    #[test]
    fn places_have_names_of_their_own() {
        let mut names = Place::ALL.map(Place::name).to_vec();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Place::ALL.len());
    }
}
