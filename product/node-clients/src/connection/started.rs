//! The copy of a command that runs in parts, which the client keeps until the command's reply.
//!
//! A command with one key moves its arguments into its request, and the request queue keeps them. A
//! command that is split, or is a transaction, has no such single request. So the client stores a
//! copy under the command's reply slot (`place`), and `answers.rs` takes that copy with the reply.
//! The copy serves the slow log, the search for groups of keys, and a new plan if the keys move
//! (`replanning.rs`).

use flotilla_kv::{Args, ArgsBuf};
use flotilla_resp::encode;

use super::Client;
use super::identity::Identity;
use super::queueing::Queued;
use super::watch::Watch;
use crate::stats::timing::{line_of, shortened};

/// The slow log shows at most this many commands of a transaction.
const QUEUED_SHOWN_MAX: usize = 30;

/// A command as its client sent it.
#[derive(Debug)]
pub struct StartedCommand {
    pub(super) args: ArgsBuf,
    /// The commands of an `EXEC`.
    pub(super) queued: Vec<Queued>,
    /// The client's user when this copy was made. The client may have logged in as another since.
    pub(super) identity: Identity,
    /// The client's watch as a `WATCH` or an `EXEC` has found it, so that the command can start
    /// again.
    pub(super) watch: Option<Box<Watch>>,
    /// Whether a shard has refused the command for its partners.
    pub(crate) needs_partners: bool,
}

impl StartedCommand {
    /// The command itself, or the commands of its transaction.
    pub(crate) fn commands(&self) -> impl Iterator<Item = Args<'_>> + Clone {
        let alone = if self.is_transaction() { None } else { Some(&self.args) };
        self.queued.iter().map(|queued| &queued.args).chain(alone).map(ArgsBuf::as_args)
    }

    /// Whether the command is an `EXEC` with at least one queued command.
    pub(crate) fn is_transaction(&self) -> bool {
        !self.queued.is_empty()
    }

    /// The command's own arguments.
    pub(crate) fn into_args(self) -> ArgsBuf {
        self.args
    }

    /// The command as the slow log shows it.
    pub(crate) fn shortened(&self) -> ArgsBuf {
        let mut command = shortened(self.args.as_args());
        let lines = self.queued.iter().take(QUEUED_SHOWN_MAX);
        lines.for_each(|queued| command.push(&line_of(queued.args.as_args())));
        if let Some(more) = self.queued.len().checked_sub(QUEUED_SHOWN_MAX).filter(|it| *it > 0) {
            command.push(format!("... ({more} more commands)").as_bytes());
        }

        command
    }
}

impl Client {
    /// Like `defer`, and stores a copy of the command for [`Client::take_command`].
    pub(crate) fn defer_with_command(&mut self) -> u64 {
        self.defer_with_watch(None)
    }

    /// Like `defer_with_command`, with a copy that the caller has made, and the commands of a
    /// transaction.
    pub(crate) fn defer_with_copy(&mut self, args: ArgsBuf, queued: Vec<Queued>) -> u64 {
        let place = self.defer();
        self.replies.store_command(place, StartedCommand { queued, ..self.started(args) });
        place
    }

    /// Like `defer_with_command` for `WATCH`, and adds its keys to the watch.
    pub(crate) fn defer_watch(&mut self) -> u64 {
        let before = self.watch.add(self.args.as_args(), self.last_input_at);
        self.defer_with_watch(Some(before))
    }

    /// Confirms the keys of a successful `WATCH`, unless the client has ended that watch meanwhile.
    /// Ignores other commands.
    pub(crate) fn note_watch_reply(&mut self, command: &StartedCommand, reply: &[u8]) {
        if command.watch.as_ref().is_some_and(|it| it.number() == self.watch.number())
            && reply == encode::OK
        {
            self.watch.confirm(command.args.as_args());
        }
    }

    /// Like `defer_with_command` for `EXEC`, and ends the watch.
    pub(crate) fn defer_exec(&mut self) -> u64 {
        let watch = Some(self.watch.end()).filter(|watch| watch.keys() > 0);
        self.defer_with_watch(watch)
    }

    fn defer_with_watch(&mut self, watch: Option<Watch>) -> u64 {
        let place = self.defer();
        let watch = watch.map(Box::new);
        self.replies
            .store_command(place, StartedCommand { watch, ..self.started(self.args().into()) });
        place
    }

    /// Adds the commands of a transaction to the stored `EXEC`.
    pub(crate) fn store_queued(&mut self, place: u64, queued: Vec<Queued>) {
        if let Some(command) = self.replies.command_mut(place) {
            command.queued = queued;
        }
    }

    /// The stored command of a reply slot.
    pub(crate) fn stored_command(&mut self, place: u64) -> Option<&StartedCommand> {
        self.replies.command_mut(place).map(|command| &*command)
    }

    /// The stored commands with their reply slots, the oldest first.
    pub(crate) fn stored_commands(&self) -> impl Iterator<Item = &(u64, StartedCommand)> {
        self.replies.commands()
    }

    /// Takes the stored command of a reply slot.
    pub(crate) fn take_command(&mut self, place: u64) -> Option<StartedCommand> {
        self.replies.take_command(place)
    }

    /// A command of this client with these arguments.
    pub fn started(&self, args: ArgsBuf) -> StartedCommand {
        let identity = self.session.identity.clone();
        StartedCommand { args, queued: Vec::new(), identity, watch: None, needs_partners: false }
    }
}
