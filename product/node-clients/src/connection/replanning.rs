//! Keeps the order of a client's commands when keys move between shards (P14).
//!
//! A shard refuses a command whose key has moved away, and applies nothing of it. The node must
//! plan that command again by the newer slot map, and no later command of the client may overtake
//! it.
//!
//! All open commands of a client were routed by one map. After a refusal or a new map, the client
//! first drains: each open command is answered or refused. Then the refused commands start again in
//! their order, each in its old reply slot (`place`). Only then do later ones start.
//!
//! | entry in `Connections::replanning` | state | next step |
//! |---|---|---|
//! | none | the client runs as usual | a refusal or a new map adds the entry |
//! | not `is_drained` | draining | waits for the open commands, and after a refusal for the map |
//! | `is_drained` | restarting | starts the first refused command, or else removes the entry |
//!
//! Another refusal or map takes a restarting client back to draining.
//!
//! The commands of a batch that has failed as a whole start again in the same way, one by one. So
//! does a command that needs partners of other shards (P42).
//!
//! A command starts again on the usual path, which reads the client's current command. So
//! `restarts.rs` calls [`Connections::next_replan`], which swaps the refused command into the
//! client, then starts the command, and then calls [`Connections::end_restart`], which swaps back.
//! Nothing else may touch the client in between.

use std::collections::BTreeMap;
use std::mem::swap;

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Route, Spec};
use flotilla_node_base::event::ConnId;
use flotilla_node_requests::shard_reply::KEYS_MOVED;
use flotilla_raft::Time;

use super::queueing::Transaction;
use super::replies::{Encoding, Tail};
use super::session::{PendingSession, Session};
use super::watch::Watch;
use super::{Client, Connections, Start, StartedCommand, Wait};

/// The state of a client that drains, or starts its refused commands again.
#[derive(Debug, Default)]
pub(super) struct Replanning {
    /// The commands to start again, by their reply slots.
    refused: BTreeMap<u64, StartedCommand>,
    /// Whether each command that was open has its reply, or is among `refused`.
    is_drained: bool,
}

/// The next step of a client's replanning.
pub enum Replan {
    /// The client goes on with its next commands.
    Done,
    /// The client waits for replies, or for the map.
    Waits,
    /// This refused command is the client's current one, until [`Connections::end_restart`].
    Restart(&'static Spec, Box<Restart>),
}

/// The client's own state, while a refused command starts again.
pub struct Restart {
    place: u64,
    /// The reply slots from `place` on, which are off the queue meanwhile.
    tail: Tail,
    command: StartedCommand,
    /// The fields that were swapped out of the client.
    current: Current,
}

/// The fields of a client that the start of a command reads or changes, and that later commands
/// change too. Each has the name of its field in [`Client`].
struct Current {
    args: ArgsBuf,
    last: Option<&'static Spec>,
    last_input_at: Time,
    buffer: Vec<u8>,
    start: usize,
    session: Session,
    pending_session: Option<Box<PendingSession>>,
    transaction: Transaction,
    watch: Watch,
    encoding: Encoding,
    skipped: u8,
    needs_partners: bool,
}

impl Current {
    fn swap_with(&mut self, client: &mut Client) {
        swap(&mut self.args, &mut client.args);
        swap(&mut self.last, &mut client.last);
        swap(&mut self.last_input_at, &mut client.last_input_at);
        swap(&mut self.buffer, &mut client.buffer);
        swap(&mut self.start, &mut client.start);
        swap(&mut self.session, &mut client.session);
        swap(&mut self.pending_session, &mut client.pending_session);
        swap(&mut self.transaction, &mut client.transaction);
        swap(&mut self.watch, &mut client.watch);
        swap(&mut self.encoding, &mut client.encoding);
        swap(&mut self.skipped, &mut client.skipped);
        swap(&mut self.needs_partners, &mut client.needs_partners);
    }
}

impl Connections {
    /// Keeps a command that a shard has refused, to start it again.
    pub fn replan(&mut self, conn: ConnId, place: u64, command: StartedCommand) {
        let refused = &mut self.drain(conn).refused;
        refused.insert(place, command);
        // No error of one command may invite the client to repeat the others, which will still run.
        let has_others = refused.len() > 1;
        if let Some(caller) = self.callers.get_mut(&conn) {
            caller.note_reply(has_others);
        }
    }

    /// Makes all clients with open commands drain, since the node has a new map. A blocked client
    /// is exempt: it has no other open command, and `blocking` follows the map by itself.
    pub(crate) fn drain_all(&mut self) {
        for conn in self.ids_where(|it| it.client.pending() > 0 && it.blocked_id().is_none()) {
            self.drain(conn);
        }
    }

    /// Makes a client's next command wait for the open ones, which may all start again.
    pub(crate) fn await_open_commands(&mut self, conn: ConnId) {
        self.drain(conn);
    }

    /// Wakes the clients that have waited for the map.
    pub fn resume_replanning(&mut self) {
        self.replanning.keys().for_each(|conn| self.schedule.wake(*conn));
    }

    /// Whether a client must follow [`Self::next_replan`] before its next command.
    #[inline]
    pub(crate) fn is_replanning(&self, conn: ConnId) -> bool {
        !self.replanning.is_empty() && self.replanning.contains_key(&conn)
    }

    /// Returns a client's next step. `awaits_map` says that the node is reading a newer map.
    #[expect(clippy::expect_used, reason = "only a decoded command reserves a place")]
    pub fn next_replan(&mut self, conn: ConnId, awaits_map: bool) -> Replan {
        let (Some(state), Some(caller)) =
            (self.replanning.get_mut(&conn), self.callers.get_mut(&conn))
        else {
            return Replan::Done;
        };
        let client = &mut caller.client;
        // All reply slots that still wait must be those of refused commands. These also wait for
        // the map: by the old one, their shard would refuse them again.
        if !state.is_drained
            && client.replies.waiting() == state.refused.len()
            && (state.refused.is_empty() || !awaits_map)
        {
            state.is_drained = true;
        }
        if !state.is_drained {
            caller.wait = Some(Wait::Replies);
            return Replan::Waits;
        }
        let Some((place, mut command)) = state.refused.pop_first() else {
            self.replanning.remove(&conn);
            return Replan::Done;
        };
        let tail = client.replies.cut_at(place);
        let spec = tail.command.spec.expect("a command has reserved the place");
        let queued = std::mem::take(&mut command.queued);
        let mut current = Current {
            args: std::mem::take(&mut command.args),
            last: Some(spec),
            last_input_at: tail.command.since,
            // Without input, no later command can join the restarted one in a batch.
            buffer: Vec::new(),
            start: 0,
            // An `AUTH` since the command's copy was made does not count for the command.
            session: Session { identity: command.identity.clone(), ..client.session.clone() },
            pending_session: None,
            transaction: if spec.route == Route::Exec {
                Transaction::of(queued)
            } else {
                Transaction::Closed
            },
            watch: command.watch.take().map_or_else(|| Watch::new(conn.0), |watch| *watch),
            encoding: tail.encoding,
            skipped: 0,
            needs_partners: command.needs_partners,
        };
        current.swap_with(client);
        Replan::Restart(spec, Box::new(Restart { place, tail, command, current }))
    }

    /// Restores a client after [`Replan::Restart`]. Returns whether the command has started.
    /// Otherwise the command stays first among the refused ones, and the client waits.
    pub(crate) fn end_restart(&mut self, conn: ConnId, restart: Restart, start: Start) -> bool {
        let Restart { place, tail, mut command, mut current } = restart;
        let Some(mut caller) = self.connection(conn) else { return false };
        current.swap_with(&mut caller.client);
        let why = if let Start::Wait(why) = start { Some(why) } else { None };
        let has_started = caller.client.replies.rejoin(tail, why.is_none());
        // The client may have a parked command, and so needs a wait in either case.
        caller.wait(why.unwrap_or(Wait::Replies));
        if !has_started {
            command.args = current.args;
            command.queued = current.transaction.take();
            command.watch = Some(Box::new(current.watch));
            self.replanning.get_or_default(conn).refused.insert(place, command);
        } else if !caller.client.replies.is_waiting(place) {
            // The new plan has answered the command at once, with an error. So no reply of a shard
            // will end these two waits. Any error discards a transaction's change of the session.
            caller.client.resolve_session_change(place, KEYS_MOVED);
            caller.end_metadata_change();
        }
        has_started
    }

    fn drain(&mut self, conn: ConnId) -> &mut Replanning {
        self.wake(conn);
        let state = self.replanning.get_or_default(conn);
        state.is_drained = false;
        state
    }
}
