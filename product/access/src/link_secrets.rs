//! The shared secret with which the nodes of a cluster authenticate their links.
//!
//! A node proves that it knows a secret by an HMAC, so the secret never travels. This file only
//! makes and checks such *proofs*. `node-io/transport/authentication.rs` has the handshake, and
//! chooses the signed bytes, with fresh nonces as a *challenge*.
//!
//! An operator changes the secret without a stop: all nodes first accept the old and the new one,
//! then sign with the new one, and then drop the old one. [`NO_PROOF`] can stand for the old
//! secret.

use std::fmt;

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::{Digest as _, Sha256};

/// The length of a proof in bytes.
pub const PROOF_BYTES: usize = 32;

/// The line of a file of secrets or of authorities that stands for links without either. With it,
/// an operator protects the links of a running cluster node by node.
pub const NO_PROOF: &str = "(none)";

/// The secrets that a node accepts, in the configured order. The node signs with the first secret,
/// and also accepts a second one while the operator rotates the secret. Only the hashes of the
/// secrets are stored; `None` stands for [`NO_PROOF`].
#[derive(Clone, Default, PartialEq, Eq)]
pub struct LinkSecrets(Vec<Option<[u8; 32]>>);

impl LinkSecrets {
    /// Hashes the secrets that the operator configured.
    pub fn new<'a>(secrets: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let hash = |it: &[u8]| (it != NO_PROOF.as_bytes()).then(|| Sha256::digest(it).into());
        Self(secrets.into_iter().map(hash).collect())
    }

    /// Whether there is no secret.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(Option::is_none)
    }

    /// Whether the links that this node dials begin with a challenge. The first line decides that.
    pub fn challenges(&self) -> bool {
        matches!(self.0.first(), Some(Some(_)))
    }

    /// Whether this node refuses a link without a proof.
    pub fn are_required(&self) -> bool {
        !self.is_empty() && !self.0.contains(&None)
    }

    /// The HMAC-SHA-256 [RFC 2104] of the concatenated parts, by the first real secret; `None`
    /// without a secret. No border between the parts is signed, so the caller must keep them
    /// unambiguous.
    pub fn prove(&self, parts: &[&[u8]]) -> Option<[u8; PROOF_BYTES]> {
        self.0.iter().flatten().next().map(|key| mac(key, parts).finalize().into_bytes().into())
    }

    /// A short hash of each line, by which nodes compare their files; `None` for [`NO_PROOF`].
    pub fn short_hashes(&self, salt: &[u8]) -> impl Iterator<Item = Option<u32>> {
        self.0.iter().map(move |key| {
            let hash = mac(key.as_ref()?, &[salt]).finalize().into_bytes();
            Some(u32::from_le_bytes([hash[0], hash[1], hash[2], hash[3]]))
        })
    }

    /// Whether the proof was made with one of the secrets. Compares in constant time.
    pub fn accepts(&self, parts: &[&[u8]], proof: &[u8; PROOF_BYTES]) -> bool {
        self.0.iter().flatten().any(|key| mac(key, parts).verify_slice(proof).is_ok())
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
