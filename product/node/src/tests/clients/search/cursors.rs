//! Cursors: their pages, their owners and their ends.

use super::{OTHER, ask, host, split};
use crate::testing::Host;

const BY_KEY: &str = "FT.AGGREGATE i * LOAD 1 __key WITHCURSOR COUNT 2";

/// Sends a command for a page. Returns the keys of the page, and the cursor.
fn page(host: &mut Host, command: &str) -> (Vec<String>, String) {
    let reply = ask(host, command);
    let (rows, id) = reply.rsplit_once(" :").expect(&reply);
    let keys = rows.split(' ').filter(|word| word.starts_with('d'));
    (keys.map(str::to_owned).collect(), id.to_owned())
}

/// Reads a cursor to its end, and calls `between` before each page.
fn rest(host: &mut Host, mut id: String, mut between: impl FnMut(&mut Host)) -> Vec<String> {
    let mut all = Vec::new();
    while id != "0" {
        between(host);
        let (keys, next) = page(host, &format!("FT.CURSOR READ i {id}"));
        assert!(keys.len() <= 2 && [&id, "0"].contains(&next.as_str()));
        all.extend(keys);
        id = next;
    }
    all
}

#[test]
fn pages_hold_each_lasting_document_once() {
    for (stages, expected) in [
        ("LOAD 1 __key", "d0 d1 d2 d4 d5 d6"),
        ("LOAD 2 __key w SORTBY 2 @__key DESC MAX 9", "d6 d5 d4 d2 d1 d0"),
        ("LOAD 1 __key GROUPBY 1 @__key", "d0 d1 d2 d3 d4 d5 d6"),
    ] {
        let host = &mut host(3, 7);
        let (mut keys, id) = page(host, &format!("FT.AGGREGATE i * {stages} WITHCURSOR COUNT 2"));
        assert_eq!(keys.len(), 2);
        ask(host, "DEL d3");
        keys.extend(rest(host, id.clone(), |host| _ = ask(host, "HSET d0 t y;HSET d5 t z")));
        assert_eq!(keys.join(" "), expected);
        assert_eq!(ask(host, &format!("FT.CURSOR READ i {id}")), "-Cursor not found");
    }
}

#[test]
fn cursor_goes_on_after_a_split() {
    let host = &mut host(1, 9);
    let (_, id) = page(host, BY_KEY);
    split(host, |_| ());
    assert_eq!(rest(host, id, |_| ()).join(" "), "d2 d3 d4 d5 d6 d7 d8");
}

#[test]
fn count_of_a_read_holds_for_later_pages() {
    let host = &mut host(2, 9);
    let (_, id) = page(host, BY_KEY);
    assert_eq!(page(host, &format!("FT.CURSOR READ i {id} COUNT 3")).0, ["d2", "d3", "d4"]);
    assert_eq!(page(host, &format!("FT.CURSOR READ i {id}")).0, ["d5", "d6", "d7"]);
}

#[test]
fn cursor_belongs_to_its_user_and_its_index() {
    let host = &mut host(1, 5);
    ask(host, "FT.CREATE j SCHEMA t TAG;ACL SETUSER u on nopass ~* +@all");
    let (_, id) = page(host, BY_KEY);
    host.ask_as(OTHER, &format!("FT.CURSOR READ i {id}"));
    assert!(host.take_answer_of(OTHER).contains("d2"));
    for (command, reply) in [
        ("AUTH u any".to_owned(), "+OK\r\n"),
        (format!("FT.CURSOR READ i {id}"), "-Cursor not found\r\n"),
        (format!("FT.CURSOR DEL i {id}"), "-Cursor does not exist\r\n"),
    ] {
        host.ask_as(OTHER, &command);
        assert_eq!(host.take_answer_of(OTHER), reply, "{command}");
    }
    assert_eq!(ask(host, &format!("FT.CURSOR READ j {id}")), "-Cursor not found");
    assert_eq!(rest(host, id, |_| ()), ["d4"]);
}

#[test]
fn cursor_needs_permissions_for_its_index_for_each_page() {
    let host = &mut host(1, 5);
    let (_, id) = page(host, BY_KEY);
    ask(host, "ACL SETUSER default resetkeys ~other*");
    assert!(ask(host, &format!("FT.CURSOR READ i {id}")).starts_with("-NOPERM"));
}

#[test]
fn cursor_ends_by_deletion_idleness_or_with_its_index() {
    for end in ["FT.CURSOR DEL i ID", "", "FT.DROPINDEX i;FT.CREATE i PREFIX 1 d SCHEMA t TAG"] {
        let host = &mut host(1, 9);
        let (_, id) = page(host, &format!("{BY_KEY} MAXIDLE 100"));
        let read = format!("FT.CURSOR READ i {id}");
        // Each read renews the idle time.
        for _ in 0..2 {
            host.wait(70_000);
            assert_eq!(page(host, &read).1, id);
        }
        match end {
            "" => host.wait(110_000),
            _ => _ = ask(host, &end.replace("ID", &id)),
        }
        assert_eq!(host.node.clients.searches.deadline(), flotilla_raft::Time::NEVER, "{end}");
        assert_eq!(ask(host, &read), "-Cursor not found", "{end}");
    }
}

#[test]
fn info_counts_the_cursors_of_this_node() {
    let host = &mut host(1, 5);
    ask(host, "FT.CREATE j SCHEMA t TAG");
    page(host, BY_KEY);
    let counts = "+global_total :1 +index_capacity :10000 +index_total";
    assert!(ask(host, "FT.INFO i").contains(&format!("{counts} :1")));
    assert!(ask(host, "FT.INFO j").contains(&format!("{counts} :0")));
}
