//! The commands of a node that may lack a change of the documents.
//!
//! While the node catches up, it decodes no command, so that the current users decide on each. A
//! node that is cut off runs the commands with which an operator finds out why, by the users that
//! it knows. Other commands wait for the request timeout, and are then rejected.

use flotilla_kv::command::Spec;
use flotilla_raft::Time;

use super::{DocumentState, Freshness};
use crate::clients::Clients;
use crate::clients::connection::Caller;
use crate::clients::dispatch::needs_cluster;
use crate::clients::requests::errors::NOT_FOUNDED;
use crate::context::Context;
use crate::event::ConnId;

const LOADING: &[u8] = b"-LOADING this node has not loaded the cluster's users yet: shard 0 is \
    unreachable, or this node has not received its state\r\n";

/// The wait of one client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    until: Time,
    /// The commands within this many bytes of the client's input are rejected at `until`.
    received_bytes: u64,
}

/// The decision on a command of a node that is cut off.
#[derive(Debug)]
pub(crate) enum Decision {
    Run,
    Wait,
    /// The command gets this error.
    Reject(Vec<u8>),
}

impl DocumentState {
    /// Makes a client wait with its input, if the node is catching up. Returns whether it waits.
    #[cold]
    pub(crate) fn holds_input(&mut self, cx: &Context, conn: ConnId, caller: &mut Caller) -> bool {
        caller.has_input() && self.freshness == Freshness::CatchingUp && self.hold(cx, conn, caller)
    }

    /// Decides on a client's decoded command.
    #[cold]
    pub(crate) fn decide(
        &mut self,
        cx: &Context,
        conn: ConnId,
        caller: &mut Caller,
        spec: &Spec,
    ) -> Decision {
        let is_loading = cx.map.is_some() && !self.lease.is_loaded();
        // The password that the node was started with may have been replaced since.
        let is_login =
            spec.name == "auth" || (spec.name == "hello" && caller.client.args().len() > 2);
        if is_login && !self.lease.is_loaded() && self.hold(cx, conn, caller) {
            return Decision::Wait;
        }
        if caller.client.has_started(spec) || runs_when_cut_off(spec, is_loading) {
            return Decision::Run;
        }
        if cx.map.is_none() {
            return Decision::Reject(NOT_FOUNDED.to_vec());
        }
        if self.hold(cx, conn, caller) {
            return Decision::Wait;
        }
        if is_loading {
            return Decision::Reject(LOADING.to_vec());
        }
        // A client resends its whole pipeline after `CLUSTERDOWN` (P7).
        let is_all_rejected = caller.hold.is_some_and(|hold| {
            hold.received_bytes == caller.client.received_bytes() && caller.has_changed_nothing()
        });
        let code = if is_all_rejected { "CLUSTERDOWN" } else { "UNAVAILABLE" };
        let seconds = cx.options.request_timeout_ms as f64 / 1_000.0;
        let text = format!(
            "-{code} shard 0 has had no majority within reach for {seconds} s, or this node lacks \
             its newest users and functions; the command was not applied\r\n"
        );
        Decision::Reject(text.into_bytes())
    }

    /// Makes a client wait until the deadline of its next command. Returns false if that deadline
    /// has passed. The clients of a starting node share one deadline.
    fn hold(&mut self, cx: &Context, conn: ConnId, caller: &mut Caller) -> bool {
        let client = &caller.client;
        let decoded_bytes = client.received_bytes() - client.unread() as u64;
        let since = if self.lease.is_loaded() { client.last_input_at() } else { cx.started.time };
        let until = since + cx.options.request_timeout_ms * 1_000;
        let new = Hold { until, received_bytes: client.received_bytes() };
        let next_byte = decoded_bytes + u64::from(self.freshness == Freshness::CatchingUp);
        let hold = caller.hold.filter(|hold| next_byte <= hold.received_bytes).unwrap_or(new);
        caller.hold = Some(hold);
        let waits = cx.last_now.time < hold.until;
        self.held.extend(waits.then_some((hold.until, conn)));
        waits
    }
}

impl Clients {
    /// Whether subscribers get messages now. Otherwise the messages wait, since a change that is
    /// on its way may take the right to receive them.
    #[inline]
    pub(crate) fn may_deliver_messages(&self) -> bool {
        self.documents.freshness != Freshness::CatchingUp
    }

    /// Resumes the clients at the gate whose deadlines are at or before `until`.
    pub(super) fn release_held(&mut self, until: Time) {
        while let Some(&(_, conn)) = self.documents.held.first().filter(|(at, _)| *at <= until) {
            self.documents.held.pop_first();
            self.connections.wake(conn);
        }
    }
}

/// Whether a command only concerns its own connection or describes the node. A node that has not
/// loaded its users yet does not know who may see much.
fn runs_when_cut_off(spec: &Spec, is_loading: bool) -> bool {
    match spec.name {
        // A rejected `MULTI` would let the commands behind it run one by one.
        "auth" | "hello" | "ping" | "quit" | "client|setinfo" | "flotilla|status" | "multi"
        | "discard" | "unwatch" => true,
        _ if is_loading => false,
        "config|get" | "client|list" | "unsubscribe" | "punsubscribe" | "sunsubscribe" => true,
        _ => !needs_cluster(spec) && !spec.has_flag("admin"),
    }
}
