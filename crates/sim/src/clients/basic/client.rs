//! A client: one connection at a time, requests as bytes, replies as bytes.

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
    /// The machine it dials.
    pub(crate) home: usize,
    pub(crate) link: Link,
    /// Numbers its dials, so that what is late is known to be.
    pub(crate) dials: u64,
    /// Bytes of replies that are not complete.
    pub(crate) unread: Vec<u8>,
    /// Whether it goes elsewhere once nothing is waited for: it was told `MOVED`.
    pub(crate) moves: bool,
    /// Whether it has said on its connection that it sends no more.
    pub(crate) half_closed: bool,
    /// Requests without a reply, oldest first.
    pub(crate) waiting: VecDeque<Pending>,
    /// What it is to ask; when that is done it makes up more if [`Client::sends_random`].
    pub(crate) script: VecDeque<Ask>,
    pub(crate) sends_random: bool,
    /// Whether any error is a failure of the run.
    pub(crate) strict: bool,
    /// What it read last of each key, for a mutant.
    pub(crate) seen: BTreeMap<String, KeyState>,
}

/// A command to send.
#[derive(Debug)]
pub(crate) struct Ask {
    pub(crate) command: Command,
    /// The operations it stands for, if it was sent before.
    pub(crate) again: Option<Vec<OperationId>>,
}

/// A request without a reply.
#[derive(Debug)]
pub(crate) struct Pending {
    pub(crate) command: Command,
    pub(crate) operations: Vec<OperationId>,
    /// Replies that come before the one that counts.
    pub(crate) before: usize,
    pub(crate) sent: Micros,
}

impl Client {
    /// A client of one face of a machine.
    pub(crate) fn new(port_kind: PortKind, home: usize) -> Self {
        Self {
            port_kind,
            home,
            link: Link::None,
            dials: 0,
            unread: Vec::new(),
            moves: false,
            half_closed: false,
            waiting: VecDeque::new(),
            script: VecDeque::new(),
            sends_random: true,
            strict: false,
            seen: BTreeMap::new(),
        }
    }

    /// A client that asks a machine what its script says, and nothing else; any error is a failure
    /// of the run.
    pub(crate) fn auditor(home: usize) -> Self {
        Self { sends_random: false, strict: true, ..Self::new(PortKind::Plain, home) }
    }

    /// Whether there is nothing that it waits for or is to ask.
    pub(crate) fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.script.is_empty() && !self.sends_random
    }
}
