//! Side effects of node-local commands beyond their own connection.

use flotilla_kv::ArgsBuf;
use flotilla_raft::Time;

use crate::buffer_pool::BufferPool;
use crate::clients::Clients;
use crate::clients::callers::Caller;
use crate::clients::pause::Paused;
use crate::clients::stats::activity::Activity;
use crate::clients::stats::command_counts::CommandCounts;
use crate::context::Context;
use crate::event::{ConnId, Output};
use crate::shards::Shards;
use crate::status::turn_times::TurnTimes;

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
            NodeAction::ResetSlowLog => self.timing.slow_log.reset(),
            NodeAction::ResetSpikes(events) => {
                for event in events {
                    self.timing.spikes.reset(event);
                }
            }
            NodeAction::Close(conns) => {
                for conn in conns {
                    self.on_closed(cx, shards, conn);
                    cx.outputs.push(Output::Close { conn });
                }
            }
            NodeAction::Pause { until, writes_only } => {
                self.pause.begin(until, if writes_only { Paused::Writes } else { Paused::All });
            }
            NodeAction::EndPause => self.end_pause(),
            NodeAction::PurgeMemory => {
                self.callers.visit_descending(
                    ConnId(u64::MAX),
                    usize::MAX,
                    Caller::release_buffers,
                );
                cx.pool = BufferPool::default();
            }
            NodeAction::ResetStats => {
                (self.commands, self.accepted) = (CommandCounts::default(), 0);
                (self.activity, self.turn_times) = (Activity::default(), TurnTimes::default());
                self.timing.reset_histograms();
            }
            NodeAction::Monitor(conn) => self.set_monitor(conn, true),
            NodeAction::ResetAclLog => self.access.log.clear(),
        }
    }

    /// Ends a `CLIENT PAUSE` and resumes the paused clients.
    pub(crate) fn end_pause(&mut self) {
        for conn in self.pause.end() {
            self.ready.insert(conn);
        }
    }

    /// Records the latency of a node-local command that was just answered.
    pub(crate) fn record_local_latency(&mut self, conn: ConnId) {
        if let Some(caller) = self.callers.get(conn)
            && self.timing.note(caller.client.timed_command())
        {
            self.timing.set_example(conn, ArgsBuf::from(caller.client.args()));
        }
    }
}
