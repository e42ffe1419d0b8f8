//! Password hashes: unsalted SHA-256, which the format of ACL files prescribes.

use std::fmt;

use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::RuleError;

/// The hash of a password. Comparison takes constant time, and `Display` is hexadecimal.
#[derive(Debug, Clone, Copy, Eq)]
pub struct PasswordHash([u8; 32]);

impl PasswordHash {
    /// Hashes a password.
    pub fn of(password: &[u8]) -> Self {
        Self(Sha256::digest(password).into())
    }

    pub(crate) fn from_hex(hex: &[u8]) -> Result<Self, RuleError> {
        let digit = |byte: u8| match byte {
            b'0'..=b'9' => Ok(byte - b'0'),
            b'a'..=b'f' => Ok(byte - b'a' + 10),
            _ => Err(RuleError::InvalidHash),
        };
        let mut hash = [0; 32];
        if hex.len() != 2 * hash.len() {
            return Err(RuleError::InvalidHash);
        }
        for (byte, pair) in hash.iter_mut().zip(hex.chunks_exact(2)) {
            *byte = digit(pair[0])? << 4 | digit(pair[1])?;
        }
        Ok(Self(hash))
    }
}

impl PartialEq for PasswordHash {
    fn eq(&self, other: &Self) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl fmt::Display for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// A digest of a definition in a file. A cluster stores it, so it must never change.
pub fn digest(text: &str) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = PasswordHash::of(text.as_bytes()).0;
    u64::from_be_bytes([a, b, c, d, e, f, g, h])
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_digest_is_the_start_of_the_sha256() {
        assert_eq!(super::digest("abc"), 0xba78_16bf_8f01_cfea);
    }
}
