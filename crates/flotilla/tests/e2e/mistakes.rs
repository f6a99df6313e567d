//! One slip of an operator does no lasting harm.

use crate::support::{Seeded, wait_for};

fn password_flag(cluster: &Seeded, password: &str) -> &'static str {
    std::fs::write(cluster.file(password), password).expect("there is room");
    format!("--password-file={}", cluster.file(password).display()).leak()
}

#[test]
fn restart_of_one_node_lets_a_locked_out_owner_back_in() {
    let mut cluster = Seeded::start();
    let mut wire = cluster.wire(1);
    for command in ["SET kept 1", "ACL SETUSER ann on >hers", "ACL SETUSER default reset"] {
        assert_eq!(wire.say(command), "OK");
    }
    let password = password_flag(&cluster, "new");
    cluster.stop(3);
    cluster.serve_with(3, &[password]);
    cluster.wait_until_it_says(3, "--reset-default-user puts that password in force");
    cluster.wait_until_it_says(1, "another node was started with a different password");
    assert!(cluster.wire(3).say("AUTH new").contains("WRONGPASS"));

    cluster.stop(3);
    cluster.serve_with(3, &["--reset-default-user"]);
    cluster.wait_until_it_says(3, "--reset-default-user needs the new password");
    cluster.serve_with(3, &[password, "--reset-default-user"]);
    let mut wire = cluster.wire(1);
    wait_for("the password works", || (wire.say("AUTH new") == "OK").then_some(()));
    assert_eq!([wire.say("GET kept"), wire.say("ACL USERS")], ["1", "ann default"]);
}
