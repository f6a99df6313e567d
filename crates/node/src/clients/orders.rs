//! Side effects of node-local commands beyond their own connection.

use flotilla_kv::ArgsBuf;
use flotilla_raft::Time;

use crate::buffer_pool::BufferPool;
use crate::clients::Clients;
use crate::clients::activity::Activity;
use crate::clients::callers::Caller;
use crate::clients::command_counts::CommandCounts;
use crate::clients::pause::Paused;
use crate::context::Context;
use crate::event::{ConnId, Output};
use crate::shards::Shards;
use crate::status::turn_times::TurnTimes;

/// An action that a command requests from the node.
#[derive(Debug)]
pub(crate) enum Order {
    /// `SLOWLOG RESET`.
    ForgetSlowLog,
    /// `LATENCY RESET`, of these events.
    ForgetSpikes(Vec<&'static str>),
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
    GiveMemoryBack,
    /// `CONFIG RESETSTAT`.
    ForgetCounts,
    /// `MONITOR`, for this client.
    Monitor(ConnId),
    /// `ACL LOG RESET`.
    ForgetDenials,
}

impl Clients {
    /// Performs an action.
    pub(crate) fn carry_out(&mut self, cx: &mut Context, shards: &mut Shards, order: Order) {
        match order {
            Order::ForgetSlowLog => self.timing.slow_log.reset(),
            Order::ForgetSpikes(events) => {
                for event in events {
                    self.timing.spikes.reset(event);
                }
            }
            Order::Close(conns) => {
                for conn in conns {
                    self.on_closed(cx, shards, conn);
                    cx.outputs.push(Output::Close { conn });
                }
            }
            Order::Pause { until, writes_only } => {
                self.pause.begin(until, if writes_only { Paused::Writes } else { Paused::All });
            }
            Order::EndPause => self.end_pause(),
            Order::GiveMemoryBack => {
                self.callers.visit_earlier(ConnId(u64::MAX), usize::MAX, Caller::rest);
                cx.pool = BufferPool::default();
            }
            Order::ForgetCounts => {
                (self.commands, self.accepted) = (CommandCounts::default(), 0);
                (self.activity, self.turn_times) = (Activity::default(), TurnTimes::default());
                self.timing.forget_times();
            }
            Order::Monitor(conn) => self.set_monitor(conn, true),
            Order::ForgetDenials => self.access.log.clear(),
        }
    }

    /// Ends a `CLIENT PAUSE` and resumes the paused clients.
    pub(crate) fn end_pause(&mut self) {
        for conn in self.pause.end() {
            self.ready.insert(conn);
        }
    }

    /// Records the latency of a node-local command that was just answered.
    pub(crate) fn note_local(&mut self, conn: ConnId) {
        if let Some(caller) = self.callers.get(conn)
            && self.timing.note(caller.client.asked())
        {
            self.timing.keep(conn, ArgsBuf::from(caller.client.args()));
        }
    }
}
