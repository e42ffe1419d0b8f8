//! RDB versions. Redis and Valkey share versions up to 11; after that they give some type numbers different meanings.
//!
//! A version adds types and opcodes, and keeps the meaning of the earlier ones. So a later version than is known here can be
//! read up to the first number that is new.

use super::kind;
use super::template::Templates;

/// The newest known Redis version of the format (Redis 8.10).
pub(super) const REDIS_NEWEST: u16 = 15;

/// The first version with hash templates.
const TEMPLATES: u16 = 15;

/// The first version in Valkey's own numbering, and the newest that is known (Valkey 9).
pub(super) const VALKEY: u16 = 80;

/// An RDB version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Format(u16);

impl Format {
    /// `None` for a number that neither Redis nor Valkey is near.
    pub(super) fn new(version: u16) -> Option<Self> {
        (version < 2 * VALKEY).then_some(Self(version))
    }

    pub(super) fn version(self) -> u16 {
        self.0
    }

    /// The version for a key's payload, once templates are resolved. Earlier releases read it too.
    pub(super) fn payload_version(self) -> u16 {
        if self.is_valkey() { VALKEY } else { self.0.min(TEMPLATES - 1) }
    }

    pub(super) fn is_valkey(self) -> bool {
        self.0 >= VALKEY
    }

    pub(super) fn is_known(self) -> bool {
        self.0 <= REDIS_NEWEST || self.0 == VALKEY
    }

    pub(super) fn has_checksum(self) -> bool {
        self.0 >= 5
    }

    pub(super) fn has_templates(self) -> bool {
        (TEMPLATES..VALKEY).contains(&self.0)
    }

    /// Whether a type number has, in this version, the meaning that [`kind`] gives it.
    pub(super) fn defines(self, number: u8) -> bool {
        if self.is_valkey() {
            number <= kind::HASH_VALKEY
        } else if Templates::is_hash(number) {
            self.has_templates()
        } else {
            number != kind::HASH_VALKEY
        }
    }

    /// Names a type that the peers have and this server does not.
    pub(super) fn unsupported(self, number: u8) -> Option<&'static str> {
        match number {
            _ if !self.defines(number) => None,
            kind::MODULE_FIRST | kind::MODULE => Some("the data of a module"),
            kind::ARRAY => Some("an array"),
            kind::KEY_METADATA => Some("the key metadata of a module"),
            _ => None,
        }
    }
}
