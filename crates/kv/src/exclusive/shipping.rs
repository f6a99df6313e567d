//! Commands travel to a large value, instead of the value to the node.
//!
//! The shard keeps no state for the call, so each trial repeats the call's earlier writes of that
//! key. Once the trials have cost as much as the value would, the node fetches it.

use flotilla_resp::{Value, parse_value};
use flotilla_shard::slot_of;

use super::reads::LockedRead;
use super::{Key, Local, LockedKeys, has_room};
use crate::args::{Args, ArgsBuf};
use crate::command::{Combine, PartReply, Role, Shipping, Spec};
use crate::execute::lending::LentValue;
use crate::limits::MAX_REPLY_BYTES;
use crate::rare::Limit;
use crate::state::ShardState;

/// A round trip costs as much as this many bytes of a value.
const TRIP_BYTES: u64 = 4 << 10;

/// A value that exists, and has stayed in its shard.
#[derive(Clone, Debug)]
pub(super) struct Large {
    /// The database and the key under which the shard has the value until the commit.
    origin: Key,
    pub(super) bytes: u64,
    writes: Vec<ArgsBuf>,
    /// The cost of the trials so far, in bytes.
    spent: u64,
}

impl Large {
    pub(super) fn at(origin: Key, bytes: u64) -> Self {
        Self { origin, bytes, writes: Vec::new(), spent: 0 }
    }

    /// The same value, with the writes so far addressed to another key.
    pub(super) fn renamed(self, key: &[u8]) -> Self {
        let writes = self.writes.iter().map(|it| with_word(it.as_args(), 1, key)).collect();
        Self { writes, ..self }
    }
}

impl LockedKeys<'_> {
    pub(super) fn is_large(&self, (database, key): &Key) -> bool {
        self.databases[usize::from(*database)].large.contains_key(key)
    }

    /// Answers a command with a large value among its `keys`, unless the node needs that value.
    pub(super) fn ship(
        &mut self,
        state: &mut ShardState,
        (spec, args): (&Spec, Args<'_>),
        keys: &[Key],
        out: &mut Vec<u8>,
    ) -> Option<bool> {
        if matches!(spec.shipping, Shipping::Renaming) && keys.len() > 1 {
            return self.rename(state, (spec, args), keys, out);
        }
        let [named @ (database, key)] = keys else {
            let is_sum = spec.combine == Some(Combine::Sum);
            if is_sum {
                self.sum_over_keys(state, args, out);
            }
            return Some(is_sum);
        };
        let database = usize::from(*database);
        let is_shortest = args.len() == spec.arity.unsigned_abs() as usize;
        if spec.role == Role::Set && is_shortest {
            // The old value does not matter, and listings must show the new type.
            self.add_stand_in(state, named);
            self.databases[database].large.remove(key);
            return Some(false);
        }
        let large = self.databases[database].large.get_mut(key)?;
        // The commit repeats a write, so its effect must depend neither on time nor on chance.
        let may_ship = match spec.shipping {
            Shipping::Never | Shipping::Renaming => !spec.is_write(),
            Shipping::Command => true,
            // A trim has other keyspace events than a pop.
            Shipping::Trim(_) => is_shortest && !self.is_quiet,
            Shipping::WithId(position) => position(args).is_some(),
        };
        let is_dearer = large.spent > Limit::FetchedBytes.of(large.bytes, 3 * TRIP_BYTES)
            && large.bytes < MAX_REPLY_BYTES as u64 / 4 * 3;
        if !may_ship || is_dearer || spec.reads_pattern_keys(args) {
            return Some(false);
        }
        let commands = large.writes.iter().map(ArgsBuf::as_args).chain([args]).map(|it| it.bytes());
        let trial = LockedRead::Trial.encode(
            (self.id, self.now_ms),
            large.origin.0,
            [&large.origin.1[..], key].into_iter().chain(commands),
        );
        large.spent += TRIP_BYTES + trial.as_args().bytes().len() as u64;
        let body = self.read(vec![(self.map.owner_of(key)?, trial)])?.pop()?;
        let (is_left, reply) = body.split_first()?;
        if spec.is_write() && !reply.starts_with(b"-") {
            let write = match spec.shipping {
                Shipping::Trim([verb, first, last]) => {
                    ArgsBuf::from_slices(&[verb, key, first, last]).with_context_of(args)
                }
                Shipping::WithId(position) => with_id(args, position(args), reply),
                _ => ArgsBuf::from(args),
            };
            self.databases[database].large.get_mut(key)?.writes.push(write.clone());
            self.add_write(write)?;
        }
        // Listings must hide the key, although its shard has it until the commit.
        if *is_left == 0 {
            self.take_large(state, named);
        }
        out.extend_from_slice(reply);
        Some(true)
    }

    /// Makes the large values among these keys local.
    pub(super) fn fetch_large(&mut self, state: &mut ShardState, keys: &[Key]) -> Option<()> {
        for key in keys {
            let Some(large) = self.take_large(state, key) else { continue };
            (large.bytes <= MAX_REPLY_BYTES as u64).then_some(())?;
            let ((source, name), limit) = (&large.origin, u64::MAX.to_string());
            let words = [limit.as_bytes(), name];
            let read = LockedRead::Values.encode((self.id, self.now_ms), *source, words);
            let parcel = self.read(vec![(self.map.owner_of(name)?, read)])?.pop()?;
            let value =
                LentValue { database: key.0, key: &key.1, ..LentValue::all(&parcel).next()? };
            (value.store(state, self.now_ms) && has_room(state)).then_some(())?;
            // The shard has only tried these writes, and announces them at the commit.
            for mut write in large.writes {
                write.set_database(key.0);
                write.set_quiet();
                self.run(state, write.as_args());
            }
        }
        Some(())
    }

    /// Makes a large key local and absent.
    fn take_large(&mut self, state: &mut ShardState, (database, key): &Key) -> Option<Large> {
        let known = &mut self.databases[usize::from(*database)];
        let large = known.large.remove(key)?;
        if known.local.contains_key(key) {
            state.keyspace.remove(state.keyspace.table(slot_of(key), *database), key, 0);
        } else {
            known.add_local(key, Local::kept(true));
        }
        Some(large)
    }

    /// Answers `DEL`, `EXISTS` and the like key by key.
    fn sum_over_keys(&mut self, state: &mut ShardState, args: Args<'_>, out: &mut Vec<u8>) {
        let answer = |key| {
            let (one, mut reply) = (
                ArgsBuf::from_slices(&[args.name().unwrap_or_default(), key]).with_context_of(args),
                Vec::new(),
            );
            if self.answers(state, one.as_args(), &mut reply) {
                reply
            } else {
                self.run(state, one.as_args())
            }
        };
        let replies: Vec<Vec<u8>> = args.iter().skip(1).map(answer).collect();
        Combine::Sum.replies(&PartReply::all(&replies), out);
    }
}

/// Puts the id that the trial has generated into an `XADD`.
fn with_id(args: Args<'_>, id_at: Option<usize>, reply: &[u8]) -> ArgsBuf {
    let (Some(at), Ok(Some((Value::Bulk(id), _)))) = (id_at, parse_value(reply)) else {
        return args.into();
    };
    with_word(args, at, &id)
}

fn with_word(args: Args<'_>, at: usize, word: &[u8]) -> ArgsBuf {
    let mut words: Vec<&[u8]> = args.iter().collect();
    words[at] = word;
    ArgsBuf::from_slices(&words).with_context_of(args)
}
