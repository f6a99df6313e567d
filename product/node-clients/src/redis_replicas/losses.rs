//! Names the keys that a Redis replica can't hold exactly.
//!
//! A *loss* is a property of a key that the replica's version lacks. A loss that changes data, such
//! as the expiry of a hash field, ends the transfer (`format.rs`). The others, such as a consumer's
//! idle time, only get a warning in the node's log. A key that is written often would repeat its
//! warning with each write, so each transfer remembers the warnings that it has given.

use std::collections::BTreeSet;
use std::fmt;

use flotilla_kv::{Args, Loss};
use flotilla_lua::sha1;
use flotilla_node_base::event::Notice;
use flotilla_node_io::Io;
use flotilla_rdb::shown;

/// After this many different warnings, a key may be named again.
const REMEMBERED_MAX: usize = 100_000;

/// A loss of one key.
#[derive(Debug)]
pub(super) struct KeyLoss {
    pub(super) database: u8,
    pub(super) key: Vec<u8>,
    pub(super) loss: Loss,
}

impl KeyLoss {
    /// Parses an item with [`Tag::Loss`](flotilla_kv::feed::Tag::Loss).
    pub(super) fn of_item(words: Args<'_>) -> Option<Self> {
        let loss = Loss::described(words.get(1)?)?;
        Some(Self { database: words.database(), key: words.name()?.into(), loss })
    }
}

impl fmt::Display for KeyLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { database, key, loss } = self;
        write!(f, "key {} in database {database}: {}", shown(key), loss.description())
    }
}

/// The warnings about one replica.
#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The number of warnings so far, for `INFO`.
    pub(super) count: u64,
    /// The SHA-1 of each remembered warning's database, loss and key.
    hashes: BTreeSet<[u8; 20]>,
}

impl Losses {
    /// Warns of a loss, unless the same warning was given before.
    pub(super) fn warn(&mut self, io: &mut Io, remote: &str, lost: &KeyLoss) {
        if self.hashes.len() == REMEMBERED_MAX {
            self.hashes.clear();
        }
        if self.hashes.insert(sha1(&[&[lost.database, lost.loss as u8][..], &lost.key].concat())) {
            self.count += 1;
            io.notice(Notice::Warning(format!("Redis replica {remote}: {lost}")));
        }
    }
}
