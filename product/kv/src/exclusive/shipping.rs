//! Function shipping: a command travels to a large value, instead of the value to the node.
//!
//! In an exclusive call ([`super`]), a `ZADD` to a set of a million members should not fetch and
//! rewrite that set. The value stays remote, and its shard computes the reply in a dry run on a
//! copy. The commit then repeats the write on the real value.
//!
//! The shard keeps no state for the call, so each dry run repeats the call's earlier writes of that
//! key. Once the dry runs have cost as much as the value would, the node fetches the value.
//!
//! Invariant: a shipped write has the same effect at the commit as in its dry run.

use flotilla_resp::{Value, parse_value};

use super::database::Key;
use super::error::CallError;
use super::reads::LockedRead;
use super::{Handling, LockedKeys};
use crate::args::{Args, ArgsBuf};
use crate::command::{Combine, PartReply, Role, Shipping, Spec};
use crate::limits::MAX_REPLY_BYTES;
use crate::rare::Limit;
use crate::state::ShardState;

/// A round trip costs as much as this many bytes of a value.
const TRIP_BYTES: u64 = 4 << 10;
/// With shrunk limits, the simulator fetches a value after three dry runs.
const TINY_BUDGET_BYTES: u64 = 3 * TRIP_BYTES;
/// From this size on, no value is fetched only to save time. Its write-back might exceed the limit
/// on a call's writes, of which a quarter is left for growth and for other keys.
const ALWAYS_SHIPPED_BYTES: u64 = MAX_REPLY_BYTES as u64 / 4 * 3;

/// A value that exists, and has stayed in its shard.
#[derive(Clone, Debug)]
pub(super) struct RemoteValue {
    /// The database and the key under which the shard has the value until the commit.
    pub(super) origin: Key,
    /// The value's size when the call began.
    pub(super) bytes: u64,
    /// The call's writes to the value so far, under its present name.
    pub(super) writes: Vec<ArgsBuf>,
    /// The cost of the dry runs so far.
    spent_bytes: u64,
}

impl RemoteValue {
    pub(super) fn at(origin: Key, bytes: u64) -> Self {
        Self { origin, bytes, writes: Vec::new(), spent_bytes: 0 }
    }

    /// The same value, with the writes so far addressed to another key.
    pub(super) fn renamed(self, name: &[u8]) -> Self {
        let writes = self.writes.iter().map(|write| with_word(write.as_args(), 1, name)).collect();
        Self { writes, ..self }
    }

    fn is_cheaper_to_fetch(&self) -> bool {
        let budget_bytes = Limit::FetchedBytes.of(self.bytes, TINY_BUDGET_BYTES);
        self.spent_bytes > budget_bytes && self.bytes < ALWAYS_SHIPPED_BYTES
    }
}

impl LockedKeys<'_> {
    /// Answers a command with a remote value among its `keys`, if that needs no fetch. Otherwise
    /// the caller must fetch the values that are still remote.
    pub(super) fn ship(
        &mut self,
        state: &mut ShardState,
        spec: &Spec,
        args: Args<'_>,
        keys: &[Key],
        out: &mut Vec<u8>,
    ) -> Result<Handling, CallError> {
        match keys {
            [key] => self.ship_to_key(state, spec, args, key, out),
            [from, .., to] if matches!(spec.shipping, Shipping::Renaming) => {
                self.rename(state, spec, args, from, to, out)
            }
            _ if spec.combine == Some(Combine::Sum) => {
                self.sum_over_keys(state, args, out);
                Ok(Handling::Answered)
            }
            _ => Ok(Handling::RunLocally),
        }
    }

    /// Ships a command whose only key is remote.
    fn ship_to_key(
        &mut self,
        state: &mut ShardState,
        spec: &Spec,
        args: Args<'_>,
        key: &Key,
        out: &mut Vec<u8>,
    ) -> Result<Handling, CallError> {
        // A plain `SET` ignores the old value, so it can overwrite a placeholder instead.
        if spec.role == Role::Set && !has_options(spec, args) {
            self.add_placeholder(state, key);
            self.database_mut(key.database).remote.remove(&key.name);
            return Ok(Handling::RunLocally);
        }
        if !self.may_ship(spec, args) || self.remote_mut(key).is_cheaper_to_fetch() {
            return Ok(Handling::RunLocally);
        }
        let body = self.dry_run(key, args)?;
        let (key_exists, reply) = body.split_first().ok_or(CallError::MalformedReply)?;
        if spec.is_write() && !reply.starts_with(b"-") {
            let write = repeatable_write(spec, args, &key.name, reply);
            self.remote_mut(key).writes.push(write.clone());
            self.add_write(write)?;
        }
        // Listings must hide a deleted key, although its shard has it until the commit.
        if *key_exists == 0 {
            self.take_remote(state, key);
        }
        out.extend_from_slice(reply);
        Ok(Handling::Answered)
    }

    /// Whether a dry run on one value gives the command's true reply and effect.
    fn may_ship(&self, spec: &Spec, args: Args<'_>) -> bool {
        // The patterns of `SORT` name keys that the dry run lacks.
        if spec.reads_unnamed_keys(args) {
            return false;
        }
        // The commit repeats a write, so its effect must depend neither on time nor on chance.
        match spec.shipping {
            Shipping::Never | Shipping::Renaming => !spec.is_write(),
            Shipping::Command => true,
            Shipping::ScoreRange => !args.iter().skip(2).any(depends_on_level),
            // The trim removes exactly one element, and has other keyspace events than a pop.
            Shipping::Trim(_) => !has_options(spec, args) && !self.records_events,
            Shipping::WithId(id_position) => id_position(args).is_some(),
        }
    }

    /// Returns the shard's reply to a [`LockedRead::DryRun`] of the earlier writes and `args`.
    fn dry_run(&mut self, key: &Key, args: Args<'_>) -> Result<Vec<u8>, CallError> {
        let RemoteValue { origin, writes, .. } = &self.database(key.database).remote[&key.name];
        let names = [&origin.name[..], &key.name[..]];
        let mut request = self.request(LockedRead::DryRun, origin.database, names);
        for write in writes {
            request.push(write.as_args().bytes());
        }
        request.push(args.bytes());
        self.remote_mut(key).spent_bytes += TRIP_BYTES + request.as_args().bytes().len() as u64;
        // A remote value is renamed only within its shard, so both names have the same owner.
        self.read_owner(&key.name, request)
    }

    /// Answers `DEL`, `EXISTS` and the like key by key, so that each part can be shipped.
    fn sum_over_keys(&mut self, state: &mut ShardState, args: Args<'_>, out: &mut Vec<u8>) {
        let verb = args.name().unwrap_or_default();
        let mut replies = Vec::new();
        for name in args.iter().skip(1) {
            let part = ArgsBuf::from_slices(&[verb, name]).with_context_of(args);
            let mut reply = Vec::new();
            if !self.answers(state, part.as_args(), &mut reply) {
                reply = self.run(state, part.as_args());
            }
            replies.push(reply);
        }
        Combine::Sum.replies(&PartReply::all(&replies), out);
    }

    fn remote_mut(&mut self, key: &Key) -> &mut RemoteValue {
        let remote = self.database_mut(key.database).remote.get_mut(&key.name);
        remote.expect("commands are shipped only to remote values")
    }
}

/// Whether a command has other than its required arguments.
fn has_options(spec: &Spec, args: Args<'_>) -> bool {
    args.len() != spec.arity.unsigned_abs() as usize
}

/// Whether a limit of a score range may have another value after an upgrade, which can come between
/// the dry run and the commit. That needs a negative hexadecimal exponent (`Gate::TinyLimits`).
fn depends_on_level(limit: &[u8]) -> bool {
    limit.windows(2).any(|pair| pair.eq_ignore_ascii_case(b"p-"))
}

/// The form in which the commit repeats a write whose dry run has given `reply`.
fn repeatable_write(spec: &Spec, args: Args<'_>, name: &[u8], reply: &[u8]) -> ArgsBuf {
    match spec.shipping {
        // A shard may refuse a pop for the length of its reply. A trim has a short reply.
        Shipping::Trim([verb, first, last]) => {
            ArgsBuf::from_slices(&[verb, name, first, last]).with_context_of(args)
        }
        // The call has seen the id that `XADD` has generated, so the commit must use that id.
        Shipping::WithId(id_position) => match (id_position(args), parse_value(reply)) {
            (Some(at), Ok(Some((Value::Bulk(id), _)))) => with_word(args, at, &id),
            _ => args.into(),
        },
        _ => args.into(),
    }
}

/// The command with one argument replaced.
fn with_word(args: Args<'_>, at: usize, word: &[u8]) -> ArgsBuf {
    let mut words: Vec<&[u8]> = args.iter().collect();
    words[at] = word;
    ArgsBuf::from_slices(&words).with_context_of(args)
}
