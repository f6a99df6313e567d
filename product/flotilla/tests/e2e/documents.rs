//! A change of users, functions or scripts counts on every node once it is acknowledged (P19).

use std::time::{Duration, Instant};

use flotilla_resp::Value;
use rustix::process::Signal;

use crate::support::{Cluster, Wire, http, request, wait_for};

fn words(line: &str) -> Vec<&[u8]> {
    line.split(' ').map(str::as_bytes).collect()
}

fn text(reply: std::io::Result<Value>) -> String {
    match reply {
        Ok(Value::Error(text) | Value::Simple(text)) => text,
        Ok(Value::Integer(number)) => number.to_string(),
        Ok(other) => String::from_utf8_lossy(other.as_bytes().unwrap_or_default()).into_owned(),
        Err(_) => "closed".to_owned(),
    }
}

fn ask(wire: &mut Wire, line: &str) -> String {
    text(wire.ask(&words(line)))
}

fn wire(nodes: &Cluster, node: usize) -> Wire {
    wait_for("the node listens", || Wire::connect(nodes.port(node)).ok())
}

/// Makes the function `f` return this number.
fn load(wire: &mut Wire, number: usize) {
    let code =
        format!("#!lua name=l\nredis.register_function('f', function() return {number} end)");
    assert_eq!(text(wire.ask(&[b"FUNCTION", b"LOAD", b"REPLACE", code.as_bytes()])), "l");
}

#[test]
fn every_node_has_a_change_as_soon_as_it_is_acknowledged() {
    let nodes = Cluster::of_run(3).start();
    let mut wires = [1, 2, 3].map(|node| wire(&nodes, node));
    for round in 0..9 {
        let (here, there) = (round % 3, round / 3);
        load(&mut wires[here], round);
        assert_eq!(ask(&mut wires[there], "FCALL f 1 k"), round.to_string());
        let name = ask(&mut wires[here], "SCRIPT LOAD return(7)");
        assert_eq!(ask(&mut wires[there], &format!("EVALSHA {name} 1 k")), "7");
        assert_eq!(ask(&mut wires[here], "SCRIPT FLUSH"), "OK");
        assert!(ask(&mut wires[there], &format!("EVALSHA {name} 1 k")).starts_with("NOSCRIPT"));
        let mut ann = wire(&nodes, there + 1);
        assert_eq!(ask(&mut wires[here], "ACL SETUSER ann on >pw ~* +@all"), "OK");
        assert_eq!(ask(&mut ann, "AUTH ann pw"), "OK");
        assert_eq!(ask(&mut wires[here], "ACL DELUSER ann"), "1");
        assert_eq!(ask(&mut ann, "SET k 1"), "closed");
    }
}

#[test]
fn a_node_that_was_paused_serves_nobody_by_old_documents() {
    let mut nodes = Cluster::of_run(3).start();
    let [mut admin, mut caller, mut ann, mut listener] = [1, 3, 3, 3].map(|it| wire(&nodes, it));
    load(&mut admin, 1);
    assert_eq!(ask(&mut admin, "ACL SETUSER ann on >pw ~* &* +@all"), "OK");
    assert_eq!(ask(&mut caller, "FCALL f 1 k"), "1");
    assert_eq!([&mut ann, &mut listener].map(|it| ask(it, "AUTH ann pw")), ["OK"; 2]);
    ask(&mut listener, "SUBSCRIBE news");

    nodes.process(3).signal(Signal::STOP);
    load(&mut admin, 2);
    let began = Instant::now();
    for change in ["ACL SETUSER ann off", "ACL SETUSER bob on", "CONFIG SET requirepass secret"] {
        assert_eq!(ask(&mut admin, change), "OK");
    }
    assert!(began.elapsed() < Duration::from_secs(3), "only the first change waits for the node");
    ask(&mut admin, "PUBLISH news secret");
    let mut stranger = wire(&nodes, 3);
    for (wire, line) in
        [(&mut caller, "FCALL f 1 k"), (&mut ann, "SET k 1"), (&mut stranger, "GET k")]
    {
        wire.send(&request(&words(line))).expect("the kernel takes the bytes");
    }
    let http_port = nodes.port(3) + 20_000;
    nodes.process(3).signal(Signal::CONT);

    assert!(http(http_port, "/status.json").starts_with("HTTP/1.1 401"));
    let replies = [caller, ann, listener, stranger].map(|mut wire| text(wire.reply()));
    assert_eq!(replies, ["2", "closed", "closed", "NOAUTH Authentication required."]);
    assert_eq!(ask(&mut admin, "EXISTS k"), "0");
}

#[test]
fn a_node_that_was_down_lets_no_deleted_user_in() {
    let mut nodes = Cluster::of_run(3).start();
    assert_eq!(ask(&mut wire(&nodes, 3), "ACL SETUSER ann on >pw ~* +@all"), "OK");
    nodes.kill(3);
    let mut admin = wire(&nodes, 1);
    assert_eq!(ask(&mut admin, "ACL DELUSER ann"), "1");
    assert_eq!(ask(&mut admin, "CONFIG SET requirepass secret"), "OK");
    nodes.start_node(3);
    let mut early = ["AUTH ann pw", "GET k", "AUTH secret"].map(|line| {
        let mut wire = wire(&nodes, 3);
        wire.send(&request(&words(line))).expect("the node listens");
        wire
    });
    for (wire, expected) in early.iter_mut().zip(["WRONGPASS", "NOAUTH", "OK"]) {
        let reply = text(wire.reply());
        assert!(reply.starts_with(expected) || reply.starts_with("LOADING"), "{reply}");
    }
}
