//! The key with which members prove their membership, and its rotation after a member has left.
//!
//! The first key is [`Topology::origin`]. A rotation takes two proposals. The first adds a new key. The second retires the
//! previous one, once every member has the new one. Members present both, so one that was down still admits the others.

use nuthatch_proto::ids::NodeId;

use super::{ClusterVersion, GroupId, Topology, property};

/// The keys after a rotation. They must never be logged or shown to clients.
#[derive(Clone, PartialEq, Eq)]
pub struct MemberKeys {
    /// The newest key.
    pub current: GroupId,
    /// The key before it.
    pub previous: GroupId,
    /// Some member may still lack the newest key.
    pub accepts_previous: bool,
    /// The last member that had left when the newest key was made.
    last_forgotten: NodeId,
}

impl std::fmt::Debug for MemberKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MemberKeys").finish_non_exhaustive()
    }
}

impl MemberKeys {
    pub(super) fn encode(&self) -> String {
        let [current, previous] = [self.current, self.previous].map(|key| u128::from_be_bytes(key.0));
        format!("{current:x} {previous:x} {} {}", u8::from(self.accepts_previous), self.last_forgotten)
    }

    pub(super) fn decode(text: &str) -> Option<Self> {
        let [current, previous, accepts_previous, last_forgotten] = Vec::from_iter(text.split(' '))[..]
        else {
            return None;
        };
        let key = |text| Some(GroupId(u128::from_str_radix(text, 16).ok()?.to_be_bytes()));
        Some(Self {
            current: key(current)?,
            previous: key(previous)?,
            accepts_previous: accepts_previous == "1",
            last_forgotten: last_forgotten.parse().ok()?,
        })
    }

    /// The same keys, once every member has the newest.
    #[must_use]
    pub fn retired(self) -> Self {
        Self { accepts_previous: false, ..self }
    }
}

impl Topology {
    /// The keys that admit a caller.
    pub fn accepted_keys(&self) -> impl Iterator<Item = GroupId> {
        let keys = property::member_keys(self);
        let previous = keys.as_ref().filter(|keys| keys.accepts_previous).map(|keys| keys.previous);
        [keys.map_or(self.origin, |keys| keys.current)].into_iter().chain(previous)
    }

    /// Whether a member has left that knows an accepted key.
    pub fn needs_key_rotation(&self) -> bool {
        let keys = property::member_keys(self);
        let is_current = keys.as_ref().map(|keys| keys.last_forgotten) == self.last_forgotten();
        self.version() >= ClusterVersion::V9
            && (!is_current || keys.is_some_and(|keys| keys.accepts_previous))
    }

    /// The keys with `new` as the newest. `None` if no member has left.
    pub fn rotated_keys(&self, new: GroupId) -> Option<MemberKeys> {
        let previous = self.accepted_keys().next()?;
        Some(MemberKeys {
            current: new,
            previous,
            accepts_previous: true,
            last_forgotten: self.last_forgotten()?,
        })
    }
}
