//! Every node-local command has exactly one reply.

use flotilla_kv::command::all;
use flotilla_node_base::event::PortKind;
use flotilla_node_base::event::{ConnId, Event};
use flotilla_resp::parse_value;
use std::collections::BTreeMap;

use crate::testing::Host;

#[test]
fn every_command_of_the_node_is_answered_once() {
    let specs = all().flat_map(|spec| {
        let own = spec.subcommands.is_empty() || spec.arity == -1;
        own.then_some(spec).into_iter().chain(spec.subcommands)
    });
    let mut host = Host::start(None, BTreeMap::new());
    let mut conns = (10..).map(ConnId);
    for spec in specs.filter(|spec| spec.is_of_node()) {
        for (port_kind, protocol) in
            [PortKind::Plain, PortKind::Cluster].into_iter().flat_map(|it| [(it, 2), (it, 3)])
        {
            let conn = conns.next().expect("the ids do not end");
            let (remote, local) = ("127.0.0.1:40000".to_owned(), "127.0.0.1:7001".to_owned());
            host.tell(Event::Accepted { conn, port_kind, remote, local });
            let name = spec.name.replace('|', " ");
            let given = name.split(' ').count();
            let more = (spec.arity.unsigned_abs() as usize).saturating_sub(given);
            // A `SHUTDOWN` that succeeds has no reply.
            let option = if spec.name == "shutdown" { " ABORT" } else { "" };
            let request = format!("{name}{}{option}", " 1".repeat(more));
            let [_, reply] = [&format!("HELLO {protocol}"), &request].map(|line| {
                host.tell(Event::Received { conn, bytes: format!("{line}\r\n").as_bytes() });
                host.wait(2_000);
                host.take_answer_of(conn)
            });
            host.tell(Event::Closed { conn });
            if ["sync", "psync"].contains(&spec.name) {
                assert_is_copy(&reply, spec.name == "psync");
                continue;
            }
            let (_, consumed) = parse_value(reply.as_bytes())
                .unwrap_or_else(|error| panic!("{request}: {error}: {reply}"))
                .unwrap_or_else(|| panic!("{request} has no reply: {reply}"));
            assert_eq!(consumed, reply.len(), "{request} has one reply: {reply}");
            assert!(!reply.starts_with("-ERR unknown"), "{request}: {reply}");
        }
    }
}

/// Checks that a replica has got one file and nothing else.
fn assert_is_copy(reply: &str, is_announced: bool) {
    let mut lines = reply.splitn(2 + usize::from(is_announced), "\r\n").map(str::trim_start);
    let mut next = || lines.next().unwrap_or_else(|| panic!("the copy is cut off: {reply:?}"));
    assert!(!is_announced || next().starts_with("+FULLRESYNC "), "{reply:?}");
    assert!(next().starts_with('$') && next().starts_with("REDIS"), "{reply:?}");
    assert_eq!(reply.matches("REDIS").count(), 1, "{reply:?}");
}
