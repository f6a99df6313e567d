//! Publishes the node's status and its users, so that the HTTP port answers without the lane.
//!
//! The HTTP thread checks logins against the published users. Their *lease* is the time until which
//! they include every acknowledged change (P19).
//!
//! Invariant: the lane publishes changed users before it executes the turn's outputs. So the HTTP
//! port knows a change before a client or a peer hears that this node has it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_node::{Node, Process};
use flotilla_raft::Time;

use crate::clock::Clock;
use crate::frames::Frames;
use crate::network::Network;
use crate::shared_state::{PublishedUsers, Report, SharedState};
use crate::usage;

/// The least interval between publications of the node's status.
const PUBLISH_EVERY: Duration = Duration::from_millis(200);

/// The lane's last publications.
#[derive(Debug)]
pub(super) struct Publisher {
    shared: Arc<SharedState>,
    clock: Clock,
    /// Whether the HTTP port is open, so that the publications have readers.
    publishes: bool,
    /// The time of the last status.
    published: Option<Instant>,
    /// Whether the published status says that the node is not ready.
    is_published_unready: bool,
    /// The users that the HTTP port has, and the end of their lease by the node's clock.
    published_users: Option<(PublishedUsers, Time)>,
}

impl Publisher {
    pub(super) fn new(shared: Arc<SharedState>, clock: Clock, publishes: bool) -> Self {
        Self {
            shared,
            clock,
            publishes,
            published: None,
            is_published_unready: false,
            published_users: None,
        }
    }

    /// Publishes the users for the HTTP port, if they, their lease or protected mode have changed.
    #[inline]
    pub(super) fn publish_users(&mut self, node: &Node) {
        if !self.publishes {
            return;
        }
        let users = node.users();
        let (freshness, until) = node.users_freshness();
        let is_protected = node.is_protected();
        let is_same = self.published_users.as_ref().is_some_and(|(known, known_until)| {
            Arc::ptr_eq(&known.users, &users)
                && known.freshness == freshness
                && *known_until == until
                && known.is_protected == is_protected
        });
        if !is_same {
            let current_until = self.clock.instant(until);
            let published = PublishedUsers { users, freshness, current_until, is_protected };
            self.published_users = Some((published.clone(), until));
            self.shared.publish_users(published);
        }
    }

    /// Publishes the status at intervals, and as soon as the node becomes ready: a client that has
    /// been served must not find `/readyz` failing.
    #[inline]
    pub(super) fn publish_status_if_due(
        &mut self,
        node: &mut Node,
        network: &Network,
        frames: &Frames,
        now: Instant,
    ) {
        let due = self.published.is_none_or(|last| now.duration_since(last) >= PUBLISH_EVERY)
            || (self.is_published_unready && node.is_ready(self.clock.now()));
        if !due {
            return;
        }
        self.published = Some(now);
        node.note_process(Process {
            io: network.io_activity(),
            clients_max: network.accepted_max() as u64,
            rejected_connections: network.rejected(),
            ..usage::process()
        });
        let rates = node.measure_rates(self.clock.now());
        log::logger().flush();
        if self.publishes {
            let status = node.status(self.clock.now());
            self.is_published_unready = !status.ready;
            let report = Report {
                status,
                figures: node.figures(),
                sync_times: frames.sync_times().clone(),
                certificate_expires_at: None,
            };
            self.shared.page().update(node, &report.status, rates);
            self.shared.publish(report);
        }
    }
}
