//! An archiver that stores its changes, but fails at another duty.

use super::{Scene, archiver};
use crate::support::{http, wait_for};

#[test]
fn changed_password_is_a_finding_until_the_archivers_file_has_it() {
    let scene = Scene::new(&[]);
    let mut wire = scene.nodes.wire(1);
    assert_eq!(wire.say("ACL SETUSER ann on >first ~* &* +@all"), "OK");
    let file = scene.nodes.file("password-of-ann");
    std::fs::write(&file, "first\n").expect("there is room");
    let mut command = scene.nodes.verb(&["backup", "--to", &scene.archive, "--keep=2s"]);
    command.args(["--user", "ann", "--password-file"]).arg(&file);
    let archiver = archiver(command, &scene.nodes.file(""));
    let bases = || archiver.printed().matches("stored a base").count();
    let check = || scene.nodes.run(&["status", "--check", "archive"]);
    wait_for("the check passes", || (check().0 == Some(0)).then_some(()));

    assert_eq!(wire.say("ACL SETUSER ann resetpass >second"), "OK");
    let status = wait_for("a finding", || {
        let (_, status) = scene.nodes.run(&["status"]);
        status.contains("'archive' keeps failing").then_some(status)
    });
    assert!(status.contains("rejected the password of user 'ann'"), "{status}");
    let (code, printed) = check();
    assert!(code == Some(1) && printed.contains("keeps failing"), "{printed}");
    wait_for("a metric", || {
        let metrics = http(scene.nodes.port(1) + 20_000, "/metrics");
        metrics.contains("flotilla_reader_failing{reader=\"archive\"} 1").then_some(())
    });

    let before = bases();
    std::fs::write(&file, "second\n").expect("there is room");
    wait_for("another base", || (wire.say("INCR n") != "0" && bases() > before).then_some(()));
    wait_for("the finding ends", || (check().0 == Some(0)).then_some(()));
}
