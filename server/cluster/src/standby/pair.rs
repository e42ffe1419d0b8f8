//! A cluster's role towards its peer, and the steps that change it.
//!
//! ```text
//! switchover   active:  Active g ──► Demoting g ──► Standby g+1
//!              standby: Standby g ───── catches up ────────────► Active g+1
//! ```
//!
//! The role is one property with a revision, so each step commits only against the state that it was planned from. A
//! standby becomes active only after its peer has committed the next generation, or by force.

use std::fmt;

use crate::topology::{GroupId, Rejected, Topology, TopologyChange, property};

/// The setting that holds the [`Pair`].
pub const PAIR: &str = "standby";
/// The setting that says how to reach the peer: `tcp` or `tls`, then `host:port` of some nodes, separated by spaces.
pub const SEEDS: &str = "standby-seeds";
/// After so many milliseconds, a cluster aborts a demotion that no command has finished.
pub const DEMOTION_TIMEOUT_MS: u64 = 30_000;
const VERSION: &str = "1";

/// A cluster's role.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// It has no peer.
    #[default]
    None,
    /// It takes writes and sends them.
    Active,
    /// It has stopped writes for a switchover, which can still be aborted.
    Demoting,
    /// It follows its peer.
    Standby,
    /// Its peer was promoted by force. It keeps its keys, read-only, until an operator decides.
    Fenced,
}

impl Role {
    /// The name in the setting and in INFO.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Active => "active",
            Self::Demoting => "demoting",
            Self::Standby => "standby",
            Self::Fenced => "fenced",
        }
    }

    /// Whether clients, expiry and eviction may change keys.
    pub fn is_writable(self) -> bool {
        matches!(self, Self::None | Self::Active)
    }
}

/// What one cluster has agreed about itself and its peer. Times are Unix milliseconds.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Pair {
    /// This cluster's role.
    pub role: Role,
    /// Rises by one with each step.
    pub revision: u64,
    /// Random, not 0, and the same on both sides.
    pub id: u64,
    /// The peer's [`cluster_key`].
    pub peer: u64,
    /// Rises whenever a cluster becomes the active one.
    pub generation: u64,
    /// The revision at which a switchover stopped this cluster's writes; 0 if none has.
    pub demotion: u64,
    /// When it took this role.
    pub since: u64,
    /// Slots whose checkpoint is older may be replaced even by a peer that has lost them.
    pub replace_before: u64,
    /// It was promoted by force, and the peer may still take writes.
    pub must_fence: bool,
}

/// The next step of a switchover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Commit this at the cluster that was active.
    Old(Pair),
    /// Commit this at the cluster that is to be active.
    New(Pair),
    /// The standby has not caught up.
    Wait,
    /// The roles are swapped.
    Done,
}

/// A cluster's identity in 64 bits, from [`Topology::origin`].
pub fn cluster_key(origin: GroupId) -> u64 {
    origin.0.iter().fold(0, |key: u64, &byte| key.rotate_left(8) ^ u64::from(byte))
}

impl Pair {
    /// Reads what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        let name = words.next().filter(|version| *version == VERSION).and_then(|_| words.next())?;
        let roles = [Role::None, Role::Active, Role::Demoting, Role::Standby, Role::Fenced];
        let mut number = || words.next()?.parse::<u64>().ok();
        let pair = Self {
            role: roles.into_iter().find(|role| role.name() == name)?,
            revision: number()?,
            id: number()?,
            peer: number()?,
            generation: number()?,
            demotion: number()?,
            since: number()?,
            replace_before: number()?,
            must_fence: number()? != 0,
        };
        (words.next().is_none() && pair.is_valid()).then_some(pair)
    }

    pub(crate) fn is_valid(&self) -> bool {
        let is_paired = self.id != 0 && self.generation != 0;
        self.generation < u64::MAX && is_paired == (self.role != Role::None)
    }

    fn next(&self, role: Role, generation: u64, now: u64) -> Self {
        Self { role, generation, id: self.id, peer: self.peer, since: now, ..self.detach() }
    }

    /// Ends the pairing. The cluster becomes writable.
    #[must_use]
    pub fn detach(&self) -> Self {
        Self { revision: self.revision.wrapping_add(1), ..Self::default() }
    }

    /// Makes a writable cluster the source of `standby`, whose key is `peer`. Commit it before [`Self::follow`].
    /// `new_id` is used unless the two are already a pair.
    pub fn attach(&self, standby: &Self, peer: u64, new_id: u64, now: u64) -> Option<Self> {
        let is_same = self.role == Role::Active && (self.id, self.peer) == (standby.id, peer);
        // A cluster must never follow in a generation in which it took writes.
        let floor = standby.generation + u64::from(standby.role != Role::Standby);
        let id = if is_same { self.id } else { new_id.max(1) };
        self.role.is_writable().then(|| Self {
            id,
            peer,
            ..self.next(Role::Active, self.generation.max(floor), now)
        })
    }

    /// Follows `active`, whose key is `peer`. With `replace`, slots that it has lost replace the copies here.
    #[must_use]
    pub fn follow(&self, active: &Self, peer: u64, replace: bool, now: u64) -> Self {
        let follows = self.role == Role::Standby && self.id == active.id;
        let (since, kept) = if follows { (self.since, self.replace_before) } else { (now, 0) };
        let replace_before = if replace { now } else { kept };
        Self { id: active.id, peer, replace_before, ..self.next(Role::Standby, active.generation, since) }
    }

    /// Plans a switchover from `old` to `new`. `is_caught_up`: the in-sync sets of `new` hold every slot with a
    /// checkpoint of `old.demotion`. `None` if the roles allow no switchover.
    pub fn switchover(old: &Self, new: &Self, is_caught_up: bool, now: u64) -> Option<Step> {
        let ahead = old.generation.checked_sub(new.generation).filter(|_| old.id == new.id)?;
        let step = match (old.role, new.role, ahead) {
            (Role::Active, Role::Standby, 0) => {
                let next = old.next(Role::Demoting, old.generation, now);
                return Some(Step::Old(Self { demotion: next.revision, ..next }));
            }
            (Role::Demoting, Role::Standby, 0) => {
                Step::Old(Self { demotion: old.demotion, ..old.next(Role::Standby, old.generation + 1, now) })
            }
            (Role::Standby, Role::Standby, 1) if old.demotion != 0 => {
                Step::New(new.next(Role::Active, old.generation, now))
            }
            (Role::Standby, Role::Active, 0) => return Some(Step::Done),
            _ => return None,
        };
        Some(if is_caught_up { step } else { Step::Wait })
    }

    /// Aborts a demotion.
    pub fn abort(&self, now: u64) -> Option<Self> {
        (self.role == Role::Demoting).then(|| self.next(Role::Active, self.generation, now))
    }

    /// Promotes by force. It skips the generation that an unfinished switchover may have given to the peer, which
    /// would otherwise follow at once and discard the writes that are missing here.
    pub fn promote(&self, now: u64) -> Option<Self> {
        let promoted =
            Self { must_fence: true, ..self.next(Role::Active, self.generation.saturating_add(2), now) };
        matches!(self.role, Role::Standby | Role::Fenced).then_some(promoted)
    }

    /// The peer says that it was promoted to that generation. `None` if that is no news.
    pub fn fence(&self, generation: u64, now: u64) -> Option<Self> {
        (self.role != Role::None && generation > self.generation)
            .then(|| self.next(Role::Fenced, generation, now))
    }

    /// The peer knows of the promotion.
    #[must_use]
    pub fn peer_fenced(&self) -> Self {
        self.next(self.role, self.generation, self.since)
    }

    /// Whether it sends to a standby of that generation. After its demotion it still does, until the peer is active.
    pub fn sends_to(&self, generation: u64) -> bool {
        match self.role {
            Role::Active | Role::Demoting => generation == self.generation,
            Role::Standby => self.demotion != 0 && generation.checked_add(1) == Some(self.generation),
            Role::None | Role::Fenced => false,
        }
    }
}

impl fmt::Display for Pair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { role, revision, id, peer, generation, demotion, since, replace_before, must_fence } =
            *self;
        let (role, fence) = (role.name(), u8::from(must_fence));
        write!(
            f,
            "{VERSION} {role} {revision} {id} {peer} {generation} {demotion} {since} {replace_before} {fence}"
        )
    }
}

impl Topology {
    /// Refuses a change that the role forbids.
    pub(crate) fn check_pair(&self, change: &TopologyChange) -> Result<(), Rejected> {
        let is_copied = matches!(change, TopologyChange::SetLibraries { .. }) || change.sets_search_index();
        if is_copied && self.pair().role == Role::Demoting {
            return Err(Rejected::Switchover);
        }
        let imports = if let Some(next) = change.new_pair() {
            let next = next.ok_or(Rejected::InvalidPair)?;
            if next.revision != self.pair().revision.wrapping_add(1) {
                return Err(Rejected::PairChanged);
            }
            !next.role.is_writable() && property::has_imports(self)
        } else {
            change.starts_import() && !self.pair().role.is_writable()
        };
        if imports { Err(Rejected::StandbyImport) } else { Ok(()) }
    }
}
