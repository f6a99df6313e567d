//! Queues the commands between `MULTI` and `EXEC`, after checking them.
//!
//! `admission.rs` calls this file for each request of a client in `MULTI`. The queue is only in
//! this node's memory: no shard learns of a transaction before `EXEC`, which `exec` plans.
//!
//! As in Redis, a command that can't be queued *aborts* the transaction: the later commands are
//! still queued, and `EXEC` replies `EXECABORT`. A nested `MULTI`, a `WATCH` and a few
//! administrative commands only get an error, and the transaction goes on.
//!
//! Invariant: a transaction that may execute has either only searches, or no command of the search
//! family. A log entry must not depend on a search index, which each replica builds at its own
//! pace.

use flotilla_access::DenialContext;
use flotilla_kv::command::{AclVerb, Family, FlotillaVerb, Local, Route, Spec};
use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_base::event::PortKind;
use flotilla_node_base::limits::{SEARCHES_BYTES_MAX, SEARCHES_MAX};
use flotilla_resp::{encode, parse_i64};

use super::Client;

/// The reply to a queued command.
pub(super) const QUEUED: &[u8] = b"+QUEUED\r\n";

/// The overhead of a queued command beyond its arguments, bytes.
const COMMAND_BYTES: usize = 128;

/// A subscription has several replies, but a transaction allows only one per command.
const SUBSCRIBE_IN_TRANSACTION: &[u8] =
    b"ERR a transaction can't change subscriptions: send this command outside MULTI and EXEC";

/// An entry must not depend on an index, which each replica builds at its own pace.
const SEARCH_BESIDE_OTHERS: &str = "ERR a transaction can't mix searches with other commands: send \
    this command outside MULTI and EXEC";
const INDEXES_IN_TRANSACTION: &str = "ERR a transaction can't change or list indexes, or use a \
    cursor: send this command outside MULTI and EXEC";

/// A client's transaction state.
#[derive(Debug, Default)]
pub(super) enum Transaction {
    /// No transaction is open.
    #[default]
    Closed,
    /// `MULTI` has opened a transaction.
    Open(Queue),
}

/// The commands since `MULTI`.
#[derive(Debug, Default)]
pub(super) struct Queue {
    commands: Vec<Queued>,
    /// The size of all commands so far, with their overhead and their stored replies. The sum goes
    /// on after the commands were dropped for exceeding the limit.
    bytes: usize,
    /// The part of `bytes` that was dropped, and so takes no memory.
    dropped_bytes: usize,
    /// The database chosen by a queued `SELECT`.
    database: Option<u8>,
    /// Whether a command was rejected, which aborts the transaction.
    refused: bool,
}

/// A command that waits for `EXEC`.
#[derive(Clone, Debug)]
pub(crate) struct Queued {
    /// The command's entry in the command table.
    pub(crate) spec: &'static Spec,
    /// Name and arguments.
    pub(crate) args: ArgsBuf,
    /// The error that replaces the command if the user has lost the permission.
    pub(crate) denied: Option<Vec<u8>>,
    /// The reply of a command that this node has run or rejected, in case the transaction is
    /// planned again.
    pub(crate) reply: Option<Vec<u8>>,
}

impl Transaction {
    /// The memory of the queued commands, bytes.
    pub(super) fn queued_bytes(&self) -> usize {
        match self {
            Self::Open(queue) => queue.bytes - queue.dropped_bytes,
            Self::Closed => 0,
        }
    }

    /// Opens a transaction.
    pub(super) fn begin() -> Self {
        Self::Open(Queue::default())
    }

    /// A transaction with these commands, for an `EXEC` that starts again. The size counts as 0.
    pub(super) fn of(commands: Vec<Queued>) -> Self {
        Self::Open(Queue { commands, ..Queue::default() })
    }

    /// Whether a transaction is open.
    #[inline]
    pub(super) fn is_open(&self) -> bool {
        matches!(self, Self::Open(_))
    }

    /// Whether a command of the transaction was rejected.
    pub(super) fn is_refused(&self) -> bool {
        matches!(self, Self::Open(queue) if queue.refused)
    }

    /// The queued commands; `None` without a transaction.
    pub(super) fn commands(&self) -> Option<&[Queued]> {
        match self {
            Self::Closed => None,
            Self::Open(queue) => Some(&queue.commands),
        }
    }

    /// The queued commands, mutably.
    pub(super) fn commands_mut(&mut self) -> &mut [Queued] {
        match self {
            Self::Closed => &mut [],
            Self::Open(queue) => &mut queue.commands,
        }
    }

    /// Ends the transaction and returns its commands.
    pub(super) fn take(&mut self) -> Vec<Queued> {
        match std::mem::take(self) {
            Self::Closed => Vec::new(),
            Self::Open(queue) => queue.commands,
        }
    }

    /// The database of the next command, if a queued `SELECT` has chosen one.
    pub(super) fn database(&self) -> Option<u8> {
        match self {
            Self::Closed => None,
            Self::Open(queue) => queue.database,
        }
    }

    /// Records that a request was rejected before execution; `spec` is its command, if known. A
    /// rejected `EXEC` ends the transaction, and any other request aborts the transaction.
    pub(super) fn on_refused(&mut self, spec: Option<&Spec>) {
        match (spec, self) {
            (Some(spec), it) if spec.route == Route::Exec => *it = Self::Closed,
            (_, Self::Open(queue)) => queue.refused = true,
            (_, Self::Closed) => {}
        }
    }

    /// Rejects a command that is not allowed inside `MULTI`: writes its error to `out`, and returns
    /// true. `RESET` and `QUIT` end the transaction, and then run at once.
    pub(super) fn rejects_in_multi(&mut self, spec: &Spec, out: &mut Vec<u8>) -> bool {
        let Self::Open(queue) = self else { return false };
        match spec.route {
            Route::Subscribe(_) | Route::Unsubscribe(_) => {
                queue.refused = true;
                encode::error(out, SUBSCRIBE_IN_TRANSACTION);
            }
            Route::Local(Local::Multi) => encode::error(out, b"ERR MULTI calls can not be nested"),
            Route::Watch => encode::error(out, b"ERR WATCH inside MULTI is not allowed"),
            Route::Local(
                Local::Acl(AclVerb::SetUser | AclVerb::DelUser)
                | Local::Shutdown
                | Local::Flotilla(FlotillaVerb::Relay),
            )
            | Route::Replica(_) => {
                let name = spec.name.replace('|', " ").to_ascii_uppercase();
                encode::error(out, format!("ERR {name} inside MULTI is not allowed"));
            }
            Route::Local(Local::Reset | Local::Quit) => {
                *self = Self::Closed;
                return false;
            }
            Route::Exec | Route::Local(Local::Discard) => return false,
            _ => {
                let Some(error) = queue.conflict_with_searches(spec) else { return false };
                queue.refused = true;
                encode::error(out, error);
            }
        }
        true
    }

    /// Whether a command is to be queued until `EXEC`.
    pub(super) fn should_queue(&self, spec: &Spec) -> bool {
        self.is_open() && !matches!(spec.route, Route::Exec | Route::Local(Local::Discard))
    }

    /// Whether a command is to be queued, and has keys or is a script, which no rule here rejects.
    #[inline]
    pub(super) fn takes_as_is(&self, spec: &Spec) -> bool {
        matches!(spec.route, Route::Keyed | Route::Script(_))
            && matches!(self, Self::Open(queue) if queue.conflict_with_searches(spec).is_none())
    }

    /// Queues a command, or aborts the transaction if the queue would exceed `bytes_max`. Writes
    /// the reply to `out`. `databases` is the number of databases that the client may select.
    pub(super) fn queue(
        &mut self,
        spec: &'static Spec,
        args: Args<'_>,
        bytes_max: usize,
        databases: u8,
        out: &mut Vec<u8>,
    ) {
        let Self::Open(queue) = self else { return };
        queue.bytes += args.bytes().len() + COMMAND_BYTES;
        let bytes_max = if is_search(spec) { bytes_max.min(SEARCHES_BYTES_MAX) } else { bytes_max };
        if queue.bytes > bytes_max {
            queue.refused = true;
            // The commands will never run, so their memory goes at once.
            queue.commands = Vec::new();
            queue.dropped_bytes = queue.bytes;
            let text = format!("ERR the transaction exceeds the limit of {bytes_max} bytes");
            return encode::error(out, text);
        }
        // The later commands need their database now. An invalid `SELECT` changes nothing, and gets
        // its error at `EXEC`.
        if spec.route == Route::Local(Local::Select) {
            let index = args.get(1).and_then(parse_i64).and_then(|index| u8::try_from(index).ok());
            queue.database = index.filter(|index| *index < databases).or(queue.database);
        }
        queue.commands.push(Queued { spec, args: ArgsBuf::from(args), denied: None, reply: None });
        out.extend_from_slice(QUEUED);
    }
}

impl Queue {
    /// The error for a command that would break the rule that searches stand only beside searches.
    fn conflict_with_searches(&self, spec: &Spec) -> Option<String> {
        if spec.family == Family::Search && !is_search(spec) {
            return Some(INDEXES_IN_TRANSACTION.to_owned());
        }
        // The first command decides the kind of the transaction, and so can't conflict.
        if is_search(self.commands.first()?.spec) != is_search(spec) {
            return Some(SEARCH_BESIDE_OTHERS.to_owned());
        }
        if is_search(spec) && self.commands.len() >= SEARCHES_MAX {
            return Some(format!("ERR a transaction has at most {SEARCHES_MAX} searches"));
        }
        None
    }
}

impl Client {
    /// Whether the transaction has searches, and so no other commands.
    pub(crate) fn has_queued_searches(&self) -> bool {
        self.queued().and_then(<[_]>::first).is_some_and(|queued| is_search(queued.spec))
    }

    /// Opens a transaction, and replies to `MULTI`.
    pub(crate) fn begin_transaction(&mut self) {
        self.transaction = Transaction::begin();
        self.reply(encode::OK);
    }

    /// Whether the client is in a transaction with no rejected command.
    pub(crate) fn may_execute(&self) -> bool {
        self.transaction.is_open() && !self.transaction.is_refused()
    }

    /// Whether the transaction may execute, and needs no check of a watch, of slots or of cached
    /// keys.
    pub(crate) fn has_plain_transaction(&self) -> bool {
        self.may_execute()
            && self.watch.keys() == 0
            && self.port_kind() == PortKind::Plain
            && self.tracker.is_none()
            && self.pending_session.is_none()
    }

    /// Whether the client's user may execute a command now.
    pub(crate) fn may(&self, spec: &Spec, args: Args<'_>) -> bool {
        self.session.identity.may(spec, args)
    }

    /// The commands of the transaction that `EXEC` ends.
    pub(crate) fn queued(&self) -> Option<&[Queued]> {
        self.transaction.commands()
    }

    /// Stores the reply of a queued node-local command that has run ahead of `EXEC`.
    pub(crate) fn set_queued_reply(&mut self, at: usize, reply: Vec<u8>) {
        if let Transaction::Open(queue) = &mut self.transaction
            && let Some(queued) = queue.commands.get_mut(at)
        {
            queue.bytes += reply.len();
            queued.reply = Some(reply);
        }
    }

    /// Ends the transaction and returns its commands.
    pub(crate) fn take_queued(&mut self) -> Vec<Queued> {
        self.transaction.take()
    }

    /// The ACL log's `context` for the next command: top level or inside `MULTI`.
    pub(crate) fn denial_context(&self) -> DenialContext {
        if self.transaction.is_open() { DenialContext::Multi } else { DenialContext::TopLevel }
    }
}

/// Whether a command reads an index in every shard.
fn is_search(spec: &Spec) -> bool {
    matches!(spec.route, Route::Search(_))
}

#[cfg(test)]
mod tests {
    use flotilla_kv::command::resolve;

    use super::*;

    #[test]
    fn oversized_transaction_holds_no_memory_and_refuses_later_commands() {
        let args = ArgsBuf::from_slices(&[b"PING".as_slice()]);
        let spec = resolve(args.as_args()).expect("PING is a command");
        let mut transaction = Transaction::begin();
        // The limit has room for one command.
        for (reply, holds_memory) in [("+QUEUED", true), ("-ERR", false), ("-ERR", false)] {
            let mut out = Vec::new();
            transaction.queue(spec, args.as_args(), 2 * COMMAND_BYTES, 1, &mut out);
            assert!(out.starts_with(reply.as_bytes()), "{reply}");
            assert_eq!(transaction.queued_bytes() > 0, holds_memory);
        }
        assert!(transaction.is_refused());
    }
}
