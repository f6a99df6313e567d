//! Writes that come faster than an archiver takes them.

use std::time::Duration;

use rustix::process::Signal;

use super::{Scene, wait_until_printed};

#[test]
#[ignore = "needs a release build"]
fn a_burst_of_four_times_the_memory_leaves_no_hole() {
    let scene = Scene::new(&["--max-memory=64mb"]);
    let archiver = scene.archiver();
    wait_until_printed(&archiver, "stored a base");
    let value = vec![b'x'; 1 << 20];
    // With this pause, the archiver falls behind on any machine.
    archiver.signal(Signal::STOP);
    std::thread::scope(|scope| {
        for key in ["a", "b", "c", "d"] {
            let mut wire = scene.nodes.wire(1);
            let set = [b"SET", key.as_bytes(), &value];
            scope.spawn(move || {
                for _ in 0..64 {
                    assert_eq!(wire.ask(&set).expect("a reply").as_error(), None);
                }
            });
        }
        std::thread::sleep(Duration::from_millis(1_500));
        archiver.signal(Signal::CONT);
    });
    scene.write(&["SET after 1"]);
    assert!(!archiver.printed().contains("can't be restored"), "{}", archiver.printed());
    scene.restore(&["--match", "after", "--replace"], 0, &["restored 1 keys"]);
}
