//! Changed passwords, secrets and TLS files: those that count, and those that are refused.

mod manual;

use flotilla_cli::login::Login;
use flotilla_server::{Authority, TlsClient, wall_ms};

use crate::support::{Cluster, ClusterExt as _, PATIENCE, wait_for};

fn write(cluster: &Cluster, name: &str, text: &str) {
    std::fs::write(cluster.file(name), text).expect("there is room");
}

fn flag(cluster: &Cluster, flag: &str, name: &str) -> &'static str {
    format!("--{flag}={}", cluster.file(name).display()).leak()
}

/// Waits until `flotilla status` prints a text, and returns its exit code and output.
fn status_with(cluster: &Cluster, text: &str) -> (Option<i32>, String) {
    wait_for(text, || Some(cluster.run(&["status"])).filter(|(_, said)| said.contains(text)))
}

/// Writes a new CA and its certificate into the files of a node.
fn make_tls_files(cluster: &Cluster, place: usize) -> Authority {
    let file = |name| cluster.file(&format!("{name}-{place}"));
    let authority = Authority::create(&file("ca")).expect("there is room");
    authority.issue(&file("cert"), &file("key")).expect("there is room");
    authority
}

fn copy_tls_files(cluster: &Cluster, from: usize, to: usize) {
    for name in ["ca", "cert", "key"] {
        let file = |place| cluster.file(&format!("{name}-{place}"));
        std::fs::copy(file(from), file(to)).expect("there is room");
    }
}

fn start_with_tls(cluster: &mut Cluster, place: usize) {
    let flags = ["ca", "cert", "key"]
        .map(|name| flag(cluster, &format!("tls-{name}"), &format!("{name}-{place}")));
    cluster.start_node_with(place, &flags);
}

/// Three nodes whose links use TLS, and their CA. Each node has files of its own.
fn with_tls_links() -> (Cluster, Authority) {
    let mut cluster = Cluster::of_serve();
    cluster.set_flag("--shards", 1);
    let authority = make_tls_files(&cluster, 0);
    for place in 1..=3 {
        copy_tls_files(&cluster, 0, place);
        start_with_tls(&mut cluster, place);
    }
    cluster.wait_until_well();
    (cluster, authority)
}

#[test]
#[ignore = "slow"]
fn secret_and_ca_that_one_node_gets_alone_wait_for_the_others() {
    let (mut cluster, _) = with_tls_links();
    make_tls_files(&cluster, 1);
    write(&cluster, "secrets-1", "another");
    status_with(&cluster, "with the changed TLS files, no new link to nodes 2, 3 would work");
    let (code, said) = status_with(&cluster, "with the changed secret file, no new link");
    assert!(code == Some(1) && said.contains("node 1 refuses changed files"), "{said}");
    cluster.stop(2);
    start_with_tls(&mut cluster, 2);
    wait_for("new links work", || cluster.status(1).nodes.iter().all(|it| it.linked).then_some(()));

    cluster.secrets = "another";
    for place in [2, 3] {
        copy_tls_files(&cluster, 1, place);
        write(&cluster, &format!("secrets-{place}"), "\u{feff}another\r\n");
    }
    for place in 1..=3 {
        cluster.wait_until_it_says(place, "loaded the changed secret");
        cluster.wait_until_it_says(place, "loaded the changed TLS files");
    }
    cluster.stop(3);
    start_with_tls(&mut cluster, 3);
    cluster.wait_until_well();
}

#[test]
#[ignore = "slow"]
fn health_warns_before_certificates_expire_and_fails_after_it() {
    let (mut cluster, authority) = with_tls_links();
    let issue = |cluster: &Cluster, until| {
        let issued = authority.issue_until(until, &cluster.file("cert-0"), &cluster.file("key-0"));
        issued.expect("there is room");
        (1..=3).for_each(|place| copy_tls_files(cluster, 0, place));
    };
    issue(&cluster, wall_ms() / 1_000 + 15);
    let (_, said) = status_with(&cluster, "node 3 has a certificate that expires");
    assert!(said.contains("health: degraded"), "{said}");
    let (code, said) = status_with(&cluster, "node 3 has an invalid certificate");
    assert!(code == Some(1) && said.contains("health: failing"), "{said}");
    assert!(!said.contains("may fail"), "{said}");

    cluster.kill(3);
    start_with_tls(&mut cluster, 3);
    assert!(!cluster.process(3).wait().success());
    cluster.wait_until_it_says(3, "cert-3 has expired at");
    issue(&cluster, u64::from(u32::MAX));
    start_with_tls(&mut cluster, 3);
    cluster.wait_until_well();
}

#[test]
#[ignore = "slow"]
fn new_password_file_counts_once_all_nodes_have_it() {
    let mut cluster = Cluster::of_serve();
    cluster.set_flag("--shards", 1);
    let set = |cluster: &Cluster, place, text| write(cluster, &format!("password-{place}"), text);
    let start = |cluster: &mut Cluster, place| {
        cluster.start_node_with(
            place,
            &[flag(cluster, "password-file", &format!("password-{place}"))],
        );
    };
    let accepted = |cluster: &Cluster, password| {
        [1, 2, 3].map(|place| cluster.wire(place).say(&format!("AUTH {password}")) == "OK")
    };
    cluster.login = vec![flag(&cluster, "password-file", "password-0")];
    (0..=3).for_each(|place| set(&cluster, place, "old"));
    (1..=3).for_each(|place| start(&mut cluster, place));
    cluster.wait_until_well();

    set(&cluster, 1, "new");
    cluster.stop(2);
    set(&cluster, 2, "new");
    start(&mut cluster, 2);
    status_with(&cluster, "node 2 has another password: its new password waits for node 3;");
    cluster.wait_until_well();
    assert_eq!([accepted(&cluster, "old"), accepted(&cluster, "new")], [[true; 3], [false; 3]]);

    set(&cluster, 3, "\u{feff}new\r\n");
    set(&cluster, 0, "new");
    wait_for("the new password counts", || (accepted(&cluster, "new") == [true; 3]).then_some(()));
    assert_eq!(accepted(&cluster, "old"), [false; 3]);

    // A file that returns to the others' password does not bring that back once it is revoked.
    cluster.wait_until_it_says(1, "loaded the changed password");
    assert_eq!(cluster.run(&["shell", "CONFIG", "SET", "requirepass", "later"]).0, Some(0));
    set(&cluster, 1, "later");
    let loads = |cluster: &mut Cluster| cluster.process(1).printed().matches("loaded the").count();
    wait_for("node 1 has the later password", || (loads(&mut cluster) == 2).then_some(()));
    set(&cluster, 1, "new");
    cluster.wait_until_it_says(1, "the changed password has no effect");
    assert_eq!([accepted(&cluster, "later"), accepted(&cluster, "new")], [[true; 3], [false; 3]]);
}

#[test]
fn single_node_starts_with_its_new_password_at_once() {
    let mut cluster = Cluster::of_one(&[]);
    cluster.flags.push(flag(&cluster, "password-file", "password"));
    for password in ["first", "second", "third"] {
        write(&cluster, "password", password);
        cluster.start_node(1);
        let mut wire = cluster.wire(1);
        assert_eq!([wire.say(&format!("AUTH {password}")), wire.say("SET a 1")], ["OK"; 2]);
        assert_eq!(wire.say("AUTH first") == "OK", password == "first");
        cluster.stop(1);
    }
}

#[test]
fn config_set_moves_to_other_tls_files_and_tools_follow_theirs() {
    let mut cluster = Cluster::of_one(&[]);
    make_tls_files(&cluster, 1);
    make_tls_files(&cluster, 2);
    let path = |name| cluster.file(name).display().to_string();
    let [first, certificate, key] = ["cert-1", "cert-2", "key-2"].map(path);
    write(&cluster, "node.toml", &format!("tls-cert = '{first}'\n"));
    cluster
        .flags
        .extend([flag(&cluster, "config", "node.toml"), flag(&cluster, "tls-key", "key-1")]);
    cluster.start_all();
    let mut tool = Login::default();
    tool.tls = Some(TlsClient::read(&cluster.file("ca-1"), None).expect("it was written"));
    let connects = || tool.connect(&cluster.address(1), PATIENCE).is_ok();
    std::fs::copy(cluster.file("ca-2"), cluster.file("ca-1")).expect("there is room");
    assert!(connects(), "the tool keeps the CA that works");

    let mut wire = cluster.wire(1);
    let refusal = wire.say(&format!("CONFIG SET timeout 9 tls-cert-file {certificate}"));
    assert!(refusal.contains("Unable to update TLS configuration"), "{refusal}");
    assert_eq!(
        wire.say("CONFIG GET timeout tls-cert-file"),
        format!("timeout 0 tls-cert-file {first}")
    );
    let both = format!("CONFIG SET tls-cert-file {certificate} tls-key-file {key} timeout 9");
    assert_eq!([wire.say(&both), wire.say("CONFIG REWRITE")], ["OK"; 2]);
    assert_eq!(
        wire.say("CONFIG GET timeout tls-cert"),
        format!("timeout 9 tls-cert {certificate}")
    );
    let rewritten = std::fs::read_to_string(cluster.file("node.toml")).expect("the file exists");
    assert!(rewritten.contains(&certificate) && rewritten.contains(&key), "{rewritten}");
    assert!(connects(), "the tool takes its changed CA");
}
