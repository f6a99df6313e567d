//! Side effects of node-local commands beyond their own connection.

use flotilla_kv::ArgsBuf;
use flotilla_raft::Time;

use crate::buffer_pool::BufferPool;
use crate::clients::Clients;
use crate::clients::connection::{Closing, Paused};
use crate::context::Context;
use crate::event::ConnId;
use crate::shards::Shards;

/// An action that a command requests from the node.
#[derive(Debug)]
pub(crate) enum NodeAction {
    /// `SLOWLOG RESET`.
    ResetSlowLog,
    /// `LATENCY RESET`, of these events.
    ResetSpikes(Vec<&'static str>),
    /// `CLIENT KILL` of these connections.
    Close(Vec<ConnId>),
    /// `CLIENT PAUSE`.
    Pause {
        /// The end of the pause.
        until: Time,
        /// Whether only writes wait.
        writes_only: bool,
    },
    /// `CLIENT UNPAUSE`.
    EndPause,
    /// `MEMORY PURGE`.
    PurgeMemory,
    /// `CONFIG RESETSTAT`.
    ResetStats,
    /// `MONITOR`, for this client.
    Monitor(ConnId),
    /// `ACL LOG RESET`.
    ResetAclLog,
}

impl Clients {
    /// Performs an action.
    pub(crate) fn run_action(&mut self, cx: &mut Context, shards: &mut Shards, action: NodeAction) {
        match action {
            NodeAction::ResetSlowLog => self.stats.timing.slow_log.reset(),
            NodeAction::ResetSpikes(events) => {
                for event in events {
                    self.stats.timing.spikes.reset(event);
                }
            }
            NodeAction::Close(conns) => self.close_all(cx, shards, conns, Closing::Orderly),
            NodeAction::Pause { until, writes_only } => {
                self.connections
                    .begin_pause(until, if writes_only { Paused::Writes } else { Paused::All });
            }
            NodeAction::EndPause => self.connections.end_pause(),
            NodeAction::PurgeMemory => {
                self.connections.release_all_buffers();
                cx.pool = BufferPool::default();
            }
            NodeAction::ResetStats => self.stats.reset(),
            NodeAction::Monitor(conn) => self.connections.set_monitor(conn, true),
            NodeAction::ResetAclLog => self.acl.reset_log(),
        }
    }

    /// Records the latency of a node-local command that was just answered.
    pub(crate) fn record_local_latency(&mut self, conn: ConnId) {
        if let Some(caller) = self.connections.get(conn)
            && self.stats.timing.note(caller.client.timed_command())
        {
            self.stats.timing.set_example(conn, ArgsBuf::from(caller.client.args()));
        }
    }
}
