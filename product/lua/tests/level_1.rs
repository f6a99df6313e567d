//! Old log entries replay as they did: the same reply, and the same counted work.
//!
//! `level_1.txt` has a script on a line, and on the next the work and the reply that the last
//! release with level 1 gave. These lines never change.

// The sanitizer's heap has other addresses, and so other orders of `pairs`.
#![cfg(not(feature = "sanitize"))]

use flotilla_lua::{Engine, Limits, Run};
use flotilla_resp::{Value, downgrade, encode};

#[test]
fn levels_0_and_1_keep_their_replies_and_their_work() {
    let limits = Limits { instructions: 20_000_000, ..Limits::default() };
    let mut engine = Engine::new(limits).expect("an engine");
    let lines: Vec<&str> = include_str!("level_1.txt").lines().collect();
    for pair in lines.chunks(2) {
        // A run at level 2 comes first, and must leave no trace.
        for level in [2, 0, 1] {
            let run = Run { script: pair[0].as_bytes(), level, ..Run::default() };
            let value = engine.run(&run, &mut |command| Value::Bulk(command.args[1].to_vec()));
            let (mut resp3, mut reply) = (Vec::new(), Vec::new());
            encode::value(&mut resp3, &value);
            downgrade(&resp3, &mut reply).expect("the reply is valid");
            if level < 2 {
                let found = format!("  {} {}", engine.spent(), reply.escape_ascii());
                assert_eq!(found, pair[1], "{}", pair[0]);
            }
        }
    }
}
