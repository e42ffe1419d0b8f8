//! What can be run: a fault, how long it lasts, and how it is called. A new one is a row here, and a case in the nemesis if it
//! breaks something in a new way.

use std::time::Duration;

pub(super) use self::deployments::{Deployment, SINGLE_LAYOUT};
use super::preload::Preload;
use super::target::Mode;
use crate::conformance::Trouble;

mod deployments;

/// What is done to the cluster. The shard is chosen by the seed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Act {
    /// Kill a primary with -9; it comes back, empty, when another one has taken over.
    Kill,
    /// Kill a primary, and 200 ms later a replica of it.
    KillTwo,
    /// Kill all who hold a shard, and start them again: nobody may serve it before an operator gives up what it held.
    LoseAll,
    /// Stop all nodes, and start them again from their disks.
    Blackout(Blackout),
    /// Kill a primary, and start it again within 50 ms: before anybody has noticed.
    Restart,
    /// Kill every node in turn, primary or not; each comes back when its shard takes writes.
    Rolling,
    /// The same with SIGTERM: who leaves hands over first.
    Retire,
    /// Have a replica take over from its primary, on an operator's word.
    Switch,
    /// Kill a primary and then who leads the metadata group, while it looks for a successor.
    KillLeader,
    /// Keep a replica away until another node gets a vote in the metadata group, while a primary is cut off.
    Regroup,
    /// Stop a primary's process, and let it go on.
    Stop,
    /// The same where lease clocks run so many thousandths too fast or too slow.
    StopDrifting(i32),
    /// Stop a replica's process, and let it go on.
    StopReplica,
    /// Stop who leads the metadata group and a replica, which is to be left out of its in-sync set meanwhile.
    StopLeader,
    /// Have a replica begin from nothing and run for a twentieth of the time, while its primary is full and is written to.
    Starve,
    /// Change links.
    Cut(Shape),
    /// Move slots, and break something while they move.
    Move(Mishap),
    /// Have as many shards come as there are, and go again, and kill any node while slots follow them.
    Grow,
    /// Have a disk fail.
    Disk(Harm),
    /// Set a primary's wall clock an hour forward or back, or a replica's, which then takes over.
    Clock,
}

impl Act {
    /// Whether no node is left running.
    pub fn stops_all(self) -> bool {
        matches!(self, Self::Blackout(_) | Self::Move(Mishap::Blackout))
    }
}

/// How all nodes stop.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blackout {
    /// They lose power.
    PowerFailure,
    /// They lose power while they rewrite their append logs.
    Rewriting,
    /// They get SIGTERM, in any order.
    Orderly,
}

/// Which links are changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// A primary and all other nodes, not its clients.
    Isolate,
    /// A primary and its replicas.
    Replicas,
    /// A primary and all nodes but its replicas.
    Others,
    /// A primary hears no other node, and is heard by all.
    Deaf,
    /// A replica is heard by nobody, and hears all.
    Mute,
    /// Only the links within each shard are left: nobody has a majority.
    Islands,
    /// Every voter of the metadata group reaches a bare majority of them, and no two the same one.
    Ring,
    /// The metadata group's leader and primaries, and a majority without them.
    Minority,
    /// Two halves, and one node that both reach.
    Bridge,
    /// A primary and its replicas, again and again: 300 ms cut, 300 ms whole.
    Flap,
    /// What a replica is sent and sends is 100 to 300 ms late, and one in twenty is lost and sent again.
    Slow,
    /// The connections of a replica break again and again.
    Breaking,
    /// Little passes on the connections of a replica.
    Narrow,
}

impl Shape {
    /// Whether it takes proxies: cables can be pulled, and nothing else.
    pub fn needs_proxies(self) -> bool {
        match self {
            Self::Slow | Self::Breaking | Self::Narrow => true,
            Self::Isolate
            | Self::Replicas
            | Self::Others
            | Self::Deaf
            | Self::Mute
            | Self::Islands
            | Self::Ring
            | Self::Minority
            | Self::Bridge
            | Self::Flap => false,
        }
    }

    /// Whether it hits one shard more than the others.
    pub fn is_of_one_shard(self) -> bool {
        match self {
            Self::Islands | Self::Ring | Self::Minority | Self::Bridge => false,
            Self::Isolate
            | Self::Replicas
            | Self::Others
            | Self::Deaf
            | Self::Mute
            | Self::Flap
            | Self::Slow
            | Self::Breaking
            | Self::Narrow => true,
        }
    }
}

/// What happens while slots move.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mishap {
    /// The source's primary is killed: at each step in turn.
    KillSource,
    /// The target's primary is: at each step in turn.
    KillTarget,
    /// The source's primary stops right after it gave the slots up.
    StopSource,
    /// The target's primary is killed right after the commit.
    KillWinner,
    /// Source and target do not reach one another.
    Cut,
    /// The metadata group has no majority from when the source has shut the slots on.
    Quorum,
    /// All nodes lose power: at each step around the commit in turn.
    Blackout,
    /// They hold huge values, which are written to at a great pace.
    Bulk,
    /// They move slowly, and an operator looks at both sides.
    Watch,
    /// An operator cancels it, empties one of the sides, or has a node forgotten.
    Meddle,
    /// The target has no memory left.
    Full,
}

/// How a disk fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Harm {
    /// It is full.
    Full,
    /// It does not sync.
    Sync,
    /// Bits of the metadata file are others when the node comes back, or its end is gone.
    Flip,
}

/// One row.
#[derive(Debug)]
pub struct Scenario {
    /// Its number in the list of fault scenarios.
    pub number: u32,
    /// Its name.
    pub name: &'static str,
    /// What it shows.
    pub about: &'static str,
    /// What is done.
    pub act: Act,
    /// For how long, where that does not depend on what the cluster does.
    pub hold: Duration,
    /// When writes are acknowledged, unless somebody says otherwise.
    pub mode: Mode,
    /// How many replicas a shard has, unless somebody says otherwise.
    pub replicas: usize,
    /// Options of the server that it needs.
    pub options: &'static [(&'static str, &'static str)],
    /// For how long slots may be without writes, in milliseconds; none where that depends on who comes back.
    pub bound: Option<u64>,
    /// Whether clients also read through client-side caches.
    pub caches: bool,
    /// Whether clients also read from replicas, with bounds and tokens.
    pub reads_replicas: bool,
}

/// For how long a failover may take on a busy machine, in milliseconds.
const FAILOVER_MAX: u64 = 2500;

/// The same of leaving out a replica that is silent or slow, while the primary stays.
const SHRINK_MAX: u64 = 1500;

/// The same where no write has to wait for anybody who is gone.
pub const HITCH_MAX: u64 = 1000;

/// The same of all slots that a shard had at first, where slots go anywhere. Whoever kills a node there stops it, and looks whether it is its
/// shard's last copy: then writes wait until it goes on, for as long as the others take to answer.
const SCATTERED_MAX: u64 = 10_000;

/// By how many thousandths a clock may be too fast or too slow that leases go by.
const DRIFT_MAX: i32 = 10;

type Options = &'static [(&'static str, &'static str)];
const ALWAYS: Options = &[("appendonly", "yes"), ("appendfsync", "always")];
const EVERY_SECOND: Options = &[("appendonly", "yes"), ("appendfsync", "everysec")];
const SNAPSHOTS: Options = &[("save", "3600 1")];

const fn row(number: u32, name: &'static str, act: Act, hold: u64, about: &'static str) -> Scenario {
    let (mode, hold) = (Mode::InSync, Duration::from_millis(hold));
    Scenario {
        number,
        name,
        about,
        act,
        hold,
        mode,
        replicas: 1,
        options: &[],
        bound: Some(FAILOVER_MAX),
        caches: false,
        reads_replicas: false,
    }
}

impl Scenario {
    const fn in_async(mut self) -> Self {
        self.mode = Mode::Async;
        self
    }

    const fn at_replicas(mut self) -> Self {
        self.reads_replicas = true;
        self
    }

    const fn cached(mut self) -> Self {
        self.caches = true;
        self
    }

    /// Writes are refused until somebody comes back.
    const fn waits(mut self) -> Self {
        self.bound = None;
        self
    }

    /// A primary stays, and does without a replica.
    const fn shrinks(mut self) -> Self {
        self.bound = Some(SHRINK_MAX);
        self
    }

    /// Slots go anywhere while any node is killed.
    const fn scatters(mut self) -> Self {
        self.bound = Some(SCATTERED_MAX);
        self
    }

    /// Writes go on.
    const fn goes_on(mut self) -> Self {
        self.bound = Some(HITCH_MAX);
        self
    }

    /// Whether nodes leave in order: then nothing is lost, whatever the mode.
    pub fn hands_over(&self) -> bool {
        matches!(self.act, Act::Retire | Act::Switch)
    }

    /// Whether another server than this one can be tried like that: not where it is about the metadata group or about a disk, which
    /// others do not have or rely on, nor about a step that slots take on the move only here. Nor do all of them start with a clock that is made
    /// up.
    pub fn is_for_all(&self) -> bool {
        match self.act {
            Act::Kill
            | Act::KillTwo
            | Act::Restart
            | Act::Rolling
            | Act::Retire
            | Act::Switch
            | Act::Stop
            | Act::StopReplica
            | Act::Cut(_)
            | Act::Move(Mishap::StopSource)
            | Act::Grow => self.deployment() == Deployment::Sharded,
            Act::LoseAll
            | Act::Blackout(_)
            | Act::KillLeader
            | Act::Regroup
            | Act::StopDrifting(_)
            | Act::StopLeader
            | Act::Starve
            | Act::Move(
                Mishap::KillSource
                | Mishap::KillTarget
                | Mishap::KillWinner
                | Mishap::Cut
                | Mishap::Quorum
                | Mishap::Blackout
                | Mishap::Bulk
                | Mishap::Watch
                | Mishap::Meddle
                | Mishap::Full,
            )
            | Act::Clock
            | Act::Disk(_) => false,
        }
    }

    /// Whether it leaves all shards but one as they are, so that another fault may hit one of those meanwhile.
    pub fn keeps_to_a_shard(&self) -> bool {
        match self.act {
            Act::Cut(shape) => shape.is_of_one_shard(),
            Act::Kill
            | Act::KillTwo
            | Act::Restart
            | Act::Stop
            | Act::StopDrifting(_)
            | Act::StopReplica
            | Act::Clock => true,
            // An operator has to wait until nothing else is broken, or it is not known beforehand who is hit.
            Act::LoseAll
            | Act::Blackout(_)
            | Act::Rolling
            | Act::Retire
            | Act::Switch
            | Act::KillLeader
            | Act::Regroup
            | Act::StopLeader
            | Act::Starve
            | Act::Move(_)
            | Act::Grow
            | Act::Disk(_) => false,
        }
    }

    /// Whether reads are promised to show what was acknowledged: they rest on leases, and those on clocks.
    pub fn bears_clocks(&self) -> bool {
        !matches!(self.act, Act::StopDrifting(rate) if rate > DRIFT_MAX)
    }

    /// With data on disk, from which the cluster returns when its nodes do.
    const fn stored(mut self, options: Options) -> Self {
        self.options = options;
        self.waits()
    }

    const fn keeping_ttls(mut self) -> Self {
        self.options = &[("clock-forward-jump", "correction")];
        self
    }

    /// Whether its faults may take the writes since the last periodic fsync.
    pub fn loses_unsynced(&self) -> bool {
        self.options == EVERY_SECOND
    }

    /// With three copies of everything, of which two must have a write.
    const fn of_three(mut self) -> Self {
        self.replicas = 2;
        self.options = &[("cluster-min-insync", "2")];
        self
    }

    /// With room for so much that a few seconds fill it. Only keys that expire are evicted: all others must stay.
    const fn of_little_memory(mut self) -> Self {
        self.options =
            &[("maxmemory", "64mb"), ("maxmemory-policy", "volatile-lru"), ("repl-backlog-size", "8mb")];
        self
    }

    /// Whether it is about what the metadata group has agreed on, so that clients have it agree on something all the time.
    pub fn asks_metadata(&self) -> bool {
        matches!(self.act, Act::Regroup | Act::Disk(Harm::Sync | Harm::Flip))
    }

    /// Whether keys that expire do so in their time, as far as somebody can tell who goes by a clock: not where clocks are wrong, and not
    /// where keys are evicted.
    pub fn expires_in_time(&self) -> bool {
        !matches!(self.act, Act::StopDrifting(_) | Act::Starve)
    }

    /// How many writes there are in a second. Twice as many nodes leave a machine less time for clients.
    pub fn writes(&self) -> u64 {
        if self.act == Act::Grow { 300 } else { 1000 }
    }

    /// The same of transactions.
    pub fn transactions(&self) -> u64 {
        if self.act == Act::Grow { 100 } else { 300 }
    }

    /// How many GiB of memory a node may take. Clients write a few dozen MB; but a node may still keep the huge values that it has given
    /// away when it gets the next ones.
    pub fn memory_max(&self) -> u64 {
        if self.act == Act::Move(Mishap::Bulk) { 3 } else { 1 }
    }

    /// What the processes must run with.
    pub fn preload(&self) -> Preload {
        match self.act {
            Act::Disk(Harm::Full | Harm::Sync) | Act::Blackout(_) | Act::Move(Mishap::Blackout) => {
                Preload::Disk
            }
            Act::Clock => Preload::Clock,
            Act::StopDrifting(rate) => Preload::Rate(rate),
            Act::Kill
            | Act::KillTwo
            | Act::LoseAll
            | Act::Restart
            | Act::Rolling
            | Act::Retire
            | Act::Switch
            | Act::KillLeader
            | Act::Regroup
            | Act::Stop
            | Act::StopReplica
            | Act::StopLeader
            | Act::Starve
            | Act::Cut(_)
            | Act::Move(_)
            | Act::Grow
            | Act::Disk(Harm::Flip) => Preload::Nothing,
        }
    }
}

/// Those of a sharded cluster; see `all`. docs/internals/TESTING.md says where the others of the list are tried; above 40 are more. A number that asks for both modes has a row for
/// each, the first of which is meant by the number alone.
pub const ALL: [Scenario; 59] = [
    row(1, "kill", Act::Kill, 0, "kill -9 of a primary: a replica takes over"),
    row(2, "kill-async", Act::Kill, 0, "the same; what is lost was on its way").in_async(),
    row(3, "kill-two", Act::KillTwo, 2000, "kill -9 of a primary and a replica of three copies")
        .of_three()
        .waits(),
    row(4, "lose-all", Act::LoseAll, 2000, "kill -9 of all who hold a shard: it is offline, not empty")
        .waits(),
    row(
        5,
        "restart",
        Act::Restart,
        0,
        "kill -9 of a primary and a start within 50 ms: it must not go on empty",
    ),
    row(6, "rolling", Act::Rolling, 0, "kill -9 of every node in turn"),
    row(7, "retire", Act::Retire, 0, "SIGTERM and a new start of every node in turn: each hands over")
        .goes_on(),
    row(
        8,
        "stop",
        Act::Stop,
        3000,
        "SIGSTOP of a primary: it must not answer with old values when it goes on",
    ),
    row(9, "blink", Act::Stop, 450, "the same for about as long as its lease lasts"),
    row(10, "stop-replica", Act::StopReplica, 2000, "SIGSTOP of a replica: writes wait until it is left out")
        .shrinks(),
    row(11, "stop-leader", Act::StopLeader, 5000, "SIGSTOP of the metadata leader and a replica"),
    row(12, "isolate", Act::Cut(Shape::Isolate), 3000, "a primary without other nodes, but with its clients"),
    row(
        12,
        "isolate-async",
        Act::Cut(Shape::Isolate),
        3000,
        "the same; what is lost was answered within half a second",
    )
    .in_async(),
    row(13, "cut-replicas", Act::Cut(Shape::Replicas), 3000, "a primary without its replicas").shrinks(),
    row(
        14,
        "cut-others",
        Act::Cut(Shape::Others),
        3000,
        "a primary with its replicas, without the other nodes",
    )
    .goes_on(),
    row(15, "deaf", Act::Cut(Shape::Deaf), 3000, "a primary that sends and receives nothing"),
    row(
        16,
        "mute-replica",
        Act::Cut(Shape::Mute),
        3000,
        "a replica that receives, and whose answers are lost",
    )
    .shrinks(),
    row(
        17,
        "ring",
        Act::Cut(Shape::Ring),
        5000,
        "every voter reaches a bare majority, and no two the same one",
    ),
    row(18, "bridge", Act::Cut(Shape::Bridge), 5000, "two halves, and one node that both reach"),
    row(19, "flap", Act::Cut(Shape::Flap), 6000, "a primary and its replicas: 300 ms cut, 300 ms whole")
        .shrinks(),
    row(
        20,
        "slow-replica",
        Act::Cut(Shape::Slow),
        3000,
        "a replica on a bad line: 200 ms +- 100 ms, 5 % lost",
    ),
    row(22, "quorum", Act::Cut(Shape::Islands), 10_000, "no majority: data is served, nobody is promoted")
        .goes_on(),
    row(
        23,
        "move-quorum",
        Act::Move(Mishap::Quorum),
        5000,
        "no majority from when slots on the move are shut: they are free again when there is one",
    )
    .waits(),
    row(24, "kill-leader", Act::KillLeader, 0, "kill -9 of the metadata leader while a primary is replaced"),
    row(
        25,
        "regroup",
        Act::Regroup,
        3000,
        "the metadata group gives a lost node's vote to another one, while a primary is cut off",
    ),
    row(26, "move-source", Act::Move(Mishap::KillSource), 0, "kill -9 of who gives slots up, at each step"),
    row(27, "move-target", Act::Move(Mishap::KillTarget), 0, "kill -9 of who takes slots, at each step"),
    row(
        28,
        "move-cut",
        Act::Move(Mishap::Cut),
        3000,
        "slots move, and their two sides are cut off from one another",
    ),
    row(29, "move-stop", Act::Move(Mishap::StopSource), 5000, "SIGSTOP of who has just given slots up"),
    row(30, "move-winner", Act::Move(Mishap::KillWinner), 0, "kill -9 of who has just got slots").in_async(),
    row(
        31,
        "move-huge",
        Act::Move(Mishap::Bulk),
        0,
        "a hash of 1 GiB and a list of 5,000,000 items move under 50,000 writes a second",
    ),
    row(32, "move-any", Act::Grow, 0, "kill -9 of any node while three shards become six, and three again")
        .scatters(),
    row(33, "move-full", Act::Move(Mishap::Full), 1000, "slots move to a node without memory for them"),
    row(
        34,
        "move-cancel",
        Act::Move(Mishap::Meddle),
        0,
        "slots move, and an operator cancels it, says FLUSHALL, or has a node forgotten",
    )
    .goes_on(),
    row(35, "clock", Act::Clock, 2000, "wall clocks that jump by an hour: keys expire in their time")
        .keeping_ttls(),
    row(
        36,
        "drift",
        Act::StopDrifting(DRIFT_MAX),
        3000,
        "SIGSTOP of a primary, and lease clocks that are 2 % apart",
    ),
    row(37, "disk-full", Act::Disk(Harm::Full), 2000, "a full disk under a metadata voter"),
    row(38, "disk-sync", Act::Disk(Harm::Sync), 2000, "a disk under a metadata voter that does not sync"),
    row(39, "disk-flip", Act::Disk(Harm::Flip), 0, "flipped bits in a voter's metadata file, or half of it"),
    row(
        40,
        "starve",
        Act::Starve,
        5000,
        "a replica that runs for a twentieth of the time copies a full primary, which evicts keys",
    )
    .of_little_memory(),
    row(41, "breaks", Act::Cut(Shape::Breaking), 3000, "a replica whose connections last 200 ms").shrinks(),
    row(42, "narrow", Act::Cut(Shape::Narrow), 3000, "a replica with 5 KB a second on each connection")
        .shrinks(),
    row(
        43,
        "drift-far",
        Act::StopDrifting(100),
        3000,
        "the same as 36 with clocks that are 20 % apart: reads may be old, and no write is lost",
    ),
    row(
        44,
        "move-watched",
        Act::Move(Mishap::Watch),
        0,
        "slots move slowly: they are not seen early, FLUSHALL ends it, the old copy is kept",
    )
    .goes_on(),
    row(45, "switch", Act::Switch, 0, "CLUSTER FAILOVER: a replica takes over on an operator's word")
        .goes_on(),
    row(
        50,
        "minority",
        Act::Cut(Shape::Minority),
        5000,
        "the metadata leader and primaries on one side, and a majority on the other",
    ),
    row(
        51,
        "blackout",
        Act::Blackout(Blackout::PowerFailure),
        0,
        "all nodes lose power, with appendfsync always",
    )
    .stored(ALWAYS),
    row(
        52,
        "blackout-everysec",
        Act::Blackout(Blackout::PowerFailure),
        0,
        "the same with everysec: the last second may be lost",
    )
    .stored(EVERY_SECOND),
    row(
        53,
        "blackout-rewrite",
        Act::Blackout(Blackout::Rewriting),
        0,
        "all nodes lose power while they rewrite their logs",
    )
    .stored(ALWAYS),
    row(54, "blackout-move", Act::Move(Mishap::Blackout), 0, "all nodes lose power while slots move")
        .stored(ALWAYS),
    row(
        55,
        "blackout-move-everysec",
        Act::Move(Mishap::Blackout),
        0,
        "the same with everysec: moved slots keep their older keys",
    )
    .stored(EVERY_SECOND),
    row(
        56,
        "stop-all",
        Act::Blackout(Blackout::Orderly),
        0,
        "SIGTERM of all nodes in any order, with snapshots only",
    )
    .stored(SNAPSHOTS)
    .in_async(),
    row(
        70,
        "cache-move",
        Act::Move(Mishap::StopSource),
        5000,
        "client-side caches while slots move and their source pauses",
    )
    .cached(),
    row(71, "cache-switch", Act::Switch, 0, "client-side caches during planned failovers").goes_on().cached(),
    row(
        72,
        "cache-isolate",
        Act::Cut(Shape::Isolate),
        3000,
        "client-side caches at a primary that is cut off and replaced",
    )
    .cached(),
    row(73, "reads-slow", Act::Cut(Shape::Slow), 3000, "replica reads behind a link that is 200 ms late")
        .at_replicas(),
    row(74, "reads-stop", Act::StopReplica, 2000, "reads at a replica that pauses").shrinks().at_replicas(),
    row(75, "reads-isolate", Act::Cut(Shape::Isolate), 3000, "replica reads while failovers lose writes")
        .in_async()
        .at_replicas(),
    row(76, "reads-move", Act::Move(Mishap::StopSource), 5000, "replica reads while slots move")
        .at_replicas(),
];

/// The numbers of the list that are not tried here: what they are, and where they are tried.
pub const ELSEWHERE: [(u32, &str, &str); 1] =
    [(21, "packets that come twice or in another order", "cargo test -p nuthatch-sim --test protocols")];

/// Every scenario: [`ALL`], then those for proxy ports, the single layout and a standby.
pub fn all() -> impl Iterator<Item = &'static Scenario> {
    ALL.iter().chain(deployments::ROWS.iter().map(|(_, scenario)| scenario))
}

/// The scenario of that name or number.
pub fn find(name: &str) -> Option<&'static Scenario> {
    all().find(|scenario| scenario.name == name || scenario.number.to_string() == name)
}

/// The same for somebody who wants to run it.
///
/// # Errors
/// If there is none here. Where it is tried is said if it is known.
pub fn wanted(name: &str) -> Result<&'static Scenario, Trouble> {
    let elsewhere = ELSEWHERE.iter().find(|(number, ..)| number.to_string() == name);
    find(name).ok_or_else(|| match elsewhere {
        Some((number, about, place)) => {
            Trouble(format!("scenario {number}, {about}, is not tried here, but by {place}"))
        }
        None => Trouble(format!("there is no scenario {name}: see `partition list`")),
    })
}

/// Whether a scenario has that name: histories name theirs, and are judged by what it promises.
pub fn is_known(name: &str) -> bool {
    all().any(|scenario| scenario.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenarios_have_names_of_their_own_and_numbers_by_mode() {
        for scenario in all() {
            assert_eq!(find(scenario.name).map(|found| found.number), Some(scenario.number));
            let of_it = || all().filter(|other| other.number == scenario.number);
            assert_eq!(of_it().filter(|other| other.mode == scenario.mode).count(), 1, "{}", scenario.name);
            let first = of_it().next().map(|first| first.name);
            assert_eq!(find(&scenario.number.to_string()).map(|found| found.name), first);
        }
        assert_eq!(find("isolate-async").map(|found| (found.number, found.mode)), Some((12, Mode::Async)));
    }

    #[test]
    fn who_wants_what_is_not_here_is_told_where_it_is() {
        for (number, _, place) in ELSEWHERE {
            let Trouble(why) = wanted(&number.to_string()).expect_err("it is not tried here");
            assert!(why.ends_with(place), "{why}");
        }
        assert!(wanted("1").is_ok() && wanted("99").is_err());
    }
}
