//! Documents whose index takes many times their size.

use flotilla_resp::encode_command;

use super::{assert_limit_held, cluster, leader_and_follower};
use crate::support::wait_for;

const DOCUMENTS: usize = 2_000;

/// The writes of 22 MB of words, each of which occurs once.
fn writes_of_unique_words() -> Vec<u8> {
    let mut writes = Vec::new();
    for key in 0..DOCUMENTS {
        let words: Vec<String> = (0..1_200).map(|word| format!("w{key}x{word}")).collect();
        let command = ["HSET", &key.to_string(), "text", &words.join(" ")];
        encode_command(&command.map(str::as_bytes), &mut writes);
    }
    writes
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn index_of_unique_words_stays_within_the_limit_at_full_size() {
    let writes = writes_of_unique_words();
    let transaction = [&b"MULTI\r\n"[..], &writes, b"EXEC\r\n"].concat();
    // The first full node ends a pipeline's growth, so the others may stay just below their limits.
    for (form, bytes, replies, must_refuse, outcome) in [
        ("a pipeline", writes, DOCUMENTS, true, "MiB of memory are used"),
        ("a transaction", transaction, DOCUMENTS + 2, false, "waits for memory"),
    ] {
        let mut nodes = cluster(128);
        let mut wire = nodes.wire(leader_and_follower(&nodes).0);
        assert_eq!(wire.say("FT.CREATE texts SCHEMA text TEXT"), "OK");
        wire.send(&bytes).expect("the node lives");
        let mut has_refused = false;
        for _ in 0..replies {
            let reply = wire.reply().expect("the node lives");
            assert!(reply.as_error().is_none_or(|it| it.starts_with("OOM")), "{form}: {reply:?}");
            has_refused |= reply.as_error().is_some();
        }
        assert!(has_refused || !must_refuse, "{form} fits into the memory");
        wait_for("three nodes at their limit", || {
            (nodes.run(&["status"]).1.matches(outcome).count() == 3).then_some(())
        });
        assert_limit_held(&mut nodes, form);
    }
}
