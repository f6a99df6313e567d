//! The state of streams that the commands of Redis 7.0 can't set.

use super::{Scene, wait_until_printed};

#[test]
fn a_restored_stream_has_its_releases_producers_and_times() {
    let scene = Scene::new(&["--shards=2"]);
    let archiver = scene.archiver();
    wait_until_printed(&archiver, "stored a base");
    scene.write(&[
        "XADD a 1 f v",
        "XADD a 2 f v",
        "XADD a 3 f v",
        "XADD a IDMP p 1 * f v",
        "XADD a IDMP p 1 * f v",
        "XGROUP CREATE a g 0",
        "XREADGROUP GROUP g c STREAMS a >",
        "XDEL a 2",
        "XNACK a g FAIL IDS 3 3 2 1",
        // Another shard has this key.
        "COPY a b",
        "XADD c IDMP p 1 MAXLEN 0 * f v",
    ]);
    let new = Scene { archive: scene.archive.clone(), ..Scene::new(&[]) };
    new.restore(&[], 0, &["3 keys, each read back"]);
    for key in [b"a", b"b", b"c"] {
        let dump = |scene: &Scene| scene.nodes.wire(1).ask(&[b"DUMP", key]).expect("a reply");
        assert_eq!(dump(&new), dump(&scene), "{}", key.escape_ascii());
    }
}
