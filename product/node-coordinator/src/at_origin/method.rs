//! The single commands over several shards that this node plans from a few facts about each key.
//! They cost the same whatever the values' size.
//!
//! | method | first and second query about a key | writes |
//! |---|---|---|
//! | move | type, the element | a removal and an insertion |
//! | pop | type, length | the client's command, on one key |
//! | group read | existence of the key, and of the group | the client's command, for each stream |

use std::collections::BTreeMap;

use flotilla_kv::command::{Family, Merge};
use flotilla_kv::scripts::declared_keys;
use flotilla_node_requests::shard_reply::{ErrorCode, KeyType};
use flotilla_node_requests::{Request, RequestList, ShardReply};
use flotilla_shard::{ShardId, slot_of};

use super::element::{Move, MovePlan, TypedKey, family_of_pop, with_single_key};
use super::key::BorrowedKey;
use crate::Commands;
use crate::gather::Gather;
use crate::stream_reads::{GroupRead, is_without_group};

/// The way in which a computation finds its writes.
#[derive(Debug)]
pub(super) enum Method {
    /// A single command that moves one element.
    Move(Move),
    /// Single commands that pop from their first non-empty key of this family.
    Pop(Family),
    /// A single `XREADGROUP`.
    GroupRead(GroupRead),
}

impl Method {
    /// The method for these requests; `None` if the commands must be executed.
    pub(super) fn of(requests: &RequestList) -> Option<Self> {
        if let Some(family) = family_of_pop(requests) {
            Some(Self::Pop(family))
        } else if let Some(moves) = Move::of(requests) {
            Some(Self::Move(moves))
        } else {
            GroupRead::of(requests).map(Self::GroupRead)
        }
    }

    /// The index of the key whose shard is the primary shard.
    pub(super) fn primary_key(&self) -> usize {
        match self {
            // The primary shard's events come first, and Redis announces the push before the pop.
            Self::Move(Move::List { .. }) => 1,
            // Most commands store their result in the first key, and the primary shard needs no
            // prepare.
            _ => 0,
        }
    }

    /// The two queries about the key with this index.
    pub(super) fn queries(&self, index: usize, borrowed: &BorrowedKey) -> [Request; 2] {
        let key = &borrowed.key[..];
        let queries = match self {
            Self::Move(moves) => moves.key_queries(index == 0, key),
            Self::Pop(Family::List) => [vec![b"TYPE", key], vec![b"LLEN", key]],
            Self::Pop(_) => [vec![b"TYPE", key], vec![b"ZCARD", key]],
            Self::GroupRead(read) => read.key_queries(key),
        };
        queries.map(|words| borrowed.command(&words))
    }

    /// Whether the reply to a query ends the computation. Some errors only describe the key.
    pub(super) fn is_failure(&self, reply: ShardReply<'_>) -> bool {
        let code = ErrorCode::of(reply.bytes);
        match self {
            Self::Move(_) | Self::Pop(_) if code == Some(ErrorCode::WrongType) => false,
            Self::GroupRead(_) if is_without_group(reply.bytes) => false,
            _ => reply.is_error(),
        }
    }

    /// The writes that follow from the queries, or `None` if the node must execute the commands.
    pub(super) fn plan(
        &self,
        keys: &[BorrowedKey],
        commands: &mut Commands,
    ) -> Option<Vec<Request>> {
        match self {
            Self::Move(moves) => plan_move(moves, keys, &mut commands.gather),
            Self::Pop(_) => plan_pops(commands, keys),
            Self::GroupRead(read) => plan_group_read(read, keys, &mut commands.gather),
        }
    }
}

/// Computes the reply and the writes of a single-element move.
fn plan_move(moves: &Move, keys: &[BorrowedKey], gather: &mut Gather) -> Option<Vec<Request>> {
    let [from, to] = keys else { return None };
    let source = TypedKey { key: &from.key, key_type: from.key_type()? };
    let destination = TypedKey { key: &to.key, key_type: to.key_type()? };
    let MovePlan { reply, writes } = moves.plan(source, destination, from.detail.as_deref()?);
    gather.answer(0, &reply);
    let writes = keys.iter().zip(writes.into_iter().flatten());
    Some(writes.map(|(borrowed, args)| borrowed.request(args)).collect())
}

/// A key of a batch of pops.
struct PopSource {
    shard: ShardId,
    /// The elements that the earlier pops of the batch leave.
    elements_left: u64,
}

/// Reduces each pop of a batch to the same command on one key.
fn plan_pops(commands: &mut Commands, keys: &[BorrowedKey]) -> Option<Vec<Request>> {
    let mut sources = BTreeMap::new();
    for borrowed in keys {
        let elements_left = match borrowed.key_type() {
            Some(KeyType::NoKey) => 0,
            // A key of another type has no length, and never runs out: each pop gets its error.
            _ => borrowed.length().unwrap_or(u64::MAX),
        };
        sources.insert(&borrowed.key[..], PopSource { shard: borrowed.shard, elements_left });
    }
    let mut writes = vec![plan_pop(commands, &mut sources)?];
    for member in &mut commands.batched {
        writes.push(plan_pop(member, &mut sources)?);
    }
    Some(writes)
}

/// Chooses the first key of a pop that has an element left, and counts that element.
fn plan_pop(pop: &mut Commands, sources: &mut BTreeMap<&[u8], PopSource>) -> Option<Request> {
    let args = pop.requests.first()?.args();
    let keys = declared_keys(args);
    let found =
        keys.iter().find(|key| sources.get(**key).is_some_and(|source| source.elements_left > 0));
    pop.expects_element = found.is_some();
    // A shard checks the arguments also if all keys are empty.
    let key = found.or(keys.first())?;
    let source = sources.get_mut(*key)?;
    source.elements_left = source.elements_left.saturating_sub(1);
    Some(Request::whole(source.shard, slot_of(key).0, with_single_key(args, key)?))
}

/// Splits an `XREADGROUP` into one command per stream.
fn plan_group_read(
    read: &GroupRead,
    keys: &[BorrowedKey],
    gather: &mut Gather,
) -> Option<Vec<Request>> {
    let keys: BTreeMap<&[u8], &BorrowedKey> =
        keys.iter().map(|borrowed| (&borrowed.key[..], borrowed)).collect();
    let pending = |key: &[u8]| keys.get(key).and_then(|borrowed| borrowed.detail.as_deref());
    let reads = read.to_commit(|key| pending(key).is_none_or(is_without_group));
    let writes = reads.iter().map(|read| {
        let shard = keys.get(&read.key[..])?.shard;
        Some(Request::whole(shard, slot_of(&read.key).0, read.args.clone()))
    });
    let writes: Vec<Request> = writes.collect::<Option<_>>()?;
    gather.split_only_request(writes.len(), Merge::Streams);
    Some(writes)
}
