//! The definitions of search indexes go through every way in and out.

use super::{Scene, check};
use crate::support::flotilla;

const CREATE: &str = "FT.CREATE boats PREFIX 1 boat: SCHEMA name TEXT WEIGHT 2 color TAG";
const FOUND: &str = "1 boat:1";

fn scene_with_boats() -> Scene {
    with_boats(Scene::new(1, 2))
}

fn with_boats(scene: Scene) -> Scene {
    scene.ask(0, "HSET boat:1 name sailing color red");
    assert_eq!([CREATE, "FT.ALIASADD fleet boats"].map(|line| scene.ask(0, line)), ["OK"; 2]);
    scene
}

fn search(scene: &Scene, index: &str) -> String {
    scene.ask(0, &format!("FT.SEARCH {index} sail NOCONTENT"))
}

#[test]
fn stored_backup_of_level_4_restores_its_index() {
    let scene = Scene::new(1, 1);
    let backup = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/backup-with-an-index");
    let mut restore = flotilla();
    restore.args(["restore", "--from", backup, "--at"]).arg(scene.address());
    check(restore.output().expect("it starts"), true, &[]);
    assert_eq!(search(&scene, "fleet"), FOUND);
}

#[test]
fn import_from_a_cluster_has_its_aliases() {
    let (source, target) = (scene_with_boats(), Scene::new(1, 1));
    target.run(&format!("import redis://{}", source.address()), true, &["the alias 'fleet'"]);
    assert_eq!(search(&target, "fleet"), FOUND);
}

#[test]
fn standby_follows_the_indexes_and_aliases_of_a_cluster() {
    let (source, standby) = (scene_with_boats(), Scene::new(1, 1));
    let _importer = standby.follow(&format!("redis://{}", source.address()));
    for change in ["FT.CREATE all SCHEMA name TEXT", "FT.ALIASADD any all", "FT.ALIASDEL fleet"] {
        assert_eq!(source.ask(0, change), "OK");
    }
    standby.run("import --cut-over", true, &[]);
    assert_eq!(search(&standby, "any"), FOUND);
    assert_eq!(search(&standby, "fleet"), "-ERR fleet: no such index");
}

#[test]
fn export_names_the_users_that_its_file_lacks() {
    let scene = Scene::new(1, 1);
    assert_eq!(scene.ask(0, "ACL SETUSER ann on"), "OK");
    scene.run("export out.rdb", true, &["the file has no ACL users", "'ann'"]);
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn indexes_survive_backups_imports_and_a_salvage() {
    let (mut source, target) = (scene_with_boats(), Scene::new(1, 1));
    let directory = source.directory.path().display().to_string();
    let url = format!("redis://{}", source.address());
    let copy = |line: String, index| {
        target.run(&line, true, &[]);
        assert_eq!(search(&target, index), FOUND, "{line}");
        assert_eq!(["FLUSHALL", "FT._LIST"].map(|line| target.ask(0, line)), ["OK", ""]);
    };
    source.run("export out.rdb", true, &["\nFT.CREATE boats ", "\nFT.ALIASADD fleet boats"]);
    source.run("backup --to backup", true, &[]);
    copy(format!("restore --from {directory}/backup"), "fleet");
    copy(format!("import {url}"), "fleet");

    source.nodes.kill(1);
    let mut salvage = flotilla();
    salvage.args(["backup", "--to", &format!("{directory}/salvage"), "--from-data"]);
    check(salvage.arg(source.nodes.data(1)).output().expect("it starts"), true, &[]);
    copy(format!("restore --from {directory}/salvage"), "fleet");

    source.nodes.start_node(1);
    source.nodes.wait_until_ready();
    assert_eq!(search(&source, "fleet"), FOUND);
    let _importer = target.follow(&url);
    target.await_reply("FT.SEARCH fleet sail NOCONTENT", FOUND);
}
