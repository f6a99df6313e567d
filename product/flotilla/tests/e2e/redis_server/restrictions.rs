//! Directives and commands with which packages and charts restrict and steer Redis.

use super::Machine;
use crate::support::Wire;

fn assert_replies(wire: &mut Wire, dialogue: &[(&str, &str)]) {
    for (command, beginning) in dialogue {
        let reply = wire.say(command);
        assert!(reply.starts_with(beginning), "{command}: {reply}");
    }
}

#[test]
fn renamed_commands_are_gone_in_transactions_and_scripts_and_after_a_rewrite() {
    let machine = Machine::new();
    machine.write("redis.conf", "rename-command FLUSHALL \"\"\nrename-command CONFIG hidden\n");
    for _ in 0..2 {
        let (_node, mut wire) = machine.start("redis.conf --rename-command get fetch");
        assert_replies(
            &mut wire,
            &[
                ("SET k v", "OK"),
                ("flushall", "ERR unknown command 'flushall'"),
                ("CONFIG GET timeout", "ERR unknown command 'CONFIG'"),
                ("EVAL redis.call('flushall') 0", "ERR"),
                ("HIDDEN REWRITE", "OK"),
                ("ACL SETUSER ann on nopass ~* +@all -config", "OK"),
                ("AUTH ann any", "OK"),
                ("hidden GET timeout", "NOPERM"),
                ("EVAL redis.call('flushall') 0", "ERR"),
                ("MULTI", "OK"),
                ("FLUSHALL", "ERR unknown command"),
                ("EXEC", "EXECABORT"),
                ("MULTI", "OK"),
                ("fetch k", "QUEUED"),
                ("EXEC", "v"),
            ],
        );
    }
}

#[test]
fn single_node_refuses_writes_that_need_a_replica() {
    let machine = Machine::new();
    let (_node, mut wire) = machine.start("--min-slaves-to-write 1");
    assert_replies(
        &mut wire,
        &[
            ("SET k v", "NOREPLICAS"),
            ("EVAL redis.call('del','k') 0", "NOREPLICAS Not enough good replicas"),
            ("EXISTS k", "0"),
            ("SLAVEOF no one", "OK"),
            ("REPLICAOF 127.0.0.1 1", "ERR a node is never a replica"),
            ("CONFIG SET min-replicas-to-write 0", "OK"),
            ("SET k v", "OK"),
        ],
    );
}

#[test]
fn acl_load_replaces_all_users_or_none() {
    let machine = Machine::new();
    machine.write("acl", "user ann on >hers +@all\n");
    let (_node, mut wire) = machine.start("--aclfile acl --requirepass hush");
    let mut of_ann = machine.wire();
    assert_eq!([of_ann.say("AUTH ann hers"), wire.say("AUTH hush")], ["OK", "OK"]);

    machine.write("acl", "user bob on >his\nuser cy on -@dangerus\n");
    assert!(wire.say("ACL LOAD").contains("acl, line 2"));
    std::fs::remove_file(machine.file("acl")).expect("the file exists");
    assert_replies(&mut wire, &[("ACL LOAD", "ERR can't read"), ("ACL USERS", "ann default")]);

    machine.write("acl", "user bob on >his\n");
    wire.send(b"ACL LOAD\r\nACL USERS\r\n").expect("the node reads");
    assert_eq!([wire.next_words(), wire.next_words()], ["OK", "bob default"]);
    of_ann.ended().expect("the node closes the clients of a deleted user");
    assert_replies(&mut machine.wire(), &[("PING", "NOAUTH"), ("AUTH bob his", "OK")]);
}
