//! From the data directory of the last node to a working cluster (P26).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use flotilla_cli::client::Client;
use flotilla_cli::login::Login;
use flotilla_resp::Value;

use super::{failed, restore, succeeded, temporary};
use crate::support::{Cluster, ClusterExt as _, PATIENCE, Wire, flotilla, wait_for};

const ACCOUNTS: u64 = 12;
const LATER_PASSWORD: &str = "the-later-password";
const LIBRARY: &str = "#!lua name=bank\nredis.register_function('move', function(keys) \
    redis.call('DECRBY', keys[1], 7) redis.call('INCRBY', keys[2], 7) \
    return redis.call('INCR', keys[3]) end)";
const ANN: &str = "ACL SETUSER ann on >hers ~account:* +get (+set ~note:*)";

#[test]
#[ignore = "slow"]
fn one_directory_of_three_gives_a_working_cluster_with_one_shard() {
    lose_the_majority("--shards=1");
}

#[test]
#[ignore = "slow"]
fn one_directory_of_three_gives_a_working_cluster_with_several_shards() {
    lose_the_majority("--shards=3");
}

fn lose_the_majority(shards: &'static str) {
    let (mut old, tls) = secured(3, shards);
    let mut admin = connect(&old, &tls, 1, Cluster::PASSWORD);
    admin.command(&[b"FUNCTION", b"LOAD", LIBRARY.as_bytes()]).expect("it serves");
    ask(&mut admin, ANN).expect("it serves");
    assert_eq!(old.run(&["set", "replace-after", "7m"]).0, Some(0));
    ask(&mut admin, &format!("CONFIG SET requirepass {LATER_PASSWORD}")).expect("it serves");
    let users = ask(&mut admin, "ACL LIST");
    let [one, two, unused] = ["one", "two", "unused"].map(|name| old.file(name));
    assert!(failed(from_data(&[old.data(1)], &unused)).contains("a running node uses"));

    let acknowledged = Arc::new(AtomicU64::new(0));
    // No scope, which after a failure would wait for clients whose nodes still run.
    let clients = [0, 1, 2, 3, 4, 5].map(|seed| {
        let client = connect(&old, &tls, 1 + seed as usize % 3, LATER_PASSWORD);
        let acknowledged = Arc::clone(&acknowledged);
        thread::spawn(move || transfer(client, seed, &acknowledged))
    });
    wait_for("transfers", || (acknowledged.load(Ordering::Relaxed) > 100).then_some(()));
    for place in [2, 3, 1] {
        old.kill(place);
    }
    for client in clients {
        client.join().expect("the transfers succeed");
    }

    let before = files(&old.data(1));
    let said = succeeded(from_data(&[old.data(1)], &one));
    assert!(said.contains("1 of 3 voters found: writes after 2"), "{said}");
    assert!(before == files(&old.data(1)), "the directory is unchanged");
    let said = succeeded(from_data(&[old.data(1), old.data(2)], &two));
    assert!(!said.contains("may be missing") && !said.contains("left out"), "{said}");

    for (backup, least) in [(one, 1), (two, acknowledged.load(Ordering::Relaxed))] {
        let (mut new, tls) = secured(1, "--shards=2");
        let (code, said) = new.run(&["restore", "--from", backup.to_str().expect("a plain path")]);
        assert!(code == Some(0) && said.contains("the setting replace-after: 420"), "{said}");
        let mut admin = connect(&new, &tls, 1, LATER_PASSWORD);
        assert_eq!(ask(&mut admin, "ACL LIST"), users);
        let balances =
            (0..ACCOUNTS).map(|it| number(&mut admin, &format!("INCRBY account:{it} 0")));
        assert_eq!(balances.sum::<i64>(), 0, "{said}");
        let transfers = number(&mut admin, "FCALL move 3 account:0 account:1 transfers") - 1;
        assert!(transfers >= least as i64, "{transfers} of {least} transfers: {said}");

        new.kill(1);
        let error = failed(from_data(&[old.data(1), new.data(1)], &unused));
        assert!(error.contains("name the directories of one cluster"), "{error}");
    }
}

/// The fixture has the keys `a` and `b`, the library and the user of this file, and a setting.
#[test]
fn a_backup_of_format_2_is_restored_and_taken_again() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/backup-format-2");
    let (first, second, directory) =
        (Cluster::of_run(1).start(), Cluster::of_run(1).start(), temporary());
    succeeded(restore(first.port(1), &fixture, &[]));
    succeeded(super::backup(first.port(1), directory.path(), &[]));
    let mut wire = Wire::connect(second.port(1)).expect("it listens");
    let mut ask = |line: &str| {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        wire.ask(&words).expect("it serves")
    };
    ask("ACL SETUSER bob on nopass ~* +@all -acl");
    let error = failed(restore(second.port(1), directory.path(), &["--user", "bob"]));
    assert!(error.contains("--without-users") && ask("DBSIZE") == Value::Integer(0), "{error}");
    succeeded(restore(second.port(1), directory.path(), &["--user", "bob", "--without-users"]));
    assert_eq!(ask("ACL GETUSER ann"), Value::Null);
    ask("FLUSHALL");
    succeeded(restore(second.port(1), directory.path(), &[]));
    assert_eq!(ask("FCALL move 3 a b c"), Value::Integer(1));
    assert_eq!(ask("GET b"), Value::Bulk(b"9".to_vec()));
    assert_eq!(ask("AUTH ann hers"), Value::Simple("OK".to_owned()));
    let status = crate::support::status(second.port(1)).expect("it answers");
    assert_eq!((status.settings.replace_after_ms, status.settings.moves), (420_000, false));
}

/// Moves money by `MULTI` and by a function, and counts the transfers, until the node is gone.
fn transfer(mut client: Client, seed: u64, acknowledged: &AtomicU64) -> Option<()> {
    let mut random = flotilla_sim::Random::new(seed);
    loop {
        let [from, to] = [(); 2].map(|()| format!("account:{}", random.below(ACCOUNTS)));
        let lines = if random.chance(50) {
            format!("FCALL move 3 {from} {to} transfers")
        } else {
            format!("MULTI\nDECRBY {from} 5\nINCRBY {to} 5\nINCR transfers\nEXEC")
        };
        let replies: Vec<_> =
            lines.lines().map(|it| ask(&mut client, it)).collect::<Option<_>>()?;
        let is_done = matches!(replies.last(), Some(Value::Integer(_) | Value::Array(_)));
        acknowledged.fetch_add(is_done.into(), Ordering::Relaxed);
    }
}

/// A cluster of `serve` with a secret, a password and TLS.
fn secured(nodes: usize, shards: &'static str) -> (Cluster, Login) {
    let mut cluster = Cluster::of_serve();
    cluster.seeds.truncate(nodes);
    cluster.flags[0] = shards;
    let tls = cluster.secure();
    (1..=nodes).for_each(|place| cluster.start_node(place));
    cluster.wait_until_well();
    (cluster, tls)
}

fn connect(cluster: &Cluster, tls: &Login, place: usize, password: &str) -> Client {
    let mut client = tls.connect(&cluster.address(place), PATIENCE).expect("it listens");
    assert_eq!(ask(&mut client, &format!("AUTH {password}")), Some(Value::Simple("OK".into())));
    client
}

fn ask(client: &mut Client, line: &str) -> Option<Value> {
    client.command(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()).ok()
}

fn number(client: &mut Client, line: &str) -> i64 {
    match ask(client, line) {
        Some(Value::Integer(number)) => number,
        other => panic!("{line}: {other:?}"),
    }
}

pub(crate) fn from_data(directories: &[PathBuf], to: &Path) -> Output {
    let mut command = flotilla();
    command.args(["backup", "--from-data"]).args(directories).arg("--to").arg(to);
    command.output().expect("it starts")
}

fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = std::fs::read_dir(directory).expect("it is there").flatten().map(|it| it.path());
    paths.map(|path| (path.clone(), std::fs::read(path).expect("it is a file"))).collect()
}
