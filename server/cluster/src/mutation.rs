//! The rules that a test may have the server break, one at a time, to see that somebody notices.
//!
//! Most are kept by the machines and the topology, some by whoever drives them: the simulations' worlds, or `server/node`.
//!
//! A rule can be broken only in a build with debug assertions or the feature `mutations`. In any other, asking [`Rules`]
//! is a constant. A rule that nobody notices missing is either no rule or not tested.

#[cfg(feature = "mutations")]
use std::sync::OnceLock;

/// A rule to be broken: first those of replication, then those of slots that move, then those of reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mutation {
    /// A member that is about to be added need not acknowledge yet.
    PendingNotRequired,
    /// A member that is about to be removed need not acknowledge any more, though the removal is not committed.
    EarlyShrink,
    /// Fences are accepted, and a new primary serves, while an earlier primary may count on a promise.
    IgnorePromise,
    /// Whoever is in the in-sync set counts as having promised.
    LeaseByIsr,
    /// A new primary serves before its log is on its whole in-sync set.
    NoBarrier,
    /// A replica takes what an earlier primary sends.
    OldEpoch,
    /// A member of the in-sync set that has to start anew does so while it is one.
    CopyInSync,
    /// A member is known by its node: a life that holds nothing answers for the one that was in the in-sync set.
    ByName,
    /// What a majority of the in-sync set holds is committed.
    Majority,
    /// `insync` writes are answered however few members are in sync.
    NoMinimum,
    /// Offsets alone tell whether a log is another's beginning, whatever epochs they are of.
    ByOffset,
    /// A primary that makes way serves reads until it has been replaced.
    ServeResigned,
    /// The metadata group applies what was proposed at an earlier epoch, or for an earlier in-sync set.
    NoCompare,
    /// A node that comes back is in sync at once if it was before.
    KeepsPlace,
    /// The driver's: a process that comes back goes on under its old life, without registering.
    Resume,
    /// The driver's: a read does not wait for what it shows to be committed.
    DirtyReads,
    /// The driver's: replies are sent without a look at the lease.
    NoLook,
    /// The driver's: a primary goes on taking `async` writes when its replicas do not hear it any more.
    CutOffWrites,
    /// The driver's: the append log counts as synced when it is only written.
    NoFsync,
    /// With `appendfsync always`, members acknowledge what they have not synced.
    AckUnsynced,
    /// A replica joins the in-sync set before it has synced what it caught up on.
    JoinUnsynced,
    /// A shard returns from the first disk copy that is reported.
    FirstCopy,
    /// The source gives slots up while commands run on them.
    GrantUnshut,
    /// The source gives slots up before it has passed on what came last.
    EarlyEnd,
    /// The source waits behind shut gates for as long as it takes.
    EndlessPause,
    /// Neither side minds that it hears nothing of the other.
    EndlessSilence,
    /// The target counts as held what its replicas do not have.
    Unheld,
    /// The target has the slots committed to it before the source has given them up.
    EarlyCommit,
    /// The target takes a copy that differs from what the source says.
    AnyCopy,
    /// The target applies what comes after a gap, and asks only at the end whether it has all.
    Gaps,
    /// The target applies what comes after the source's last word.
    LateRecords,
    /// A migration goes on, and is committed, though one of the shards has another primary since it began.
    StaleEpochs,
    /// A migration that was given up is committed all the same.
    CommitAborted,
    /// A migration that was committed is given up all the same, and its slots go back.
    TakenBack,
    /// The former owner drops its copy at once.
    EarlyDrop,
    /// The driver's: keys that are on their way to a node are counted there.
    ShowStaging,
    /// The driver's: a migration goes on though one of its sides was emptied.
    FlushIgnored,
    /// A slot that moves may begin to move once more.
    MoveTwice,
    /// The driver's: the source serves again when it gives up, and not when the group has agreed to that.
    OwnTimer,
    /// The driver's: the source serves on behind gates that it takes for shut.
    OpenGates,
    /// The driver's: the target serves when it has asked for the commit, and not when the group has agreed to it.
    EarlyServe,
    /// The driver's: a replica ignores `CLIENT STALENESS`.
    AnyAge,
    /// The driver's: a replica ignores `CLIENT AFTER`.
    AnyPosition,
}

impl Mutation {
    /// Those of replication, by the names that reports have for them.
    pub const OF_REPLICATION: [(&'static str, Self); 18] = [
        ("resume", Self::Resume),
        ("byname", Self::ByName),
        ("nomax", Self::PendingNotRequired),
        ("earlyack", Self::EarlyShrink),
        ("nolease", Self::IgnorePromise),
        ("leasebyisr", Self::LeaseByIsr),
        ("nobarrier", Self::NoBarrier),
        ("oldepoch", Self::OldEpoch),
        ("dirtyreads", Self::DirtyReads),
        ("nolook", Self::NoLook),
        ("copyinsync", Self::CopyInSync),
        ("majority", Self::Majority),
        ("nominimum", Self::NoMinimum),
        ("byoffset", Self::ByOffset),
        ("serveresigned", Self::ServeResigned),
        ("cutoffwrites", Self::CutOffWrites),
        ("keepsplace", Self::KeepsPlace),
        ("nocompare", Self::NoCompare),
    ];

    /// Those of recovery from disk.
    pub const OF_RECOVERY: [(&'static str, Self); 4] = [
        ("nofsync", Self::NoFsync),
        ("ackunsynced", Self::AckUnsynced),
        ("joinunsynced", Self::JoinUnsynced),
        ("firstcopy", Self::FirstCopy),
    ];

    /// Those of slots that move.
    pub const OF_MIGRATION: [(&'static str, Self); 16] = [
        ("grantunshut", Self::GrantUnshut),
        ("earlyend", Self::EarlyEnd),
        ("endlesspause", Self::EndlessPause),
        ("endlesssilence", Self::EndlessSilence),
        ("unheld", Self::Unheld),
        ("earlycommit", Self::EarlyCommit),
        ("anycopy", Self::AnyCopy),
        ("gaps", Self::Gaps),
        ("laterecords", Self::LateRecords),
        ("staleepochs", Self::StaleEpochs),
        ("commitaborted", Self::CommitAborted),
        ("takenback", Self::TakenBack),
        ("movetwice", Self::MoveTwice),
        ("owntimer", Self::OwnTimer),
        ("opengates", Self::OpenGates),
        ("earlyserve", Self::EarlyServe),
    ];

    /// Those of slots that move which only an operator would miss: the simulator has none.
    pub(crate) const OF_OPERATION: [(&'static str, Self); 3] = [
        ("earlydrop", Self::EarlyDrop),
        ("showstaging", Self::ShowStaging),
        ("flushignored", Self::FlushIgnored),
    ];

    /// Those of reads from replicas.
    const OF_READS: [(&'static str, Self); 2] =
        [("anyage", Self::AnyAge), ("anyposition", Self::AnyPosition)];

    /// The one of that name.
    pub fn named(name: &str) -> Option<Self> {
        let mut all = Self::OF_REPLICATION
            .into_iter()
            .chain(Self::OF_RECOVERY)
            .chain(Self::OF_MIGRATION)
            .chain(Self::OF_OPERATION)
            .chain(Self::OF_READS);
        all.find_map(|(known, rule)| (known == name).then_some(rule))
    }
}

/// The simulations do not need the feature, which would make the tests compile the server a second time.
const CAN_BREAK: bool = cfg!(any(debug_assertions, feature = "mutations"));

/// What this process does without from its start to its end.
#[cfg(feature = "mutations")]
static TAKEN: OnceLock<Mutation> = OnceLock::new();

/// Which rules hold: all of them, or all but one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(feature = "mutations"), derive(Default))]
pub struct Rules {
    broken: Option<Mutation>,
}

/// All, but for what was taken from the process.
#[cfg(feature = "mutations")]
impl Default for Rules {
    fn default() -> Self {
        Self::without(TAKEN.get().copied())
    }
}

impl Rules {
    /// All rules but one.
    ///
    /// # Panics
    /// If this build cannot break a rule.
    pub fn without(rule: Option<Mutation>) -> Self {
        assert!(
            CAN_BREAK || rule.is_none(),
            "breaking a rule needs debug assertions or the feature `mutations`"
        );
        Self { broken: rule }
    }

    /// Has the whole process do without that rule: to be called once, before there is any machine.
    #[cfg(feature = "mutations")]
    pub fn take_away(rule: Mutation) {
        // Whoever comes second would break two rules.
        let _ = TAKEN.set(rule);
    }

    /// Nothing can be taken away.
    #[cfg(not(feature = "mutations"))]
    pub const fn take_away(_: Mutation) {}

    /// Whether that rule is to be broken.
    #[inline]
    pub const fn broken(self, rule: Mutation) -> bool {
        // `PartialEq` is not available in a `const fn`.
        CAN_BREAK && matches!(self.broken, Some(broken) if broken as u8 == rule as u8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_has_a_name_of_its_own() {
        let all = Mutation::OF_REPLICATION
            .into_iter()
            .chain(Mutation::OF_RECOVERY)
            .chain(Mutation::OF_MIGRATION)
            .chain(Mutation::OF_OPERATION)
            .chain(Mutation::OF_READS);
        let strangers: Vec<_> = all.filter(|(name, rule)| Mutation::named(name) != Some(*rule)).collect();
        assert_eq!(strangers, []);
        assert_eq!(Mutation::named("whatever"), None);
    }
}
