//! The shared secret with which the nodes of a cluster authenticate each other.

use std::fmt;

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::{Digest as _, Sha256};

/// The length of a proof in bytes.
pub const PROOF_BYTES: usize = 32;

/// The secrets that a node accepts. The node signs with the first secret, and also accepts a second
/// one while the operator rotates the secret. Only the hashes of the secrets are stored.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct LinkSecrets(Vec<[u8; 32]>);

impl LinkSecrets {
    /// Hashes the secrets that the operator configured.
    pub fn new<'a>(secrets: impl IntoIterator<Item = &'a [u8]>) -> Self {
        Self(secrets.into_iter().map(|secret| Sha256::digest(secret).into()).collect())
    }

    /// Whether there is no secret.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The HMAC-SHA-256 of the concatenated parts [RFC 2104]; `None` without a secret.
    pub fn prove(&self, parts: &[&[u8]]) -> Option<[u8; PROOF_BYTES]> {
        self.0.first().map(|key| mac(key, parts).finalize().into_bytes().into())
    }

    /// Whether the proof was made with one of the secrets. Compares in constant time.
    pub fn accepts(&self, parts: &[&[u8]], proof: &[u8; PROOF_BYTES]) -> bool {
        self.0.iter().any(|key| mac(key, parts).verify_slice(proof).is_ok())
    }
}

fn mac(key: &[u8; 32], parts: &[&[u8]]) -> Hmac<Sha256> {
    let mac = Hmac::new_from_slice(key).expect("HMAC takes keys of any length");
    parts.iter().fold(mac, Hmac::chain_update)
}

impl fmt::Debug for LinkSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(redacted)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_counts_for_its_own_words_and_for_both_secrets_of_a_change() {
        let of = |secrets: &[&str]| LinkSecrets::new(secrets.iter().map(|it| it.as_bytes()));
        let proof = of(&["old", "new"]).prove(&[b"nonce", b"hello"]).expect("there is a secret");
        assert!(of(&["new", "old"]).accepts(&[b"nonce", b"hello"], &proof));
        assert!(!of(&["new"]).accepts(&[b"nonce", b"hello"], &proof));
        assert!(!of(&["old"]).accepts(&[b"other", b"hello"], &proof));
        assert!(!of(&[]).accepts(&[b"nonce", b"hello"], &proof));
    }
}
