//! Password hashes. As in Redis, only the SHA-256 of a password is stored, without a salt, so that
//! the rules of a user can move between the two systems.
//!
//! Two hashes are compared in constant time, and the `Debug` output hides the value.

use std::fmt;

use sha2::{Digest, Sha256};

/// The SHA-256 of a password. The hash is secret too: only [`PasswordHash::hex`] reveals its value.
#[derive(Clone, Copy, Eq)]
pub struct PasswordHash([u8; 32]);

impl PasswordHash {
    /// The hash of a password.
    pub fn of(password: &[u8]) -> Self {
        Self(Sha256::digest(password).into())
    }

    /// Reads 64 lower-case hexadecimal digits; `None` for any other text. Redis refuses upper case
    /// too.
    pub fn from_hex(digits: &[u8]) -> Option<Self> {
        let mut hash = [0; 32];
        hex::decode_to_slice(digits, &mut hash).ok()?;
        (!digits.iter().any(u8::is_ascii_uppercase)).then_some(Self(hash))
    }

    /// The hash as 64 hexadecimal digits.
    pub fn hex(&self) -> String {
        hex::encode(self.0)
    }
}

impl PartialEq for PasswordHash {
    /// Compares in constant time.
    fn eq(&self, other: &Self) -> bool {
        let differences = self.0.iter().zip(&other.0).fold(0, |all, (a, b)| all | (a ^ b));
        // Keeps the compiler from ending the comparison at the first difference.
        std::hint::black_box(differences) == 0
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_is_known_by_its_digits() {
        let hash = PasswordHash::of(b"foo");
        let hex = "2c26b46b68ffc68ff99b453c1d30413413422d706483bfa0f98a5e886266e7ae";
        assert_eq!(hash.hex(), hex);
        assert_eq!(PasswordHash::from_hex(hex.as_bytes()), Some(hash));
        assert_ne!(PasswordHash::of(b"fop"), hash);
        for wrong in ["", "2c26", &hex.to_uppercase(), &hex.replace('2', "g")] {
            assert_eq!(PasswordHash::from_hex(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
