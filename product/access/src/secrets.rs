//! Generates unguessable texts: the passwords of `ACL GENPASS`, and the nonces of links.
//!
//! A node has no source of randomness, so its driver passes one secret seed. Each output is the
//! SHA-256 of that seed and a counter. A clone has the same counter, and would repeat the outputs;
//! use [`Secrets::fork`] for a second purpose.

use std::cell::Cell;
use std::fmt;

use sha2::{Digest, Sha256};

/// Hexadecimal digits in one hash.
const DIGITS: usize = 64;

/// A password generator. All output derives from one secret seed, and no output reveals the seed.
#[derive(Clone)]
pub struct Secrets {
    seed: [u8; 32],
    /// The number of passwords generated so far.
    given: Cell<u64>,
}

impl Secrets {
    /// Creates a generator. `seed` must be random and secret.
    pub fn new(seed: [u8; 32]) -> Self {
        Self { seed, given: Cell::new(0) }
    }

    /// Derives a generator for another purpose. Its output reveals nothing about this generator's.
    pub fn fork(&self, purpose: &str) -> Self {
        Self::new(Sha256::new_with_prefix(purpose).chain_update(self.seed).finalize().into())
    }

    /// Generates a new password of `digits` hexadecimal digits.
    pub fn password(&self, digits: usize) -> String {
        let number = self.given.replace(self.given.get() + 1);
        let part = |part: usize| {
            let hash = Sha256::new_with_prefix(self.seed);
            let hash = hash.chain_update(number.to_le_bytes());
            hash.chain_update(part.to_le_bytes()).finalize()
        };
        let mut password: String =
            (0..digits.div_ceil(DIGITS)).map(part).map(hex::encode).collect();
        password.truncate(digits);
        password
    }
}

impl fmt::Debug for Secrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_password_is_another_one() {
        let secrets = Secrets::new([7; 32]);
        let passwords: BTreeSet<String> = (0..100).map(|_| secrets.password(16)).collect();
        assert_eq!(passwords.len(), 100);
        assert!(passwords.iter().all(|it| it.len() == 16));
        let long = secrets.password(1_024);
        assert_eq!(long.len(), 1_024);
        assert_ne!(long[..64], long[64..128]);
        assert_ne!(Secrets::new([8; 32]).password(64), Secrets::new([7; 32]).password(64));
    }
}
