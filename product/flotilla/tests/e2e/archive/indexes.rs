//! A restore brings back the search indexes and aliases of its moment, or names them.

use super::{Scene, wait_until_printed};
use crate::support::{Process, wait_for};

const CREATE: &str = "FT.CREATE boats PREFIX 1 boat: SCHEMA color TAG";
const UNKNOWN: &str = "Unknown index name";

/// A node whose keys, index and alias were flushed, and its archiver. Without the archiver, the
/// archive would soon be too old for `--before-flush`.
fn flushed() -> (Scene, Process) {
    let scene = Scene::new(&[]);
    let archiver = scene.archiver();
    scene.write(&["HSET boat:1 color red", "SET other 1"]);
    scene.write(&[CREATE, "FT.ALIASADD fleet boats"]);
    scene.write(&["FLUSHALL"]);
    (scene, archiver)
}

fn colors(scene: &Scene, index: &str) -> String {
    scene.nodes.wire(1).say(&format!("FT.TAGVALS {index} color"))
}

#[test]
fn restore_before_a_flush_has_the_indexes_that_the_flush_has_dropped() {
    let (archive, _archiver) = flushed();
    for (flags, reply) in [(&["--before-flush"][..], "red"), (&[], UNKNOWN)] {
        let new = Scene { archive: archive.archive.clone(), ..Scene::new(&[]) };
        new.restore(flags, 0, &[]);
        assert_eq!(colors(&new, "fleet"), reply);
    }
}

#[test]
fn undo_of_a_flush_brings_back_an_index_of_its_last_moment() {
    let scene = Scene::new(&[]);
    let _archiver = scene.archiver();
    scene.write(&["HSET boat:1 color red"]);
    let changes = Process::start(scene.nodes.verb(&["changes"]), &scene.nodes.file("changes"));
    let mut wire = scene.nodes.wire(1);
    wait_for("the changes are printed", || {
        wire.say("INCR early");
        changes.printed().contains("early").then_some(())
    });
    assert_eq!(wire.say(CREATE), "OK");
    // The tick of the second write has begun after the creation, and so has recorded the index.
    for key in ["first", "second"] {
        wire.say(&format!("INCR {key}"));
        wait_until_printed(&changes, key);
    }
    scene.write(&["FLUSHALL"]);
    scene.restore(&["--before-flush", "--match", "*"], 0, &[]);
    assert_eq!(colors(&scene, "boats"), "red");
}

#[test]
fn undo_of_a_flush_brings_back_the_indexes_of_the_selected_keys() {
    let (scene, _archiver) = flushed();
    let undo = |flags: &[&str], printed| {
        scene.restore(&[&["--before-flush", "--match"], flags].concat(), 0, printed);
    };
    undo(&["*", "--dry-run"], &["would create the index 'boats'", "the alias 'fleet'"]);
    undo(&["other"], &["warning: the cluster lacks the index 'boats'"]);
    assert_eq!(colors(&scene, "boats"), UNKNOWN);
    for pattern in ["*", "boat:1"] {
        undo(&[pattern], &["created the index 'boats'", "created the alias 'fleet'"]);
        assert_eq!(colors(&scene, "fleet"), "red");
        assert_eq!(scene.nodes.wire(1).say("FT.DROPINDEX boats"), "OK");
    }
}

#[test]
fn undo_keeps_a_newer_index_and_fails_for_a_name_that_is_taken() {
    let (scene, _archiver) = flushed();
    let undo = ["--before-flush", "--match", "*"];
    let mut wire = scene.nodes.wire(1);
    assert_eq!(wire.say("FT.CREATE boats SCHEMA size TAG"), "OK");
    assert_eq!(wire.say("FT.CREATE fleet SCHEMA size TAG"), "OK");
    let taken = "the alias 'fleet' can't be created";
    scene.restore(&undo, 1, &["restored 2 keys", "the index 'boats' differs, and stays", taken]);
    assert_eq!(wire.say("FT.DROPINDEX fleet"), "OK");
    scene.restore(&[&undo[..], &["--replace"]].concat(), 0, &["created the index 'boats'"]);
    assert_eq!(colors(&scene, "fleet"), "red");
}

#[test]
fn replacing_some_keys_leaves_a_newer_index_alone() {
    let (scene, _archiver) = flushed();
    let mut wire = scene.nodes.wire(1);
    assert_eq!(wire.say("FT.CREATE boats PREFIX 1 boat: SCHEMA size TAG"), "OK");
    let undo = ["--before-flush", "--match", "boat:*", "--replace"];
    scene.restore(&undo, 0, &["the index 'boats' differs, and stays"]);
    assert!(wire.say("FT.INFO boats").contains("size"));
}

/// A program may name its next document by the count in `FT.INFO`.
#[test]
fn restore_ends_when_its_indexes_are_built() {
    const DOCUMENTS: usize = 3_000;
    let scene = Scene::new(&[]);
    let mut wire = scene.nodes.wire(1);
    let fill = format!("for n = 1, {DOCUMENTS} do redis.call('HSET', n, 't', n .. ARGV[1]) end");
    let text = " a boat sails".repeat(20);
    wire.ask(&["EVAL", &fill, "0", &text].map(str::as_bytes)).expect("the node answers");
    assert_eq!(wire.say("FT.CREATE texts SCHEMA t TEXT"), "OK");
    assert_eq!(scene.nodes.run(&["backup", "--to", &scene.archive]).0, Some(0));
    assert_eq!(wire.say("FLUSHALL"), "OK");
    scene.restore(&[], 0, &[]);
    let info = wire.say("FT.INFO texts");
    assert!(info.contains(&format!("num_docs {DOCUMENTS} ")), "{info}");
}
