//! The setting `timeout`: closes the clients that have been idle for that many seconds.
//!
//! As in Redis, subscribers, monitors and clients that wait for a reply are never idle.

use std::collections::BTreeMap;

use flotilla_raft::Time;

use crate::clients::Clients;
use crate::clients::node_actions::NodeAction;
use crate::context::Context;
use crate::event::ConnId;
use crate::shards::Shards;

/// The interval between sweeps over all clients, microseconds.
const SWEEP_MICROS: u64 = 500_000;

/// The state of the sweeps.
#[derive(Debug, Default)]
pub(crate) struct IdleClients {
    /// The time of the next sweep; `None` without a timeout.
    sweep_at: Option<Time>,
    /// The first sweep that found each connection idle.
    idle_since: BTreeMap<ConnId, Time>,
}

impl IdleClients {
    /// Starts the sweeps after a change of the settings.
    pub(crate) fn start(&mut self, now: Time) {
        self.sweep_at.get_or_insert(now);
    }

    /// The time of the next sweep.
    pub(crate) fn deadline(&self) -> Time {
        self.sweep_at.unwrap_or(Time::NEVER)
    }
}

impl Clients {
    /// Closes the idle clients, if a sweep is due.
    pub(crate) fn close_timed_out(&mut self, cx: &mut Context, shards: &mut Shards, now: Time) {
        if self.idle.deadline() > now {
            return;
        }
        let timeout_micros = self.settings.number("timeout").unsigned_abs() * 1_000_000;
        let before = std::mem::take(&mut self.idle).idle_since;
        if timeout_micros == 0 {
            return;
        }
        let clients = self.callers.iter_with_ids().filter(|(_, caller)| {
            let client = &caller.client;
            client.pending() == 0 && !caller.stalled && !client.is_listening()
        });
        let clients = clients.map(|(conn, caller)| (conn, caller.client.last_input_at()));
        // A connection to the plain port becomes a client with its first bytes.
        let silent = cx.links.new_connections.keys().map(|conn| (*conn, Time(0)));
        let since = |conn, input_at: Time| input_at.max(*before.get(&conn).unwrap_or(&now));
        let (timed_out, idle_since): (BTreeMap<_, _>, _) = clients
            .chain(silent)
            .map(|(conn, input_at)| (conn, since(conn, input_at)))
            .partition(|(_, since)| now.since(*since) > timeout_micros);
        self.idle = IdleClients { sweep_at: Some(now + SWEEP_MICROS), idle_since };
        for conn in timed_out.keys() {
            cx.links.new_connections.remove(conn);
        }
        self.run_action(cx, shards, NodeAction::Close(timed_out.into_keys().collect()));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::event::{ConnId, Event, PortKind};
    use crate::single_node::{CLIENT, Host};

    #[test]
    fn only_idle_clients_time_out() {
        let mut host = Host::start(None, BTreeMap::new());
        let [idle, silent, subscriber, monitor, blocked] = [2, 3, 4, 5, 6].map(ConnId);
        host.ask_as(idle, "PING");
        let (conn, remote, local) = (silent, String::new(), String::new());
        host.tell(Event::Accepted { conn, port_kind: PortKind::Plain, remote, local });
        host.ask_as(subscriber, "SUBSCRIBE news");
        host.ask_as(monitor, "MONITOR");
        host.ask_as(blocked, "BLPOP queue 3");
        host.ask("CONFIG SET timeout 2");
        for closed in [&[][..], &[], &[idle, silent], &[idle, silent]] {
            host.wait(900_000);
            host.ask("PING");
            assert_eq!(host.closed, closed);
        }
        host.wait(2_600_000);
        assert_eq!(host.closed, [idle, silent, CLIENT, blocked]);
    }
}
