//! A client's progress with its commands for the clients of all nodes (`client_control.rs`).
//!
//! The client stays parked with such a command, or with the `EXEC` behind several, while the nodes
//! run them. The command then resumes like any node-local one, and finds its outcome here.

use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_io::transport::codec::FoundClients;

use super::Client;

/// The clients that all nodes have found, or the error reply.
pub(crate) type ControlOutcome = Result<FoundClients, Vec<u8>>;

/// The progress of one command, or of one transaction.
#[derive(Debug, Default)]
pub(crate) struct ControlProgress {
    /// The end of the command in the client's input. A parked command may be rejected, and its
    /// progress must not count for the next one.
    decoded_bytes: u64,
    /// The number of queued commands that have run on all nodes, or need not.
    pub(crate) passed: usize,
    /// The number of the request that the nodes still run.
    pub(crate) awaited: Option<u64>,
    /// The commands that the nodes have run, in order.
    pub(crate) outcomes: Vec<(ArgsBuf, ControlOutcome)>,
}

impl Client {
    /// The progress of the current command; `None` unless that has gone to all nodes.
    pub(crate) fn control_progress(&self) -> Option<&ControlProgress> {
        self.control.as_deref().filter(|it| it.decoded_bytes == self.decoded_bytes())
    }

    /// The progress of the current command, which begins here if necessary.
    pub(crate) fn control_progress_mut(&mut self) -> &mut ControlProgress {
        let decoded_bytes = self.decoded_bytes();
        self.control.take_if(|it| it.decoded_bytes != decoded_bytes);
        let new = || Box::new(ControlProgress { decoded_bytes, ..ControlProgress::default() });
        self.control.get_or_insert_with(new)
    }

    /// Whether a command has gone to all nodes, and lacks its reply.
    pub(crate) fn has_unanswered_control(&self) -> bool {
        self.control_progress().is_some_and(|it| it.awaited.is_some() || !it.outcomes.is_empty())
    }

    /// The outcome of a command that all nodes have run.
    pub(crate) fn control_outcome(&self, command: Args<'_>) -> Option<&ControlOutcome> {
        let mut outcomes = self.control_progress()?.outcomes.iter();
        outcomes.find(|(of, _)| of.as_args().iter().eq(command.iter())).map(|(_, it)| it)
    }

    /// Drops the outcome of the current command, which has its reply.
    pub(crate) fn drop_control_outcome(&mut self) {
        let Some(progress) = &mut self.control else { return };
        let is_current = |of: &ArgsBuf| of.as_args().iter().eq(self.args.as_args().iter());
        if let Some(at) = progress.outcomes.iter().position(|(of, _)| is_current(of)) {
            drop(progress.outcomes.remove(at));
        }
    }

    fn decoded_bytes(&self) -> u64 {
        self.received_bytes - self.unread() as u64
    }
}
