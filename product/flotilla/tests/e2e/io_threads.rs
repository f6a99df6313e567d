//! IO threads serve the clients of a busy node, with and without TLS.

use flotilla_cli::client::Client;
use flotilla_cli::login::Login;
use flotilla_resp::Value;

use crate::support::{Cluster, ClusterExt as _, PATIENCE, wait_for};

const CLIENTS: usize = 48;

#[test]
fn threads_serve_many_plain_clients_and_no_single_one() {
    serve_crowd(false);
}

#[test]
fn threads_serve_many_tls_clients_and_no_single_one() {
    serve_crowd(true);
}

#[test]
fn node_serves_with_the_fewest_and_the_most_threads() {
    for flag in ["--io-threads=1", "--io-threads=256"] {
        let mut cluster = Cluster::of_one(&[flag, "--io-threads-always-active"]).start();
        let connect = |_| Login::default().connect(&cluster.address(1), PATIENCE).expect(flag);
        let mut crowd: Vec<Client> = (0..CLIENTS).map(connect).collect();
        for round in 1..=3 {
            count_together(&mut crowd, round);
        }
        cluster.stop(1);
    }
}

fn serve_crowd(has_tls: bool) {
    let mut cluster = Cluster::of_one(&["--io-threads=3"]);
    let login = if has_tls { cluster.secure() } else { Login::default() };
    let mut cluster = cluster.start();
    let connect = || {
        let mut client = login.connect(&cluster.address(1), PATIENCE).expect("the node listens");
        if has_tls {
            ask(&mut client, &format!("AUTH {}", Cluster::PASSWORD));
        }
        client
    };
    let mut single = connect();
    let setting = ask(&mut single, "CONFIG GET io-threads");
    assert!(matches!(setting, Value::Array(pair) if pair[1].as_bytes() == Some(b"3")));
    for _ in 0..50 {
        assert_eq!(threaded_io(&ask(&mut single, "INFO stats")), 0);
    }

    let mut crowd: Vec<Client> = (0..CLIENTS).map(|_| connect()).collect();
    let mut round = 0;
    wait_for("the threads have served", || {
        for _ in 0..10 {
            round += 1;
            count_together(&mut crowd, round);
        }
        (threaded_io(&ask(&mut single, "INFO stats")) > CLIENTS).then_some(())
    });

    assert_eq!(ask(&mut single, "CLIENT KILL TYPE normal"), Value::Integer(CLIENTS as i64));
    for client in &mut crowd {
        assert!(client.reply().is_err(), "the connection is closed");
    }
    cluster.stop(1);
}

/// Has all clients raise their counters at once, each by a step of its own.
fn count_together(crowd: &mut [Client], round: i64) {
    for (step, client) in (1..).zip(&mut *crowd) {
        send(client, &format!("INCRBY counter:{step} {step}"));
    }
    for (step, client) in (1..).zip(crowd) {
        assert_eq!(client.reply().expect("a reply"), Value::Integer(step * round));
    }
}

/// The lesser of the reads and the writes of the IO threads, from a reply to `INFO`.
pub(crate) fn threaded_io(info: &Value) -> usize {
    let text = String::from_utf8_lossy(info.as_bytes().expect("INFO returns text"));
    let fields = text.lines().filter_map(|line| line.strip_prefix("io_threaded_")?.split_once(':'));
    fields.map(|(_, count)| count.parse().expect("a number")).min().expect("INFO has the fields")
}

fn send(client: &mut Client, command: &str) {
    let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
    client.send(&words).expect("the connection is open");
}

fn ask(client: &mut Client, command: &str) -> Value {
    send(client, command);
    client.reply().expect("a reply")
}
