//! The mixed workload: every command of the command table, on the same few keys, alone and in
//! transactions, scripts and functions.
//!
//! | file | job |
//! |---|---|
//! | `vocabulary.rs` | selects the commands; names the excluded ones, each with a reason |
//! | `syntax.rs` | expands a command's syntax into keywords and placeholders |
//! | `arguments.rs` | fills the placeholders |
//! | `focus.rs` | makes a few kinds of calls frequent |
//! | `races.rs` | the few commands of sessions that contend |
//! | `composer/chains.rs` | calls that read their own writes |
//! | `searches.rs` | searches, and their rows in the model |
//! | `composer.rs` | combines commands into calls |
//! | `call.rs` | a call and its bytes |
//! | `model.rs` | the sequential specification |
//! | `replies.rs` | compares replies, also those that depend on time or chance |
//!
//! `clients/sessions` sends the calls, and `check/sequential.rs` searches for their order. That
//! search is exponential in the number of unknown outcomes. So sessions move to a new *generation*
//! of keys after a few of those, and each generation's history is checked alone.

pub(crate) mod arguments;
pub(crate) mod call;
pub(crate) mod composer;
mod focus;
pub(crate) mod model;
pub(crate) mod modules;
mod races;
pub(crate) mod replies;
pub(crate) mod searches;
pub(crate) mod syntax;
pub(crate) mod vocabulary;

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Family, Spec, resolve};
use flotilla_kv::limits::SMALL_VALUE_BYTES_MAX;

/// The keys of a generation.
pub(crate) const KEYS: usize = 4;
/// The databases that sessions use.
pub(crate) const DATABASES: usize = 2;
/// The prefix of all keys and channels of the mixed workload.
pub(crate) const PREFIX: &str = "mix:";

/// A set of a generation's keys, one bit each.
pub(crate) type KeySet = u8;
/// All keys of a generation.
pub(crate) const ALL_KEYS: KeySet = (1 << KEYS) - 1;

/// The positions of a set's bits.
pub(crate) fn members(set: u8) -> impl Iterator<Item = usize> {
    (0..8).filter(move |at| set & 1 << at != 0)
}

/// Whether a command lists, counts, removes or swaps all keys.
fn is_of_keyspace(spec: &Spec) -> bool {
    !spec.has_keys() && !spec.is_of_node() && !spec.is_of_meta()
}

/// The keys of one generation.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    /// The prefix that only these keys have.
    pub(crate) prefix: String,
    pub(crate) names: [Vec<u8>; KEYS],
}

impl Keys {
    /// The keys of the generation with this number; `is_tagged` puts all of them into one slot.
    pub(crate) fn new(number: usize, is_tagged: bool) -> Self {
        let prefix =
            if is_tagged { format!("{PREFIX}{{{number}}}:") } else { format!("{PREFIX}{number}:") };
        Self { names: ["a", "b", "c", "d"].map(|name| format!("{prefix}{name}").into()), prefix }
    }

    /// Whether all keys are in one slot.
    pub(crate) fn is_tagged(&self) -> bool {
        self.prefix.contains('{')
    }

    /// The name of an unused key in the slot of the key at this position.
    fn neighbor(&self, at: usize) -> Vec<u8> {
        if self.is_tagged() {
            self.prefix.clone().into()
        } else {
            [PREFIX.as_bytes(), b"{", &self.names[at], b"}"].concat()
        }
    }

    /// The position of a key; `None` for a key of another generation or another client.
    pub(crate) fn position(&self, key: &[u8]) -> Option<usize> {
        self.names.iter().position(|name| name == key)
    }
}

/// One command with its arguments.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) spec: &'static Spec,
    pub(crate) args: ArgsBuf,
    /// The keys that the command uses, or may use by a pattern.
    pub(crate) keys: KeySet,
    /// The time to live that the command sets, if that can end during the run, milliseconds.
    pub(crate) lives_ms: Option<u64>,
    /// The database that a `SELECT` within the call has chosen, if not that of the connection.
    pub(crate) selected: Option<u8>,
}

impl Step {
    /// A command that uses no key of a generation. Panics if the command table rejects the words.
    pub(crate) fn new(words: &[&[u8]]) -> Self {
        let args = ArgsBuf::from_slices(words);
        let spec = resolve(args.as_args()).expect("the simulator spells its commands correctly");
        Self { spec, args, keys: 0, lives_ms: None, selected: None }
    }

    pub(crate) fn words(&self) -> Vec<&[u8]> {
        self.args.as_args().iter().collect()
    }

    /// Whether an argument is this keyword.
    pub(crate) fn has_word(&self, word: &str) -> bool {
        self.args.as_args().iter().any(|it| it == word.as_bytes())
    }

    pub(crate) fn is_of_keyspace(&self) -> bool {
        is_of_keyspace(self.spec)
    }

    /// Whether the command removes or swaps all keys.
    pub(crate) fn is_flush(&self) -> bool {
        self.is_of_keyspace() && self.spec.is_write()
    }

    pub(crate) fn is_search(&self) -> bool {
        self.spec.family == Family::Search
    }

    /// Whether an argument is too large to be lent to another shard.
    pub(crate) fn has_large_value(&self) -> bool {
        self.args.as_args().iter().any(|word| word.len() as u64 > SMALL_VALUE_BYTES_MAX)
    }

    /// Whether only the reply tells the command's effect.
    pub(crate) fn has_random_effect(&self) -> bool {
        let has_automatic_id = self.spec.name == "xadd" && self.has_word("*");
        has_automatic_id || self.spec.name == "spop"
    }

    /// The command for a trace or a failure, with long arguments cut.
    pub(crate) fn text(&self) -> String {
        let cut = |word: &[u8]| word[..word.len().min(24)].escape_ascii().to_string();
        self.args.as_args().iter().take(24).map(cut).collect::<Vec<_>>().join(" ")
    }
}
