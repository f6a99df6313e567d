//! Backups of clusters whose keys move.

use std::path::Path;

use flotilla_sim::Random;
use rustix::process::Signal;
use serde_json::json;

use super::{KEYS, contents, during, fill, json, verb, wire};
use crate::backup::{backup, from_data, manifest, manifest_keys, restore, succeeded};
use crate::support::{Cluster, Process, flotilla, wait_for};

fn restored(backup: &Path, shards: usize) -> Cluster {
    let target = Cluster::of_shards(1, shards).start();
    succeeded(restore(target.port(1), backup, &[]));
    target
}

#[test]
#[ignore = "slow"]
fn backups_during_moves_have_each_key_once_and_restore_their_groups() {
    let (mut nodes, directory) =
        (Cluster::of_run(3).start(), tempfile::tempdir().expect("a directory"));
    let (port, to) = (nodes.port(1), directory.path().join("backup"));
    let written = fill(port);
    verb(port, "groups add ones --prefix data:1 --key data:2");
    verb(port, "groups forbid cache:");
    for line in ["set shards 4", "groups move ones 4", "set shards 3"] {
        during(port, line, || {
            let _ = std::fs::remove_dir_all(&to);
            succeeded(backup(port, &to, &[]));
            assert_eq!(manifest_keys(&manifest(&to)), KEYS);
        });
    }
    verb(port, "status --wait");
    (1..=3).for_each(|node| nodes.kill(node));
    let [of_one, of_two] = ["one", "two"].map(|name| directory.path().join(name));
    let said = succeeded(from_data(&[nodes.data(1)], &of_one));
    assert_eq!(said.matches("1 of 3 voters found: writes after").count(), 5, "{said}");
    let said = succeeded(from_data(&[nodes.data(2), nodes.data(3)], &of_two));
    assert_eq!(said.matches("2 of 3 voters found: the log has every").count(), 5, "{said}");
    for (backup, shards) in [(to, 2), (of_one, 1), (of_two, 3)] {
        let target = restored(&backup, shards);
        let listing = json(target.port(1), "groups");
        let group = &listing["groups"][0];
        let found = json!([group["name"], group["pins"], group["keys"], listing["forbidden"]]);
        assert_eq!(found, json!(["ones", ["data:1"], ["data:2"], ["cache:"]]));
        assert_eq!(listing["sharding"]["settled"], true);
        assert_eq!(contents(target.port(1)), written);
    }
}

#[test]
#[ignore = "slow"]
fn a_backup_includes_a_shard_that_is_added_after_the_listing() {
    let (nodes, directory) =
        (Cluster::of_run(1).start(), tempfile::tempdir().expect("a directory"));
    let (port, to) = (nodes.port(1), directory.path().join("backup"));
    fill(port);
    // This value does not compress, so its copy takes a second or more.
    let mut random = Random::new(1);
    let ballast: Vec<u8> = (0..3 << 17).flat_map(|_| random.word().to_le_bytes()).collect();
    wire(port).ask(&[b"SET", b"ballast", &ballast]).expect("the node answers");
    let mut command = flotilla();
    command.args(["backup", "--mib-per-second=1", "-p", &port.to_string(), "--to"]).arg(&to);
    let mut backup = Process::start(command, &directory.path().join("log"));
    wait_for("the listing", || to.exists().then_some(()));
    backup.signal(Signal::STOP);
    verb(port, "set shards 2");
    backup.signal(Signal::CONT);
    assert!(backup.wait().success(), "{}", backup.printed());
    let manifest = manifest(&to);
    assert_eq!(manifest["shards"].as_array().map(Vec::len), Some(2));
    assert_eq!(manifest_keys(&manifest), KEYS + 1);
}

#[test]
#[ignore = "slow"]
fn directories_from_both_sides_of_a_move_give_the_keys_of_the_later_owner() {
    let (mut nodes, directory) =
        (Cluster::of_partitions(2).start(), tempfile::tempdir().expect("a directory"));
    let (port, path) = (nodes.port(2), |name| directory.path().join(name));
    verb(port, "groups add all 1 --prefix data:");
    fill(port);
    nodes.kill(1);
    std::fs::create_dir(path("stale")).expect("there is room");
    for file in std::fs::read_dir(nodes.data(1)).expect("the node has data").flatten() {
        std::fs::copy(file.path(), path("stale").join(file.file_name())).expect("there is room");
    }
    nodes.start_node(1);
    verb(port, "groups move all 2");
    assert_eq!(wire(port).say("SET data:0 later"), "OK");
    assert_eq!(wire(port).say("DEL data:6"), "1");
    (1..=2).for_each(|node| nodes.kill(node));
    for (name, disks) in
        [("both", vec![path("stale"), nodes.data(2)]), ("one", vec![nodes.data(2)])]
    {
        let said = succeeded(from_data(&disks, &path(name)));
        assert!(said.contains("shard 1: a move of keys may be PARTIAL"), "{said}");
        let target = restored(&path(name), 1);
        let found = ["GET data:0", "DBSIZE"].map(|line| wire(target.port(1)).say(line));
        assert_eq!(found, ["later".to_owned(), (KEYS - 1).to_string()]);
    }
}
