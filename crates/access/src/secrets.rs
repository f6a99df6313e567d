//! Passwords that nobody can guess, for `ACL GENPASS`.

use std::cell::Cell;
use std::fmt;

use sha2::{Digest, Sha256};

use crate::password::hex;

/// Hexadecimal digits in one hash.
const DIGITS: usize = 64;

/// A source of passwords. All that it gives follows from one secret, and that from none of them.
#[derive(Clone)]
pub struct Secrets {
    seed: [u8; 32],
    /// How many it has given.
    given: Cell<u64>,
}

impl Secrets {
    /// From bytes that are random and known to nobody else.
    pub fn new(seed: [u8; 32]) -> Self {
        Self { seed, given: Cell::new(0) }
    }

    /// A second source for another purpose, whose results tell nothing of this one's.
    pub fn fork(&self, purpose: &str) -> Self {
        Self::new(Sha256::new_with_prefix(purpose).chain_update(self.seed).finalize().into())
    }

    /// Another password of so many hexadecimal digits.
    pub fn password(&self, digits: usize) -> String {
        let number = self.given.replace(self.given.get() + 1);
        let part = |part: usize| {
            let hash = Sha256::new_with_prefix(self.seed);
            let hash = hash.chain_update(number.to_le_bytes());
            hash.chain_update(part.to_le_bytes()).finalize()
        };
        let bytes = (0..digits.div_ceil(DIGITS)).flat_map(part);
        let mut password = hex(bytes);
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
