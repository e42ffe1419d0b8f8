//! The cluster secret: what the nodes of one cluster share.
//!
//! It is compared in constant time and never logged.

use std::fmt;

use bytes::Bytes;
use subtle::ConstantTimeEq;

/// The option's value cannot be sent as a header.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("cluster-secret must be 1 to 512 visible ASCII characters")]
pub(crate) struct InvalidSecret;

/// What the nodes of one cluster share, or nothing.
#[derive(Clone, Default)]
pub(crate) struct Secret(Bytes);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_set() { "Secret(set)" } else { "Secret(none)" })
    }
}

impl Secret {
    /// The option's value; an empty one is none.
    ///
    /// # Errors
    /// If it cannot be sent as a header.
    pub(crate) fn new(value: &str) -> Result<Self, InvalidSecret> {
        if value.len() > 512 || !value.bytes().all(|b| b.is_ascii_graphic()) {
            return Err(InvalidSecret);
        }
        Ok(Self(Bytes::copy_from_slice(value.as_bytes())))
    }

    pub(crate) fn is_set(&self) -> bool {
        !self.0.is_empty()
    }

    /// Itself, or nothing.
    pub(super) fn shown(&self) -> Bytes {
        self.0.clone()
    }

    /// An absent secret matches nothing.
    pub(crate) fn matches(&self, presented: &[u8]) -> bool {
        self.is_set() && presented.ct_eq(&self.0).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_secret_matches() {
        let secret = Secret::new("swordfish").expect("a valid secret");
        assert!(secret.matches(b"swordfish") && !Secret::default().matches(b""));
        for other in ["", "sword", "swordfishes", "Swordfish"] {
            assert!(!secret.matches(other.as_bytes()), "{other}");
        }
    }

    #[test]
    fn what_no_header_can_carry_is_refused() {
        assert!(Secret::new("two words").is_err());
        assert!(Secret::new("über").is_err());
        assert!(Secret::new(&"x".repeat(513)).is_err());
    }

    #[test]
    fn the_secret_is_not_in_debug_output() {
        let secret = Secret::new("swordfish").expect("a valid secret");
        assert_eq!(format!("{secret:?}"), "Secret(set)");
    }
}
