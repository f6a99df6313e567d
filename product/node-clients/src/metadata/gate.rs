//! Decides on the commands of a node that may lack a change of the metadata.
//!
//! `dispatch.rs` asks here only while the node lacks its metadata lease (`lease.rs`). Such a node
//! is in one of two states:
//!
//! - *Catching up*: the node expects the lease soon. It decodes no command, so that the current
//!   users decide on each.
//! - *Cut off*: the node has tried in vain. It runs the commands with which an operator finds out
//!   why, by the users that it knows. Other commands wait for the request timeout, and are then
//!   rejected.
//!
//! A node that has heard no majority for seconds sends its clients away (P33), and rejects those
//! commands at once. A node that leaves the cluster turns them away (`leaving.rs`), since it may
//! never catch up.
//!
//! # Invariants
//! - No command that needs the cluster starts without the lease.
//! - A client that waits here has an entry in `at_gate`, so its deadline wakes it.

use flotilla_kv::command::{
    ClientVerb, ConfigVerb, Family, Flag, FlotillaVerb, Local, Route, Spec,
};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_requests::errors::{IF_NODES_ARE_LOST, NOT_FOUNDED};
use flotilla_raft::Time;

use super::{Freshness, MetadataState};
use crate::connection::{Caller, Connections, MetadataLeaseWait};

const LOADING: &[u8] = b"-LOADING this node has not loaded the cluster's users yet: shard 0 is \
    unreachable, or this node has not received its state\r\n";

/// The decision on a command of a node without its metadata lease.
#[derive(Debug)]
pub(crate) enum Decision {
    /// The command may start.
    Run,
    /// The client waits with the command, until the lease arrives or its deadline passes.
    Wait,
    /// The command gets this error.
    Reject(Vec<u8>),
    /// The client must use another node.
    TurnAway,
}

impl MetadataState {
    /// Makes a client wait with its input, if the node is catching up. Returns whether it waits.
    #[cold]
    pub(crate) fn delays_input(
        &mut self,
        facts: &Facts,
        conn: ConnId,
        caller: &mut Caller,
    ) -> bool {
        caller.has_input()
            && self.freshness == Freshness::CatchingUp
            && self.delay(facts, conn, caller)
    }

    /// Decides on a client's decoded command.
    #[cold]
    pub(crate) fn decide(
        &mut self,
        facts: &Facts,
        io: &Io,
        conn: ConnId,
        caller: &mut Caller,
        spec: &Spec,
    ) -> Decision {
        let is_loading = facts.map.is_some() && !self.lease.is_loaded();
        // The password that the node was started with may have been replaced since.
        let is_login = match spec.route {
            Route::Local(Local::Auth) => true,
            Route::Local(Local::Hello) => caller.client.args().len() > 2,
            _ => false,
        };
        if is_login && !self.lease.is_loaded() && self.delay(facts, conn, caller) {
            return Decision::Wait;
        }
        // An `EXEC` that has started may have been applied, and must not be rejected afterwards.
        if caller.client.has_started(spec) || runs_when_cut_off(spec, is_loading) {
            return Decision::Run;
        }
        // The same holds for a command that has gone to all nodes.
        if spec.route != Route::Exec && caller.client.control_progress().is_some() {
            return Decision::Run;
        }
        if facts.map.is_none() {
            return Decision::Reject(NOT_FOUNDED.to_vec());
        }
        if facts.run_state.is_draining {
            return Decision::TurnAway;
        }
        let is_sent_away =
            facts.run_state.is_cut_off && !io.hears_a_majority(facts, facts.last_now.time);
        if self.delay(facts, conn, caller) && !is_sent_away {
            return Decision::Wait;
        }
        // The node closes a refused client after its replies, so that it tries another node.
        if is_sent_away {
            caller.note_refusal();
        }
        if facts.is_migrating() {
            return Decision::Reject(
                format!("-LOADING {}\r\n", facts.migration_notice()).into_bytes(),
            );
        }
        if is_loading {
            return Decision::Reject(LOADING.to_vec());
        }
        // A client resends its whole pipeline after `CLUSTERDOWN` (P7). So that code is safe only
        // if nothing was applied, and the expired wait covers all input that has arrived.
        let is_all_rejected = caller.lease_wait.is_some_and(|wait| {
            wait.received_bytes == caller.client.received_bytes() && caller.has_changed_nothing()
        });
        let code = if is_all_rejected { "CLUSTERDOWN" } else { "UNAVAILABLE" };
        let seconds = facts.options.request_timeout_ms as f64 / 1_000.0;
        let reason = if is_sent_away {
            "this node is cut off, with no majority within reach: use another node".to_owned()
        } else {
            format!(
                "shard 0 has had no majority within reach for {seconds} s, or this node lacks its \
                 newest users and functions"
            )
        };
        let text =
            format!("-{code} {reason}; the command was not applied. {IF_NODES_ARE_LOST}\r\n");
        Decision::Reject(text.into_bytes())
    }

    /// Makes a client wait until the deadline of its next command. Returns false if that deadline
    /// has passed. The clients of a starting node share one deadline.
    fn delay(&mut self, facts: &Facts, conn: ConnId, caller: &mut Caller) -> bool {
        let client = &caller.client;
        let decoded_bytes = client.received_bytes() - client.unread() as u64;
        let since =
            if self.lease.is_loaded() { client.last_input_at() } else { facts.started.time };
        let until = since + facts.options.request_timeout_ms * 1_000;
        let new = MetadataLeaseWait { until, received_bytes: client.received_bytes() };
        // One wait serves all commands that had arrived when it began, so that the timeouts of a
        // pipeline don't add up. While the node catches up, the next command is not decoded yet,
        // and its first byte counts.
        let next_byte = decoded_bytes + u64::from(self.freshness == Freshness::CatchingUp);
        let wait = caller.lease_wait.filter(|wait| next_byte <= wait.received_bytes).unwrap_or(new);
        caller.lease_wait = Some(wait);
        let waits = facts.last_now.time < wait.until;
        if waits {
            self.at_gate.insert((wait.until, conn));
        }
        waits
    }

    /// Wakes the clients at the gate whose deadlines are at or before `until`.
    pub(crate) fn wake_at_gate(&mut self, connections: &mut Connections, until: Time) {
        while let Some(&(_, conn)) = self.at_gate.first().filter(|(at, _)| *at <= until) {
            self.at_gate.pop_first();
            connections.wake(conn);
        }
    }

    /// Whether subscribers get messages now. Otherwise the messages wait, since a change that is
    /// on its way may revoke the right to receive them.
    #[inline]
    pub(crate) fn may_deliver_messages(&self) -> bool {
        self.freshness != Freshness::CatchingUp
    }
}

/// Whether a command needs other nodes than the client's own.
#[cold]
pub(crate) fn needs_cluster(spec: &Spec) -> bool {
    !spec.is_of_node()
        || !matches!(spec.family, Family::Connection | Family::Server | Family::Cluster)
}

/// Whether a command only concerns its own connection or describes the node. A node that has not
/// loaded its users yet does not know who may see much.
pub(crate) fn runs_when_cut_off(spec: &Spec, is_loading: bool) -> bool {
    match spec.route {
        Route::Local(
            Local::Auth
            | Local::Hello
            | Local::Ping
            | Local::Quit
            | Local::Client(ClientVerb::SetInfo)
            | Local::Flotilla(FlotillaVerb::Status)
            // A rejected `MULTI` would let the commands behind it run one by one.
            | Local::Multi
            | Local::Discard
            | Local::Unwatch,
        ) => true,
        _ if is_loading => false,
        Route::Local(
            Local::Config(ConfigVerb::Get)
            | Local::Client(ClientVerb::List)
            | Local::Flotilla(FlotillaVerb::Top),
        )
        | Route::Unsubscribe(_) => true,
        _ => !needs_cluster(spec) && !spec.has(Flag::Admin),
    }
}
