//! Restores and archivers that must not go ahead, and the advice that they give.

use std::process::Command;

use super::{Scene, wait_until_printed};
use crate::support::{program, wait_for};

/// Runs the first command that a refusal has printed.
fn follow_advice(printed: &str) -> String {
    let line = printed.lines().find_map(|line| line.strip_prefix("  flotilla "));
    let script = format!("exec \"$0\" {} 2>&1", line.expect("a command is offered"));
    let output = Command::new("sh").args(["-c", &script, program()]).output().expect("it starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "slow"]
fn repeated_flushes_are_listed_and_the_first_offer_has_all_keys() {
    let scene = Scene::new(&[]);
    let archiver = scene.archiver();
    wait_until_printed(&archiver, "stored a base");
    scene.write(&["MSET a 1 b 2", "FLUSHALL", "SET c 3", "FLUSHALL", "FLUSHALL"]);
    let (code, printed) =
        scene.nodes.run(&["restore", "--from", &scene.archive, "--before-flush", "--match", "*"]);
    assert!(code == Some(1) && printed.contains("3 flushes in a row"), "{printed}");
    assert!(follow_advice(&printed).contains("restored 2 keys"));
}

#[test]
fn without_the_first_segment_every_check_fails_and_nothing_is_written() {
    let scene = Scene::new(&[]);
    let mut archiver = scene.archiver();
    scene.write(&["SET a 1"]);
    scene.write(&["DEL a"]);
    assert!(archiver.interrupt().success());
    std::fs::remove_file(&scene.segments()[0]).expect("it exists");
    for flags in [&["--list"][..], &["--verify"], &["--drill", "--verify"]] {
        let (code, printed) = scene.check(flags);
        assert!(code == Some(1) && printed.contains("is missing"), "{printed}");
    }
    let (code, printed) = scene.nodes.run(&["restore", "--from", &scene.archive]);
    assert_eq!((code, scene.nodes.wire(1).say("DBSIZE")), (Some(1), "0".to_owned()), "{printed}");
    assert!(follow_advice(&printed).contains("and 0 later changes"));
}

#[test]
fn a_cluster_on_older_disks_and_a_second_place_are_refused() {
    let mut scene = Scene::new(&[]);
    let mut archiver = scene.archiver();
    scene.write(&["SET a production"]);
    let follow = |scene: &Scene, to: &str| {
        let spool = scene.nodes.file("other-spool").display().to_string();
        let (code, printed) =
            scene.nodes.run(&["backup", "--follow", "--to", to, "--spool", &spool]);
        assert_eq!(code, Some(1), "{printed}");
        printed
    };
    assert!(follow(&scene, &format!("{}-2", scene.archive)).contains("its own --name"));
    scene.nodes.kill(1);
    let mut copy = Command::new("cp");
    copy.arg("-r").args([scene.nodes.data(1), scene.nodes.data(2)]);
    assert!(copy.status().expect("there is `cp`").success());
    scene.nodes.start_node(1);
    scene.nodes.wait_until_well();
    scene.write(&["SET b production"]);
    assert!(archiver.interrupt().success());
    scene.nodes.kill(1);
    scene.nodes.start_node_on(1, 2);
    wait_for("the clone serves", || scene.nodes.report(1));
    scene.nodes.wait_until_well();
    scene.nodes.wire(1).say("SET a staging");
    let segments = scene.segments();
    assert!(follow(&scene, &scene.archive).contains("seems to be a clone"));
    assert_eq!(scene.segments(), segments);
}

#[test]
fn an_interrupted_restore_of_a_moving_moment_is_finished_only_with_again() {
    let scene = Scene::new(&[]);
    let _archiver = scene.archiver();
    scene.write(&["SET a 1", "RPUSH list 1"]);
    let new = Scene { archive: scene.archive.clone(), ..Scene::new(&[]) };
    let mut wire = new.nodes.wire(1);
    wire.say("ACL SETUSER default -rpush");
    new.restore(&[], 1, &["NOPERM"]);
    wire.say("ACL SETUSER default +rpush");
    scene.write(&["SET a 2"]);
    new.restore(&[], 1, &["--again"]);
    new.restore(&["--match", "*"], 1, &["--again"]);
    new.restore(&["--time", "1s ago", "--again"], 0, &["2 keys, each read back"]);
    assert_eq!(["GET a", "DBSIZE"].map(|line| wire.say(line)), ["1", "2"]);
}
