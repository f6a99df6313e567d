//! Handles clients that read too slowly, stop sending or are idle (P15).

use flotilla_raft::Time;

use crate::clients::Clients;
use crate::context::Context;
use crate::event::{ConnId, Now, Output};
use crate::shards::Shards;

/// A client's buffers are freed after this long without input, microseconds.
const IDLE_MICROS: u64 = 1_000_000;
/// The least interval between sweeps for idle clients, microseconds.
const SWEEP_INTERVAL_MICROS: u64 = 50_000;
/// The number of connections per sweep.
const SWEEP_CONNECTIONS: usize = 256;

/// The error for a client that is closed for too many unread replies.
const OVERRUN: &str = "ERR this connection is closed, and later commands were not executed: too \
     many replies are unread; read replies while you send, or send fewer commands at once";

impl Clients {
    /// Handles the end of a client's input: drops a partial request and answers the complete ones.
    pub(crate) fn on_ended(&mut self, cx: &mut Context, shards: &mut Shards, conn: ConnId) {
        if self.close_if_blocked(cx, shards, conn) {
            return;
        }
        if let Some(caller) = self.callers.get_mut(conn) {
            caller.ended = true;
            self.ready.insert(conn);
        } else if cx.links.forget(conn) {
            cx.outputs.push(Output::Close { conn });
        }
    }

    /// Handles a broken connection whose client has sent commands that have not started. As in
    /// Redis, those commands still run. Returns false if the client can be dropped at once.
    pub(crate) fn outlives_connection(&mut self, conn: ConnId, now: Time) -> bool {
        let Some(caller) = self.callers.get_mut(conn) else { return false };
        let has_commands = caller.parked.is_some() || caller.client.unread() > 0;
        if !has_commands || caller.congested || caller.blocked_id.is_some() {
            return false;
        }
        caller.ended = true;
        caller.client.set_unsent(0);
        self.output_buffers.remove(conn);
        self.gone.insert(conn, now);
        self.ready.insert(conn);
        true
    }

    /// Drops the outputs for clients whose connections have broken, and those clients themselves
    /// after the request timeout: a command must not start long after its client has given up.
    #[cold]
    pub(crate) fn drop_output_of_gone(&mut self, cx: &mut Context, shards: &mut Shards) {
        cx.outputs.retain(|output| match output {
            Output::Send { conn, .. }
            | Output::Close { conn }
            | Output::Abort { conn }
            | Output::Pause { conn }
            | Output::Resume { conn } => !self.gone.contains_key(conn),
            _ => true,
        });
        let (now, timeout) = (cx.last_now.time, cx.options.request_timeout_ms * 1_000);
        let is_over = |conn: &ConnId, since: &mut Time| {
            now.since(*since) >= timeout || self.callers.get(*conn).is_none()
        };
        for (conn, _) in self.gone.extract_if(.., is_over).collect::<Vec<_>>() {
            self.on_closed(cx, shards, conn);
        }
    }

    /// Records that the driver's send buffer for a client has become congested, or has drained.
    pub(crate) fn on_congested(&mut self, conn: ConnId, congested: bool) {
        let Some(caller) = self.callers.get_mut(conn) else { return };
        caller.congested = congested;
        if !congested {
            self.ready.insert(conn);
        }
    }

    /// Closes a client that keeps sending requests without reading the replies.
    pub(crate) fn on_overrun(&mut self, conn: ConnId) {
        let Some(caller) = self.callers.get_mut(conn) else { return };
        caller.parked = None;
        caller.stalled = false;
        caller.client.close_with_error(OVERRUN);
        self.answered.insert(conn);
    }

    /// Frees the buffers of idle clients, a few connections at a time. Otherwise one burst would
    /// hold memory for the life of the connection.
    pub(crate) fn release_idle_buffers(&mut self, now: Now) {
        if now.time.since(self.trimmed_at) < SWEEP_INTERVAL_MICROS {
            return;
        }
        self.trimmed_at = now.time;
        let reached =
            self.callers.visit_descending(self.last_trimmed, SWEEP_CONNECTIONS, |caller| {
                if now.time.since(caller.client.last_input_at()) >= IDLE_MICROS {
                    caller.release_buffers();
                }
            });
        self.last_trimmed = reached.unwrap_or(ConnId(u64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use crate::event::Event;
    use crate::options::Options;
    use crate::single_node::{CLIENT, Host};

    /// Client libraries send a whole pipeline before they read its first reply.
    #[test]
    fn a_pipeline_is_served_although_nobody_reads_yet() {
        let mut host = Host::start(None, BTreeMap::new());
        let most = Options::default().max_unread_bytes;
        let command = format!("SET k {}\r\n", "x".repeat(50_000));
        let count = 2 * most / command.len();
        host.ask("PING");
        host.take_answer();
        host.tell(Event::Congested { conn: CLIENT, congested: true });
        for _ in 0..count {
            host.tell(Event::Received { conn: CLIENT, bytes: command.as_bytes() });
        }
        let answered = host.take_answer().matches("OK").count();
        assert!(answered >= count / 2 - 1, "{answered} of {count}");
        assert!(answered < count, "the rest waits until the client reads");
        host.tell(Event::Congested { conn: CLIENT, congested: false });
        assert_eq!(answered + host.take_answer().matches("OK").count(), count);
    }

    #[test]
    fn a_client_that_never_reads_is_closed_with_an_error() {
        let mut host = Host::start(None, BTreeMap::new());
        host.ask("PING");
        host.take_answer();
        host.tell(Event::Congested { conn: CLIENT, congested: true });
        host.tell(Event::Received { conn: CLIENT, bytes: b"SET k v\r\nGET k\r\n" });
        host.tell(Event::Overrun { conn: CLIENT });
        let answer = host.take_answer();
        assert!(answer.starts_with("-ERR this connection is closed"), "{answer}");
        assert_eq!(host.closed, [CLIENT]);
    }

    #[test]
    fn half_a_request_goes_with_its_client_at_once() {
        let mut host = Host::start(None, BTreeMap::new());
        host.tell(Event::Received { conn: CLIENT, bytes: b"*2\r\n$3\r\nGET\r\n$3\r\nke" });
        host.tell(Event::Ended { conn: CLIENT });
        assert_eq!(host.closed, [CLIENT]);
    }
}
