//! Continuous backup into a directory: the manual's page, damage, holes, and readers that return.

mod bursts;
mod failures;
mod indexes;
mod moments;
mod refusals;
mod streams;

use std::path::{Path, PathBuf};
use std::process::Command;

use flotilla_server::{utc, wall_ms};
use serde_json::Value;

use crate::support::{
    Cluster, ClusterExt as _, PortRange, Process, RedisServer, flotilla, program, wait_for,
};

const MANUAL: &str = include_str!("../../../../../docs/undo.md");

/// Starts `command`, which is a `backup` that lacks only these flags, and waits for its stream.
pub(crate) fn archiver(mut command: Command, directory: &Path) -> Process {
    let log = directory.join("log-of-archiver");
    std::fs::write(&log, "").expect("there is room");
    command.args(["--follow", "--spool"]).arg(directory.join("spool"));
    let process = Process::start(command, &log);
    wait_until_printed(&process, "archiving the changes");
    process
}

pub(crate) fn wait_until_printed(process: &Process, text: &str) {
    wait_for(text, || process.printed().contains(text).then_some(()));
}

/// Waits until the archive has every write so far. `restore` lacks only its last flags.
pub(crate) fn wait_until_archived(restore: impl Fn() -> Command) {
    let now = utc(wall_ms());
    wait_for("the archive has caught up", || {
        let output = restore().args(["--match", "no key", "--dry-run", "--json"]).output().ok()?;
        let report: Value = serde_json::from_slice(&output.stdout).ok()?;
        (report["reached"].as_str()? > now.as_str()).then_some(())
    });
}

/// One node with an archive in a directory.
struct Scene {
    nodes: Cluster,
    archive: String,
}

impl Scene {
    fn new(flags: &[&'static str]) -> Self {
        let nodes = Cluster::of_one(flags).start();
        Self { archive: nodes.file("archive").display().to_string(), nodes }
    }

    fn archiver(&self) -> Process {
        archiver(self.nodes.verb(&["backup", "--to", &self.archive]), &self.nodes.file(""))
    }

    /// Sends commands, and waits until the archive has them.
    fn write(&self, lines: &[&str]) {
        let mut wire = self.nodes.wire(1);
        for line in lines {
            assert!(!wire.say(line).starts_with("ERR"), "{line}");
        }
        wait_until_archived(|| self.nodes.verb(&["restore", "--from", &self.archive]));
    }

    #[track_caller]
    fn restore(&self, flags: &[&str], code: i32, expected: &[&str]) {
        let (found, printed) =
            self.nodes.run(&[&["restore", "--from", &self.archive], flags].concat());
        assert!(found == Some(code) && expected.iter().all(|it| printed.contains(it)), "{printed}");
    }

    /// Runs `backup` with flags of which the last takes the archive.
    fn check(&self, flags: &[&str]) -> (Option<i32>, String) {
        let output =
            flotilla().arg("backup").args(flags).arg(&self.archive).output().expect("it starts");
        (
            output.status.code(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into(),
        )
    }

    fn segments(&self) -> Vec<PathBuf> {
        let inside =
            |path: PathBuf| path.read_dir().into_iter().flatten().flatten().map(|it| it.path());
        let hours = inside(self.archive.clone().into()).flat_map(|chain| inside(chain.join("log")));
        let mut all: Vec<_> = hours.flat_map(inside).collect();
        all.sort();
        all
    }
}

/// The text with each run of digits as one `0`.
fn outline(text: &str) -> String {
    let mut letters: Vec<char> =
        text.chars().map(|it| if it.is_ascii_digit() { '0' } else { it }).collect();
    letters.dedup_by(|one, other| (*one, *other) == ('0', '0'));
    letters.into_iter().collect()
}

#[test]
fn the_manuals_commands_bring_flushed_keys_back() {
    let (scene, mut archiver, mut commands) = (Scene::new(&[]), None, 0);
    let page = MANUAL.replace("127.0.0.1:7001", &scene.nodes.address(1));
    let page = page.replace("s3://backups/shop", &scene.archive);
    let blocks = page.split("```console").skip(1).filter_map(|rest| rest.split("```").next());
    for step in blocks.flat_map(|block| block.split("\n$ flotilla ").skip(1)) {
        let (line, expected) = step.split_once('\n').expect("each command prints something");
        let mut command = Command::new("sh");
        command.args(["-c", &format!("exec \"$0\" {line} 2>&1"), program()]);
        command.current_dir(scene.nodes.file(""));
        let printed = if line.contains("--follow") {
            let process = archiver.insert(Process::start(command, &scene.nodes.file("log")));
            wait_until_printed(process, "can be restored");
            process.printed()
        } else {
            if line.starts_with("changes") {
                scene.write(&[]);
            }
            let output = command.output().expect("it starts");
            assert!(output.status.success(), "{line}: {output:?}");
            String::from_utf8_lossy(&output.stdout).into_owned()
        };
        let printed = outline(&printed.replace("1 segment,", "2 segments,"));
        assert!(outline(expected).lines().all(|it| printed.contains(it)), "{line}: {printed}");
        commands += 1;
    }
    assert_eq!((commands, scene.nodes.wire(1).say("GET cart:2")), (9, "plums".to_owned()));
}

#[test]
fn an_archive_of_format_1_restores() {
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/archive-format-1").into();
    let scene = Scene { archive, ..Scene::new(&[]) };
    scene.restore(&[], 0, &["5 keys, each read back", "and 5 later changes", "those of the base"]);
    let mut wire = scene.nodes.wire(1);
    let asked =
        ["GET a", "GET b", "LLEN moved", "XLEN s", "FCALL f 0", "SELECT 3", "PEXPIRETIME c"];
    assert_eq!(asked.map(|it| wire.say(it)), ["2", "3", "2", "1", "7", "OK", "4102444800000"]);
}

#[test]
fn an_archive_of_format_2_restores() {
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/archive-format-2").into();
    let scene = Scene { archive, ..Scene::new(&[]) };
    scene.restore(&[], 0, &["1 keys, each read back", "setting replace-after: 77"]);
    let mut wire = scene.nodes.wire(1);
    assert_eq!(["GET n", "AUTH ann new"].map(|line| wire.say(line)), ["9", "OK"]);
}

#[test]
fn documents_users_and_settings_are_those_of_the_moment() {
    let scene = Scene::new(&[]);
    let mut wire = scene.nodes.wire(1);
    wire.say("JSON.MSET kept $ [1] edited $ [2]");
    wire.say("ACL SETUSER ann on >old +@all");
    wire.say("ACL SETUSER bob on >old +@all");
    let rights = "+flotilla|status +dump %R~* +function|list +function|dump +psync +replconf";
    wire.say(&format!("ACL SETUSER backup on >secret {rights} +acl|list +client|pause"));
    let backup = ["backup", "--to", &scene.archive, "--user", "backup", "--pass", "secret"];
    let _archiver = archiver(scene.nodes.verb(&backup), &scene.nodes.file(""));
    scene.write(&[]);
    for setting in [["set", "replace-after", "77s"], ["set", "sentinel-name", "shop"]] {
        assert_eq!(scene.nodes.run(&setting).0, Some(0));
    }
    wire.say("JSON.NUMPOWBY edited $[0] 3");
    wire.say("JSON.ARRAPPEND edited $ 0.5");
    scene.write(&["ACL SETUSER ann resetpass >new", "ACL DELUSER bob"]);
    let moment = utc(wall_ms());
    scene.write(&["ACL DELUSER ann", "JSON.CLEAR edited"]);
    let new = Scene { archive: scene.archive.clone(), ..Scene::new(&[]) };
    new.restore(
        &["--time", &moment],
        0,
        &["setting replace-after: 77", "setting sentinel-name: shop"],
    );
    assert_eq!(new.nodes.wire(1).say("JSON.MGET kept edited ."), "[1] [8,0.5]");
    let logins = ["AUTH ann old", "AUTH bob old", "AUTH ann new"];
    assert_eq!(logins.map(|line| new.nodes.wire(1).say(line) == "OK"), [false, false, true]);
}

#[test]
fn a_restore_whose_settings_are_refused_brings_the_keys_and_fails() {
    let scene = Scene::new(&[]);
    assert_eq!(scene.nodes.run(&["set", "sentinel-name", "shop"]).0, Some(0));
    for line in ["SET k 1", "FLOTILLA CACHE POLICY allkeys-lru"] {
        assert_eq!(scene.nodes.wire(1).say(line), "OK");
    }
    assert_eq!(scene.nodes.run(&["backup", "--to", &scene.archive]).0, Some(0));
    let new = Scene { archive: scene.archive.clone(), ..Scene::new(&[]) };
    new.nodes.wire(1).say("ACL SETUSER ann on >secret ~* +@all -flotilla|change -flotilla|cache");
    let missing = ["`flotilla set sentinel-name shop`", "`FLOTILLA CACHE POLICY allkeys-lru`"];
    new.restore(&["--user", "ann", "--pass", "secret"], 1, &missing);
    assert_eq!(new.nodes.wire(1).say("GET k"), "1");
}

#[test]
fn the_check_and_the_drill_pass_only_with_a_recent_archive() {
    let scene = Scene::new(&[]);
    let check =
        |flags: &[&str]| scene.nodes.run(&[&["status", "--check", "archive"], flags].concat());
    assert_eq!(check(&[]).0, Some(1));
    let archiver = scene.archiver();
    scene.write(&["MSET a 1 b 2"]);
    let (code, printed) = check(&["--wait", "30"]);
    assert!(code == Some(0) && printed.contains("the newest restorable moment"), "{printed}");
    let (code, printed) = scene.check(&["--drill", "--verify"]);
    assert!(code == Some(0) && printed.contains("rebuilt 2 keys"), "{printed}");
    drop(archiver);
    wait_for("the archive is old", || (check(&["--max-age", "1s"]).0 == Some(1)).then_some(()));
    assert_eq!(scene.nodes.run(&["status"]).0, Some(0));
}

#[test]
fn a_backup_has_none_of_the_changes_that_wait_for_the_archiver() {
    let mut scene = Scene::new(&["--shards=1"]);
    drop(scene.archiver());
    let mut wire = scene.nodes.wire(1);
    for number in 0..100 {
        wire.say(&format!("SET a {}", number.to_string().repeat(10_000)));
    }
    scene.archive = scene.nodes.file("backup").display().to_string();
    wait_for("a backup", || {
        scene.nodes.run(&["backup", "--to", &scene.archive]).0.filter(|it| *it == 0)
    });
    let file = scene.nodes.file("backup/shard-1.snap").metadata().expect("it exists");
    assert!(file.len() < 40_000, "{} bytes", file.len());
    scene.restore(&["--replace"], 0, &["restored 1 keys"]);
}

#[test]
fn some_keys_come_back_by_their_final_names_and_with_their_producers() {
    let scene = Scene::new(&["--shards=2"]);
    let _archiver = scene.archiver();
    let big = format!("RPUSH big{}", " element".repeat(3_000));
    scene.write(&[]);
    scene.write(&[
        &big,
        "RENAME big kept:list",
        "SET kept:old 1",
        "XADD kept:s IDMP p 1 * f acked",
        "XADD kept:s IDMP p 2 * f v",
        "SET other 1",
        "SELECT 3",
        "SET kept:3 1 EX 1000",
    ]);
    scene.write(&["FLUSHDB", "SET kept:old 2", "SELECT 3", "FLUSHDB"]);
    scene.restore(
        &["--before-flush", "--db", "3"],
        0,
        &["FLUSHDB of database 3", "restored 1 keys"],
    );
    let flags = ["--before-flush", "--db", "0", "--match", "kept:*"];
    scene.restore(&flags, 0, &["FLUSHDB of database 0", "restored 2 keys; 1 exist and stay"]);
    let mut wire = scene.nodes.wire(1);
    wire.say("XADD kept:s IDMP p 1 * f v");
    let asked = ["DBSIZE", "LLEN kept:list", "XLEN kept:s", "GET kept:old"];
    assert_eq!(asked.map(|line| wire.say(line)), ["3", "3000", "2", "2"]);
    scene.restore(&[&flags[..], &["--replace"]].concat(), 0, &["restored 3 keys; 0 exist"]);
    assert_eq!(
        ["GET kept:old", "SELECT 3", "PERSIST kept:3"].map(|it| wire.say(it)),
        ["1", "OK", "1"]
    );
}

#[test]
#[ignore = "slow"]
fn a_damaged_or_missing_segment_is_named_with_the_times_that_remain() {
    let scene = Scene::new(&[]);
    let archiver = scene.archiver();
    wait_until_printed(&archiver, "stored a base");
    scene.write(&["FLUSHALL", "SET k 1"]);
    let (early, intact) = (utc(wall_ms()), scene.segments().len() + 1);
    wait_for("two more segments", || {
        scene.write(&["INCR k"]);
        (scene.segments().len() >= intact + 2).then_some(())
    });
    drop(archiver);
    let (last, victim) = (scene.segments().remove(intact + 1), scene.segments().remove(intact));
    let late = last.to_str().and_then(|name| name.rsplit('-').next()?.parse().ok());
    let late = utc(late.expect("a segment's name ends with its last tick"));
    let (name, mut bytes) =
        (victim.display().to_string(), std::fs::read(&victim).expect("it exists"));
    bytes[40] ^= 1;
    std::fs::write(&victim, bytes).expect("there is room");
    for fault in ["is damaged", "is missing"] {
        let expected = [&format!("{name} {fault}")[..], "these times can be restored"];
        scene.restore(&["--time", &late, "--replace"], 1, &expected);
        let verified =
            flotilla().args(["backup", "--verify", &scene.archive]).output().expect("it starts");
        let printed = String::from_utf8_lossy(&verified.stdout);
        assert!(
            !verified.status.success() && expected.iter().all(|it| printed.contains(it)),
            "{printed}"
        );
        _ = std::fs::remove_file(&victim);
    }
    scene.restore(&["--before-flush", "--replace"], 1, &["perhaps a later flush"]);
    assert_ne!(scene.nodes.wire(1).say("GET k"), "1");
    scene.restore(&["--time", &early, "--replace"], 0, &["restored 1 keys"]);
}

#[test]
fn changes_continue_behind_an_id_also_after_a_restart_of_the_node() {
    let mut scene = Scene::new(&["--snapshot-log-bytes=20000"]);
    let follow = |scene: &Scene, flags: &[&str], log| {
        let command = scene.nodes.verb(&[&["changes", "--name", "audit"], flags].concat());
        Process::start(command, &scene.nodes.file(log))
    };
    let (first, mut wire) = (follow(&scene, &[], "first"), scene.nodes.wire(1));
    wait_for("the reader is known", || scene.nodes.status(1).readers.pop());
    wire.say("SET a 1");
    wait_until_printed(&first, "]}\n");
    let line: Value = serde_json::from_str(&first.printed()).expect("one line of JSON");
    drop(first);
    wire.say("ACL SETUSER replica on nopass +psync +replconf +ping");
    let mut replica = scene.nodes.wire(1);
    replica.say("AUTH replica any");
    assert!(replica.say("REPLCONF DROP audit").contains("NOPERM"));
    wire.say("INCR a");
    (0..40).for_each(|_| _ = wire.say(&format!("SET ballast {}", "x".repeat(2_000))));
    wait_for("a snapshot", || scene.nodes.status(1).replicas.pop().filter(|it| it.snapshot > 5));
    scene.nodes.kill(1);
    scene.nodes.start_node(1);
    scene.nodes.wait_until_well();
    let second =
        follow(&scene, &["--after", line["id"].as_str().expect("an id"), "--match", "a"], "second");
    wait_until_printed(&second, "]}\n");
    assert!(second.printed().ends_with("\"commands\":[{\"args\":[\"INCR\",\"a\"],\"db\":0}]}\n"));
    assert_eq!(second.printed().lines().count(), 1);
    drop(second);
    assert_eq!(scene.nodes.run(&["changes", "--drop", "audit"]).0, Some(0));
    wait_for("recording ends", || (scene.nodes.status(1).buffers["feeds"] == 0).then_some(()));
}

#[test]
fn an_archiver_with_a_spool_leaves_the_archive_of_another_cluster_alone() {
    let [own, other] = [(); 2].map(|()| Scene::new(&[]));
    wait_until_printed(&other.archiver(), "stored a base");
    let spool = own.nodes.file(&format!("spool/{}-archive", own.nodes.status(1).cluster));
    std::fs::create_dir_all(&spool).expect("there is room");
    std::fs::write(spool.join("1_log_0_1-2"), "left over").expect("there is room");
    let spool = own.nodes.file("spool").display().to_string();
    let (code, printed) =
        own.nodes.run(&["backup", "--follow", "--to", &other.archive, "--spool", &spool]);
    assert!(code == Some(1) && printed.contains("the archive of another cluster"), "{printed}");
    assert_eq!(Path::new(&other.archive).read_dir().expect("it exists").count(), 2);
}

#[test]
#[ignore = "takes 12 seconds"]
fn changes_continue_behind_an_id_after_ticks_without_a_match() {
    let scene = Scene::new(&[]);
    let follow = |flags: &[&str], log| {
        let command =
            scene.nodes.verb(&[&["changes", "--name", "app", "--match", "a"], flags].concat());
        Process::start(command, &scene.nodes.file(log))
    };
    let (first, mut wire) = (follow(&[], "first"), scene.nodes.wire(1));
    let stored_ms = || scene.nodes.status(1).readers.pop().map(|it| it.stored_ms);
    wait_for("the reader is known", stored_ms);
    wire.say("SET a 1");
    let written_ms = wall_ms();
    wait_for("the cluster has forgotten that change", || {
        wire.say("INCR other");
        stored_ms().filter(|ms| *ms > written_ms + 11_000)
    });
    let line: Value = serde_json::from_str(&first.printed()).expect("one line of JSON");
    drop(first);
    wire.say("INCR a");
    let second = follow(&["--after", line["id"].as_str().expect("an id")], "second");
    wait_until_printed(&second, "\n");
    assert!(second.printed().contains("INCR"), "{}", second.printed());
}

#[test]
#[ignore = "needs a release build"]
fn an_overflow_is_a_finding_and_then_a_hole() {
    let scene = Scene::new(&["--max-memory=64mb"]);
    let archiver = scene.archiver();
    scene.write(&["SET k 1"]);
    drop(archiver);
    let (mut wire, line) = (scene.nodes.wire(1), format!("SET ballast {}", "x".repeat(1 << 20)));
    (0..100).for_each(|_| assert_eq!(wire.say(&line), "OK"));
    let in_hole = utc(wall_ms());
    let is_named = |text| scene.nodes.run(&["status"]).1.contains(text).then_some(());
    wait_for("a finding", || is_named("'archive' has lost changes"));
    wait_for("a metric", || {
        let metrics = crate::support::http(scene.nodes.port(1) + 20_000, "/metrics");
        metrics.contains("flotilla_reader_lost{reader=\"archive\"} 1").then_some(())
    });
    let archiver = scene.archiver();
    assert!(archiver.printed().contains("to the next base can't be restored"));
    scene.write(&["SET k 2"]);
    scene.restore(&["--time", &in_hole, "--replace"], 1, &["can't be restored"]);
    scene.restore(&["--match", "k", "--replace"], 0, &["restored 1 keys"]);
    assert_eq!(wire.say("GET k"), "2");
    wait_for("the finding ends", || is_named("archive").is_none().then_some(()));
}

#[test]
#[ignore = "needs redis-server"]
fn a_redis_replica_continues_at_another_node_after_a_restart_of_all_and_a_split() {
    let (mut nodes, ports) = (Cluster::of_serve(), PortRange::claim(1));
    nodes.flags[0] = "--shards=1";
    nodes.flags.push("--snapshot-log-bytes=20000");
    (1..=3).for_each(|place| nodes.start_node(place));
    nodes.wait_until_well();
    let count = |nodes: &Cluster| {
        let mut wire = nodes.wire(2);
        (0..300).for_each(|key| _ = wire.say(&format!("INCR {key}")));
    };
    count(&nodes);
    let flags = format!("--replicaof 127.0.0.1 {}", nodes.port(1));
    let mut replica = RedisServer::start("redis-server", ports.first(), &nodes.file(""), &flags);
    wait_for("the copy", || (replica.wire.say("GET 299") == "1").then_some(()));
    count(&nodes);
    wait_for("the stream", || (replica.wire.say("GET 299") == "2").then_some(()));
    (1..=3).for_each(|place| nodes.kill(place));
    (2..=3).for_each(|place| nodes.start_node(place));
    wait_for("writes work", || (nodes.wire(2).say("SET up 1") == "OK").then_some(()));
    count(&nodes);
    replica.wire.say(&format!("REPLICAOF 127.0.0.1 {}", nodes.port(3)));
    nodes.start_node(1);
    assert_eq!(nodes.run(&["set", "shards", "3"]).0, Some(0));
    count(&nodes);
    wait_for("all counts", || {
        (0..300).all(|key| replica.wire.say(&format!("GET {key}")) == "4").then_some(())
    });
    assert_eq!(replica.process.printed().matches("Full resync").count(), 1);
}
