//! One slip of an operator does no lasting harm.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use crate::support::{Cluster, ClusterExt as _, program, wait_for};

fn password_flag(cluster: &Cluster, password: &str) -> &'static str {
    std::fs::write(cluster.file(password), password).expect("there is room");
    format!("--password-file={}", cluster.file(password).display()).leak()
}

#[test]
fn restart_of_one_node_lets_a_locked_out_owner_back_in() {
    let mut cluster = Cluster::of_serve().start();
    let mut wire = cluster.wire(1);
    for command in ["SET kept 1", "ACL SETUSER ann on >hers", "ACL SETUSER default reset"] {
        assert_eq!(wire.say(command), "OK");
    }
    let password = password_flag(&cluster, "new");
    cluster.stop(3);
    cluster.start_node_with(3, &[password]);
    cluster.wait_until_it_says(3, "--reset-default-user puts that password in force");
    cluster.wait_until_it_says(1, "another node was started with a different password");
    assert!(cluster.wire(3).say("AUTH new").contains("WRONGPASS"));

    cluster.stop(3);
    cluster.start_node_with(3, &["--reset-default-user"]);
    cluster.wait_until_it_says(3, "--reset-default-user needs the new password");
    cluster.start_node_with(3, &[password, "--reset-default-user"]);
    let mut wire = cluster.wire(1);
    wait_for("the password works", || (wire.say("AUTH new") == "OK").then_some(()));
    assert_eq!([wire.say("GET kept"), wire.say("ACL USERS")], ["1", "ann default"]);
}

#[test]
fn forgotten_units_evict_nothing() {
    let cluster = Cluster::of_one(&[]).start();
    let mut wire = cluster.wire(1);
    assert_eq!(wire.say(&format!("SET kept {}", "v".repeat(20_000))), "OK");
    for size in ["200", "16384", "0.5", "200b", "1kb"] {
        let (code, said) = cluster.run(&["set", "cache", "0", size]);
        assert!(code == Some(1) && said.contains("would evict"), "{said}");
    }
    for (command, reply) in [
        ("FLOTILLA CACHE DATABASE 0 200", "would evict"),
        ("CONFIG SET maxmemory 200 maxmemory-policy allkeys-lru", "would evict"),
        ("CONFIG SET maxmemory 200", "OK"),
        ("CONFIG SET maxmemory-policy allkeys-lru", "would evict"),
        ("CONFIG SET maxmemory 0 maxmemory-policy allkeys-lru", "OK"),
        ("CONFIG SET maxmemory 200", "would evict"),
    ] {
        let said = wire.say(command);
        assert!(said.contains(reply), "{command}: {said}");
    }
    let (code, said) = cluster.run(&["set", "cache", "0", "900tb"]);
    assert!(
        code == Some(0) && said.contains("1 key durably") && said.contains("exceeds"),
        "{said}"
    );
    assert_eq!(wire.say("DBSIZE"), "1");
}

#[test]
#[ignore = "needs script, of util-linux"]
fn terminal_is_asked_before_durable_keys_become_evictable() {
    let cluster = Cluster::of_one(&[]).start();
    assert_eq!(cluster.wire(1).say("SET kept 1"), "OK");
    for (answer, caches) in [("", 0), ("y", 1)] {
        let set = format!("{} set cache 0 1mb --at {}", program(), cluster.address(1));
        let line = format!("echo {answer} | script -qc '{set}' /dev/null");
        let output = Command::new("sh").args(["-c", &line]).output().expect("it starts");
        assert!(String::from_utf8_lossy(&output.stdout).contains("Continue? [y/N]"), "{output:?}");
        assert_eq!(cluster.status(1).cache.databases.len(), caches);
    }
}

#[test]
fn stray_signals_are_ignored_and_quit_stops_cleanly() {
    let mut cluster = Cluster::of_one(&[]).start();
    for (signal, name) in [
        (Signal::HUP, "HUP"),
        (Signal::USR1, "USR1"),
        (Signal::USR2, "USR2"),
        (Signal::ALARM, "ALRM"),
    ] {
        cluster.process(1).signal(signal);
        cluster.wait_until_it_says(1, &format!("ignored SIG{name}"));
    }
    assert_eq!(cluster.wire(1).say("SET a 1"), "OK");
    cluster.process(1).signal(Signal::QUIT);
    assert!(cluster.process(1).wait().success());
}

fn files_in(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path())
}

#[test]
fn data_backups_and_exports_are_private() {
    let mut cluster = Cluster::of_one(&[]).start();
    cluster.stop(1);
    for file in files_in(&cluster.data(1)) {
        std::fs::set_permissions(file, Permissions::from_mode(0o644)).expect("the file is ours");
    }
    cluster.start_node(1);
    cluster.wait_until_well();
    let (backup, export) = (cluster.file("backup"), cluster.file("dump.rdb"));
    assert_eq!(cluster.run(&["backup", "--to", &backup.to_string_lossy()]).0, Some(0));
    assert_eq!(cluster.run(&["export", &export.to_string_lossy()]).0, Some(0));
    cluster.stop(1);
    for path in
        [cluster.data(1), backup, export].into_iter().flat_map(|it| files_in(&it).chain([it]))
    {
        let mode = path.metadata().expect("the file exists").permissions().mode();
        assert_eq!(mode & 0o077, 0, "{}", path.display());
    }
}
