//! The other nodes that have monitors, and the lines of `MONITOR` on their way to those nodes.
//!
//! A node's `MONITOR` stays in the metadata, so a peer that restarts registers the node again. The
//! registration ends when the node answers some lines with `NoMonitors`.
//!
//! Invariant: a monitor misses no line, or is closed. A node closes its monitors when it loses a
//! link, and when a peer reports that it has dropped lines.

use std::collections::BTreeMap;

use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{ClientsMessage, MonitorLines};
use flotilla_shard::NodeId;

use super::send;

/// The most bytes of lines that wait for one node, while its link is down or full.
const WAITING_BYTES_MAX: usize = 4 << 20;

/// The nodes with monitors.
#[derive(Debug, Default)]
pub(crate) struct Watchers {
    by_node: BTreeMap<NodeId, Watcher>,
}

#[derive(Debug)]
struct Watcher {
    /// The position of the node's last `MONITOR`.
    position: u64,
    /// The lines that wait; `None` from an overflow until the node has been told of it.
    waiting: Option<String>,
}

impl Watchers {
    /// Registers a node. The lines for its earlier monitors stay, and so does a gap.
    pub(crate) fn register(&mut self, node: NodeId, position: u64) {
        let new = Watcher { position, waiting: Some(String::new()) };
        self.by_node.entry(node).or_insert(new).position = position;
    }

    /// Ends a node's registration, unless a newer `MONITOR` has renewed it.
    pub(crate) fn unregister(&mut self, node: NodeId, position: u64) {
        self.by_node.retain(|of, watcher| *of != node || watcher.position > position);
    }

    /// Whether no node is registered.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_node.is_empty()
    }

    /// Whether any node can still use further lines.
    pub(crate) fn want_lines(&self) -> bool {
        self.by_node.values().any(|watcher| watcher.waiting.is_some())
    }

    /// Adds a turn's lines, and sends all that the links can take.
    pub(crate) fn send_lines(&mut self, facts: &Facts, io: &mut Io, lines: &str) {
        self.by_node.retain(|node, _| io.peers.map.get(node).is_some());
        for (&node, Watcher { position, waiting }) in &mut self.by_node {
            waiting.take_if(|waiting| waiting.len() + lines.len() > WAITING_BYTES_MAX);
            if let Some(waiting) = waiting {
                waiting.push_str(lines);
            }
            let has_news = waiting.as_ref().is_none_or(|waiting| !waiting.is_empty());
            if has_news && io.peers.is_linked(node) && !io.is_saturated(facts, node) {
                let text = waiting.replace(String::new());
                send(io, node, ClientsMessage::Lines(MonitorLines { position: *position, text }));
            }
        }
    }
}
