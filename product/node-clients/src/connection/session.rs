//! A client's session: its user, protocol, database and name, and the commands' changes to these.
//! This is no shard's session, which keeps replies for retries.
//!
//! A node-local command such as `SELECT` or `HELLO` only reads its client, and returns a
//! [`ClientChange`] (`local/session.rs`). This file applies the change *before* it writes the
//! reply. So the reply to `HELLO 3` is in RESP3, and that to `CLIENT REPLY OFF` is suppressed.
//!
//! A transaction runs its node-local commands when it starts, but may still abort, as after a
//! broken `WATCH`. The node then restores the former session, and keeps the new one as a
//! [`PendingSession`] until the reply to `EXEC`. The client's next command waits for that reply.

use flotilla_access::{Reason, Users};
use flotilla_kv::command::Route;
use flotilla_node_requests::shard_reply::{ReplyKind, is_error};

use super::Client;
use super::identity::{self, Identity};
use super::queueing::Transaction;
use super::replies::Encoding;

/// The version of the Redis protocol that a connection uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// Version 2, with which every connection begins.
    #[default]
    Resp2,
    /// Version 3, after `HELLO 3`.
    Resp3,
}

impl Protocol {
    /// The version number, 2 or 3.
    pub fn number(self) -> i64 {
        match self {
            Self::Resp2 => 2,
            Self::Resp3 => 3,
        }
    }
}

/// The settings that a client has made. `RESET` clears all but the library name and version.
#[derive(Clone, Debug)]
pub(crate) struct Session {
    pub(crate) identity: Identity,
    pub(crate) protocol: Protocol,
    pub(crate) database: u8,
    pub(crate) name: Vec<u8>,
    pub(crate) library_name: Vec<u8>,
    pub(crate) library_version: Vec<u8>,
    /// The flags of `CLIENT NO-EVICT` and `CLIENT NO-TOUCH`. `CLIENT LIST` shows them, and they
    /// have no other effect.
    pub(crate) no_evict: bool,
    pub(crate) no_touch: bool,
    /// Whether `READONLY` is in force.
    pub(crate) read_only: bool,
    /// Whether `CLIENT REPLY OFF` is in force.
    pub(crate) is_silent: bool,
    /// The token of `FLOTILLA IMPORTER`, or 0. The client may write only while this equals the
    /// token for which the cluster has reserved its writes, which is 0 without an import.
    pub(crate) importer: u64,
}

impl Session {
    /// The session of a new connection.
    pub(crate) fn new(users: &Users) -> Self {
        Self {
            identity: Identity::anonymous(users),
            protocol: Protocol::default(),
            database: 0,
            name: Vec::new(),
            library_name: Vec::new(),
            library_version: Vec::new(),
            no_evict: false,
            no_touch: false,
            read_only: false,
            is_silent: false,
            importer: 0,
        }
    }
}

/// A copy of the connection's session, for [`Client::defer_session_change`].
#[derive(Debug)]
pub(crate) struct SavedSession(Session);

/// The pending session change of a transaction that may abort.
#[derive(Debug)]
pub(super) enum PendingSession {
    /// The reply slot, and the session to adopt if the transaction commits.
    Waiting(u64, Session),
    /// The reply has arrived. The parked `EXEC` still counts as started, until it has resumed once
    /// more and [`Client::awaits_transaction`] has cleared this state.
    Resolved,
}

/// The effect of a node-local command on its own connection.
#[derive(Debug, Default)]
pub(crate) struct ClientChange {
    /// The client's new session, if changed.
    pub(crate) session: Option<Session>,
    /// Whether to suppress this reply and the next one.
    pub(crate) skips_reply: bool,
    /// Whether to cancel an earlier `CLIENT REPLY SKIP`.
    pub(crate) ends_skipping: bool,
    /// Whether the connection closes after the reply.
    pub(crate) closes: bool,
    /// Whether the command begins a transaction.
    pub(crate) begins_transaction: bool,
    /// Whether to discard the queued commands.
    pub(crate) ends_transaction: bool,
    /// The user name and the command of a failed authentication.
    pub(crate) wrong_password: Option<(Vec<u8>, Vec<u8>)>,
}

impl Client {
    /// Completes a node-local command: applies its change to the connection, then replies.
    pub(crate) fn complete_local(&mut self, change: ClientChange, resp3: &[u8]) {
        let closes = change.closes;
        // `CLIENT REPLY SKIP` suppresses two replies: its own, which is added here, and the next
        // one. `apply_change` counts the latter, since a command within `EXEC` writes no reply of
        // its own.
        let skipped = u8::from(change.skips_reply && !self.session.is_silent);
        self.apply_change(change, resp3);
        self.skipped += skipped;
        if self.encoding == Encoding::Silent
            && self
                .last
                .is_some_and(|it| matches!(it.route, Route::Subscribe(_) | Route::Unsubscribe(_)))
            && ReplyKind::of(resp3) == ReplyKind::Push
        {
            // `CLIENT REPLY` does not suppress the confirmations of subscriptions.
            self.replies.push(self.session.protocol, resp3);
        }
        self.reply(resp3);
        if closes {
            self.close();
        }
    }

    /// Applies a node-local command's change to the connection, without replying yet.
    pub(crate) fn apply_change(&mut self, change: ClientChange, resp3: &[u8]) {
        if change.ends_skipping {
            self.skipped = 0;
        }
        if let Some(session) = change.session {
            self.set_session(session);
        }
        if let Some((name, command)) = change.wrong_password {
            let place = self.denial_context();
            identity::add(&mut self.denials, place, Reason::Auth, command, &name);
        }
        if change.skips_reply && !self.session.is_silent {
            self.skipped = 1;
            self.encoding = Encoding::Silent;
        }
        if is_error(resp3)
            && let Some(spec) = self.last
        {
            self.errors.add_failed(spec);
        }
        if change.begins_transaction {
            self.transaction = Transaction::begin();
        }
        if change.ends_transaction {
            self.transaction = Transaction::Closed;
        }
    }

    /// Makes the client a Redis replica. A reply would damage its stream, so the client gets none.
    pub(crate) fn become_replica(&mut self) {
        self.is_replica = true;
        self.set_session(Session { is_silent: true, ..self.session.clone() });
    }

    /// Replaces the session, and updates the decoder's limits and the encoding to match.
    fn set_session(&mut self, session: Session) {
        self.session = session;
        self.limit_requests();
        // During `CLIENT REPLY SKIP`, the last skipped reply restores the encoding.
        if self.skipped == 0 {
            self.encoding = self.default_encoding();
        }
    }

    /// Copies the session, for [`Client::defer_session_change`] to restore.
    pub(crate) fn save_session(&self) -> SavedSession {
        SavedSession(self.session.clone())
    }

    /// Restores the session from `before` a transaction that may abort. The transaction's changes
    /// take effect with its reply at `place`, so the client must wait for that reply.
    pub(crate) fn defer_session_change(&mut self, place: u64, before: SavedSession) {
        let after = self.session.clone();
        self.set_session(before.0);
        self.pending_session = Some(Box::new(PendingSession::Waiting(place, after)));
    }

    /// Resolves the session change that waits for the reply in the slot `place`, if any. An array
    /// is the reply of a commit, and applies the change. Null or an error discards the change.
    pub(crate) fn resolve_session_change(&mut self, place: u64, resp3: &[u8]) {
        if let Some(pending_session) = &mut self.pending_session
            && matches!(**pending_session, PendingSession::Waiting(waited, _) if waited == place)
            && let PendingSession::Waiting(_, after) =
                std::mem::replace(&mut **pending_session, PendingSession::Resolved)
            && ReplyKind::of(resp3) == ReplyKind::Array
        {
            self.set_session(after);
        }
    }

    /// Whether a pending session change still awaits its transaction's reply. Clears a resolved
    /// change.
    pub(crate) fn awaits_transaction(&mut self) -> bool {
        self.pending_session.take_if(|it| matches!(**it, PendingSession::Resolved));
        self.pending_session.is_some()
    }

    /// The client's session.
    pub(crate) fn session(&self) -> &Session {
        &self.session
    }
}
