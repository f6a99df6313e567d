//! A model checker whose model is the shipped consensus core.
//!
//! [`explore`] runs three [`flotilla_raft::Raft`]s on a host that does as little as the contract
//! allows. The search tries every possible next action, in every order, within the bounds of a
//! [`Scope`]: an armed deadline fires; a message is delivered, duplicated or lost; a write is
//! reported; the power fails with any prefix of the unreported writes on disk; a snapshot is taken;
//! a payload is loaded or damaged; the voters change. After each step the core checks all its own
//! invariants, and the model checker verifies that
//!
//! - a term has one leader, which has every entry committed before its term;
//! - logs that match at an index match below it;
//! - all replicas apply the same entries, and snapshots cover only those entries;
//! - every committed entry is on the disks of a quorum, and no replica gives it up after damage;
//! - no message relies on a write that its sender's disk has not reported as durable;
//! - the holder of a read lease has every committed entry;
//! - a read sees every entry committed before the read was requested.
//!
//! The model has no real time: the replicas' clocks are never compared, and each advances only to
//! its own next deadline. `docs/internals/explore.md` describes the cases that this omits.

mod cluster;
mod parcel;
mod replica;
mod scope;
mod search;
mod witness;

use std::hash::{BuildHasher, Hash, Hasher};

use foldhash::quality::FixedState;

use parcel::Parcel;

pub use scope::{Begin, Budget, HostFault, Scope, Shortcuts};
pub use search::{Explored, Violation, explore};

/// A hasher with a fixed seed, so that state counts are comparable between processes.
fn fingerprint() -> impl Hasher {
    FixedState::with_seed(0x0f10_7111_a5ea_u64).build_hasher()
}

fn word_of(value: &impl Hash) -> u64 {
    let mut hasher = fingerprint();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Builds an identity hasher, since the keys (*words*) are already 64-bit fingerprints.
#[derive(Clone, Default)]
struct SameWord;

impl BuildHasher for SameWord {
    type Hasher = Same;

    fn build_hasher(&self) -> Same {
        Same(0)
    }
}

/// The identity hasher.
struct Same(u64);

impl Hasher for Same {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("only words are hashed")
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = word;
    }
}
