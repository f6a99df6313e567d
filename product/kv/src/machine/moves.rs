//! A shard's part in moves of keys (P14): the steps of sender and receiver, and the refusal of
//! commands that were routed by an older map.
//!
//! The leader of the meta shard drives one numbered move at a time, with the requests of
//! [`crate::moves`] (`node-coordinator/src/transfer`). Every replica takes these steps:
//!
//! 1. `begin`: the sender starts to record changes of the moving keys, and the receiver starts a
//!    hidden copy ([`incoming`]).
//! 2. `piece`: the receiver adds a page that was read from the sender ([`reads`]).
//! 3. The *switch* is a transaction that locks both shards (`hold`). The receiver is its primary:
//!    `adopt` commits, and makes the copy visible. The decision makes the sender drop the keys.
//! 4. `end`: the shard discards an unfinished move, and refuses the move's number for good.
//!
//! The switch raises the *generation* of both shards. A command names the generation by which its
//! node has routed it, and a shard refuses every older one. Requests that no map has routed are
//! exempt: the steps of a move, which name their move, the decisions of transactions, and the
//! requests of feeds. A refused decision would leave its transaction's locks held.
//!
//! The meta shard's leader drives the move. A request's arguments are numbered from `FLOTILLA`: 2
//! is the verb, 3 its JSON or its items, and the decimal numbers follow from 4 on.
//!
//! # Invariants
//! - The receiver adopts only a copy that has the count and the digest of the locked sender.
//! - No other transaction is prepared in a shard when its generation rises, since the switch locks
//!   the whole shard.
//! - While the switch holds its lock, only its decision ends the move.
//! - `highest` never falls, so a late request of an old driver begins nothing.

mod incoming;
mod reads;

use std::sync::Arc;

use flotilla_resp::encode;
use flotilla_shard::ShardId;
use flotilla_shard::sharding::{Move, from_json, to_json};

use self::incoming::Incoming;
use super::answers::AnswerSink;
use super::batch::Execution;
use super::groups::{BUSY, Group, LockRequest};
use super::{Machine, Outcome};
use crate::args::{Args, Malformed};
use crate::command::{Role, entry_of};
use crate::entry::{Chunk, ChunkCommand, WHOLE_SHARD};
use crate::execute::event_loop::{require_job, reserve_work, without_limit};
use crate::execute::transaction_commands::{Hold, begun_by};
use crate::hashing::chain;
use crate::keyspace::{Keyspace, MovingKeys};
use crate::moves::COPY_DIFFERS;
use crate::scope::Ownership;
use crate::scripts::is_script;
use crate::state::ShardState;
use crate::transactions::number;

/// The reply to a request for a move that is not the current one.
const OVER: &[u8] =
    b"-ERR the move has ended, or a flush, an import or a failover has stopped it\r\n";

/// The replicated state of moves in one shard.
#[derive(Debug, Default)]
pub(crate) struct Moves {
    /// The shard's own number, which its first move names.
    shard: ShardId,
    /// The highest move that has begun or ended here. No move up to this one begins any more.
    highest: u64,
    /// The last committed move, whose map says which keys the shard owns.
    committed: Option<Move>,
    /// The move that has begun, and is neither committed nor ended.
    current: Option<MovingKeys>,
    /// The copy, if this shard receives the current move.
    incoming: Option<Incoming>,
}

impl Moves {
    pub(super) fn incoming_bytes(&self) -> u64 {
        self.incoming.as_ref().map_or(0, Incoming::memory)
    }

    /// The work of committing the current move, in elements.
    pub(super) fn commit_work(&self, keyspace: &Keyspace) -> usize {
        let removal = || self.current.as_ref().map_or(0, |keys| keyspace.removal_work(keys));
        self.incoming.as_ref().map_or_else(removal, Incoming::len)
    }

    /// Adds this state to a hash. A shard that has seen no move leaves the hash as it is.
    pub(super) fn chain(&self, hash: u64) -> u64 {
        let pieces = self.incoming.as_ref().map_or(0, Incoming::digest);
        self.head().map_or(hash, |head| chain(hash ^ pieces, &head))
    }

    /// The state as the bodies of a snapshot: a head, and the pieces of the copy.
    pub(crate) fn bodies(&self) -> impl Iterator<Item = Arc<[u8]>> {
        let pieces = self.incoming.iter().flat_map(Incoming::pieces).cloned();
        self.head().map(Arc::from).into_iter().chain(pieces)
    }

    /// All of the state but the copy, as JSON; `None` before the first move.
    fn head(&self) -> Option<Vec<u8>> {
        let current = self.current.as_ref().map(|keys| &keys.planned);
        (self.highest > 0).then(|| to_json(&(self.shard, self.highest, &self.committed, current)))
    }

    fn begin(&mut self, planned: Move, hash_seed: u64) {
        self.incoming = (planned.to == self.shard).then(|| Incoming::new(hash_seed));
        self.current = Some(MovingKeys::of(planned));
    }

    /// The current move, if argument 4 of the request is its number.
    fn named_by(&self, args: Args<'_>) -> Option<&MovingKeys> {
        self.current.as_ref().filter(|keys| Some(keys.planned.number) == number(args, 4))
    }
}

impl Machine {
    /// Restores the next of [`Moves::bodies`].
    pub(crate) fn restore_moves(&mut self, body: &[u8]) -> Result<(), Malformed> {
        // The head comes first, and creates the copy. A piece that was refused when it arrived has
        // the same effect again, so the result is ignored.
        if let Some(incoming) = &mut self.moves.incoming {
            incoming.add(body);
            return Ok(());
        }
        let (shard, highest, committed, current) =
            from_json(body).ok_or(Malformed::new("snapshot: moves"))?;
        *self.moves = Moves { shard, highest, committed, ..Moves::default() };
        // The snapshot's list of slots has neither the generation nor the pinned prefixes.
        if let Some(committed) = &self.moves.committed {
            self.ownership = Ownership::of(shard, &committed.next);
        }
        if let Some(planned) = current {
            self.moves.begin(planned, self.state.keyspace.hash_seed());
        }
        Ok(())
    }

    /// The last move that this shard has committed.
    #[must_use]
    pub fn last_move(&self) -> Option<&Move> {
        self.moves.committed.as_ref()
    }
}

impl Execution<'_> {
    /// Refuses a group that was routed before the shard's last move. Returns whether it did.
    #[inline]
    pub(super) fn refuses_outdated(&self, group: &Group<'_>, sink: &mut AnswerSink<'_>) -> bool {
        // Commands on keys that have not moved are refused too. Otherwise one of them could
        // overtake a refused command of its connection.
        let is_outdated = group[0].generation < self.ownership.generation
            && !is_of_move(group)
            && group.iter().any(|command| depends_on_map(command.args));
        if is_outdated {
            group.iter().for_each(|command| sink.report(command.seq, Outcome::NotOwner));
        }
        is_outdated
    }

    /// Executes a group that ends with a request of a move.
    pub(super) fn take_move_step(
        &mut self,
        group: &Group<'_>,
        request: LockRequest,
        sink: &mut AnswerSink<'_>,
    ) {
        // `hold` and `adopt` stand behind the `HOLD` or `RUN` of their transaction.
        let first = group[0].args;
        let args = group[group.len() - 1].args;
        // An importer pauses expiry only in the shards that have keys. The pause of a selection
        // travels with the pages of a move, and that of all keys does not.
        let is_current = self.moves.named_by(args).is_some() && !self.state.pauses_all_expiry();
        let is_verified = self.moves.incoming.as_ref().is_some_and(Incoming::is_verified);
        // Once recovery has aborted the switch, the sender may have unlocked, and kept its keys.
        let is_open =
            begun_by(first).is_some_and(|id| !self.state.transactions.outcomes.is_aborted(id));
        let reply = match (args.get(2).unwrap_or_default(), Hold::of(first)) {
            // The switch holds its lock. The receiver may have committed, and the sender then still
            // needs `current` in order to drop its keys. So the move can't end or be replaced yet.
            (b"begin" | b"end", _) if is_switching(self.state) => {
                return self.reply_to_group(group, |out| encode::error(out, BUSY), sink);
            }
            (b"begin", _) => self.begin_move(args),
            (b"end", _) => number(args, 4).map(|number| self.end_move(number)),
            // A page may have any commands to replay.
            (b"piece", _) if is_current && require_job().is_err() => {
                return self.pause_before(request, None);
            }
            (b"piece", _) if is_current => self.add_piece(args),
            (b"hold", Some(hold)) if is_current => return self.hold(group, hold, request, sink),
            (b"adopt", _) if is_current && is_verified && is_open => {
                if reserve_work(self.moves.commit_work(&self.state.keyspace)).is_err() {
                    return self.pause_before(request, None);
                }
                self.pass_on_backlog();
                // The `RUN` records the commit, in the same entry as the change of owner.
                without_limit(|| self.execute_all(group, sink));
                return self.commit_move();
            }
            // The request is for another move, or a guard above has failed. The reply is `OVER`,
            // and a `hold` or `adopt` neither locks nor commits.
            _ => None,
        };
        self.reply_to_group(group, |out| out.extend_from_slice(reply.unwrap_or(OVER)), sink);
    }

    /// Opens the receiver's backlog of changes if the sender has readers, so that those readers
    /// miss no write after the switch.
    fn pass_on_backlog(&mut self) {
        if let Moves { current: Some(keys), incoming: Some(incoming), .. } = &self.moves
            && incoming.has_readers
        {
            self.state.keyspace.open_backlog(&self.ownership.owned, b"", keys.planned.next.epoch());
        }
    }

    /// Adopts the copy in the receiver, or removes the keys from the sender, and raises the
    /// generation.
    pub(super) fn commit_move(&mut self) {
        let Some(keys) = self.moves.current.take() else { return };
        // The ownership changes first, since the feeds go on with the keys that the shard then
        // owns.
        *self.ownership = Ownership::of(self.moves.shard, &keys.planned.next);
        let keyspace = &mut self.state.keyspace;
        keyspace.end_sending(&self.ownership.owned);
        keyspace.note_move();
        match self.moves.incoming.take() {
            Some(mut incoming) => {
                self.state.metadata = incoming.take_pause();
                incoming.commit_into(keyspace, self.clock_ms);
            }
            None => keyspace.release(&keys),
        }
        self.moves.committed = Some(keys.planned);
    }

    /// Executes `begin move shard replays`; `None` if the request is malformed, or its move is not
    /// the newest.
    /// `shard` is this shard's own number. With `replays`, the sender sends a large value once, and
    /// then only the commands that change the value.
    fn begin_move(&mut self, args: Args<'_>) -> Option<&'static [u8]> {
        let planned = from_json(args.get(3)?).filter(|it: &Move| it.number > self.moves.highest)?;
        let shard = ShardId(number(args, 4)? as u32);
        let replays = number(args, 5)? > 0;
        // This discards an earlier move, and raises `highest`.
        self.end_move(planned.number);
        if planned.from == shard {
            let keys = MovingKeys::of(planned.clone());
            self.state.keyspace.begin_sending(
                keys,
                &self.ownership.owned,
                replays,
                self.state.context.level,
            );
        }
        self.moves.shard = shard;
        self.moves.begin(planned, self.state.keyspace.hash_seed());
        Some(encode::OK)
    }

    /// Executes `piece items number page`; `None` unless the shard is the receiver, and the page is
    /// the next one.
    fn add_piece(&mut self, args: Args<'_>) -> Option<&'static [u8]> {
        let items = args.get(3)?;
        let page = number(args, 5)?;
        let incoming =
            self.moves.incoming.as_mut().filter(|it| it.pieces().len() as u64 == page)?;
        Some(if incoming.add(items) { encode::OK } else { COPY_DIFFERS })
    }

    /// Ends all moves up to a number. Replies whether that move was committed.
    fn end_move(&mut self, number: u64) -> &'static [u8] {
        // A lower number is a late request of an old driver, and must not end the newer move.
        if number >= self.moves.highest {
            self.moves.highest = number;
            self.moves.current = None;
            self.state.keyspace.end_sending(&self.ownership.owned);
            if let Some(incoming) = self.moves.incoming.take() {
                incoming.discard_into(&mut self.state.keyspace);
            }
        }
        let is_committed = self.moves.committed.as_ref().is_some_and(|it| it.number == number);
        if is_committed { b":1\r\n" } else { b":0\r\n" }
    }
}

/// Whether joined commands end with a request of a move.
#[inline]
pub(super) fn is_of_move(group: &[ChunkCommand<'_>]) -> bool {
    group.last().is_some_and(|last| last.slot == WHOLE_SHARD && is_request(last.args))
}

/// Whether a command is a request of a move. `read_locked` has the same role, but another verb.
fn is_request(args: Args<'_>) -> bool {
    args.get(1).is_some_and(|verb| verb.starts_with(b"move"))
        && entry_of(args).is_some_and(|spec| spec.role == Role::Transfer)
}

/// Whether a move has locked the shard.
fn is_switching(state: &ShardState) -> bool {
    // The switch locks the whole shard, so it is the first holder.
    let first = state.lock_queue().and_then(|queue| queue.prepared().next());
    first.is_some_and(|(_, group)| is_of_move(Chunk::validated(group).commands().last().as_slice()))
}

/// Whether a command's origin has chosen the shard by its map. Decisions and feeds outlast a move.
fn depends_on_map(args: Args<'_>) -> bool {
    let Some(spec) = entry_of(args).filter(|spec| spec.is_own()) else { return true };
    let is_transaction = spec.role == Role::CheckWatch || begun_by(args).is_some();
    spec.has_keys() || spec.covers_map() || is_script(args) || is_transaction
}
