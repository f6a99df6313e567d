//! The state of one basic client, which has one connection at a time.

use std::collections::{BTreeMap, VecDeque};

use flotilla_node::PortKind;

use crate::clock::Micros;
use crate::history::{KeyState, OperationId};
use crate::network::Link;
use crate::workload::Command;

/// A client.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) port_kind: PortKind,
    /// The machine of the client's connection, or of its next one.
    pub(crate) home: usize,
    pub(crate) link: Link,
    /// Counts the client's dials, so that a late result is recognized.
    pub(crate) dials: u64,
    /// The bytes of an incomplete reply.
    pub(crate) unread: Vec<u8>,
    /// The machine of the next connection. After `MOVED`, the client first awaits all its replies.
    pub(crate) moves_to: Option<usize>,
    /// Whether the client has half-closed its connection.
    pub(crate) half_closed: bool,
    /// Whether the connection has had the reply `UNCERTAIN`.
    pub(crate) has_uncertain_write: bool,
    /// Requests without a reply, oldest first.
    pub(crate) waiting: VecDeque<Pending>,
    /// The commands to send first. Random ones follow if [`Client::sends_random`].
    pub(crate) script: VecDeque<Ask>,
    pub(crate) sends_random: bool,
    /// Whether any error is a failure of the run.
    pub(crate) strict: bool,
    /// The last value read of each key, for the mutants that return stale values.
    pub(crate) seen: BTreeMap<String, KeyState>,
}

/// A command to send.
#[derive(Debug)]
pub(crate) struct Ask {
    pub(crate) command: Command,
    /// The command's operations in the history, if this is a retry.
    pub(crate) again: Option<Vec<OperationId>>,
}

/// A request without a reply.
#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) command: Command,
    pub(crate) operations: Vec<OperationId>,
    /// The number of replies to skip before the result.
    pub(crate) before: usize,
    pub(crate) sent: Micros,
}

impl Client {
    /// Creates a client of a machine's plain or cluster port.
    pub(crate) fn new(port_kind: PortKind, home: usize) -> Self {
        Self {
            port_kind,
            home,
            link: Link::None,
            dials: 0,
            unread: Vec::new(),
            moves_to: None,
            half_closed: false,
            has_uncertain_write: false,
            waiting: VecDeque::new(),
            script: VecDeque::new(),
            sends_random: true,
            strict: false,
            seen: BTreeMap::new(),
        }
    }

    /// Creates an auditor: a client that sends only its script, and for which any error fails the
    /// run.
    pub(crate) fn auditor(home: usize) -> Self {
        Self { sends_random: false, strict: true, ..Self::new(PortKind::Plain, home) }
    }

    /// Whether the client has nothing to send and no reply to await.
    pub(crate) fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.script.is_empty() && !self.sends_random
    }
}
