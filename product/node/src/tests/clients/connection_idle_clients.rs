//! Tests of `clients::connection::idle_clients` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event, PortKind};

use crate::testing::{CLIENT, Host};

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
    // The timeout of 2 s has passed after the third wait. `CLIENT` keeps sending.
    for closed in [&[][..], &[], &[idle, silent], &[idle, silent]] {
        host.wait(900_000);
        host.ask("PING");
        assert_eq!(host.closed, closed);
    }
    // `BLPOP` has ended after 3 s, and its client has been idle since. `CLIENT` falls silent.
    host.wait(2_600_000);
    assert_eq!(host.closed, [idle, silent, CLIENT, blocked]);
}
