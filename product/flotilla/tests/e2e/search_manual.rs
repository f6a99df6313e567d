//! The commands in `docs/search.md` give the replies that the page shows.

use flotilla_resp::Value;

use crate::support::Cluster;

const MANUAL: &str = include_str!("../../../../docs/search.md");

#[test]
fn commands_of_the_manual_give_their_replies() {
    let nodes = Cluster::of_one(&["--shards", "3"]).start();
    let mut wire = nodes.wire(1);
    let blocks = MANUAL.split("```console").skip(1).filter_map(|rest| rest.split("```").next());
    let examples: Vec<_> = blocks.flat_map(|block| block.split("\n> ").skip(1)).collect();
    assert!(examples.len() > 15, "the page has lost its examples");
    for example in examples {
        let (command, expected) = example.split_once('\n').expect("a reply follows a command");
        wire.send(format!("{command}\r\n").as_bytes()).expect("the node listens");
        assert_eq!(shown(&wire.reply().expect("the node answers")), expected.trim(), "{command}");
    }
}

fn shown(reply: &Value) -> String {
    match reply {
        Value::Array(all) => format!("[{}]", all.iter().map(shown).collect::<Vec<_>>().join(", ")),
        Value::Integer(integer) => integer.to_string(),
        Value::Simple(text) | Value::Error(text) => text.clone(),
        Value::Bulk(bytes) => format!("'{}'", String::from_utf8_lossy(bytes)),
        Value::Null => "nil".to_owned(),
        other => panic!("RESP2 has no {other:?}"),
    }
}
