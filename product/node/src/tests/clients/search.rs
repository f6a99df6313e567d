//! Searches on a whole node: each kind of change reaches the index, and no search goes too early.

mod costs;
mod cursors;
mod drops;
mod pages;
mod permissions;
mod rebuilds;

use std::collections::BTreeMap;

use flotilla_kv::index_catalog::IndexId;
use flotilla_kv::indexes::{Batch, Query, Searched};
use flotilla_kv::rare::{Limit, simulate};
use flotilla_kv::{ArgsBuf, ReadOutcome, WHOLE_SHARD};
use flotilla_node_base::event::{ConnId, Event, MemoryUse, PortKind};
use flotilla_search::limits::WORK_MAX;
use flotilla_search::{Fetch, Verb};
use flotilla_shard::sharding::{Edit, ShardCount};
use flotilla_shard::{ShardId, slot_of};

use crate::testing::{CLIENT, Host};

const OTHER: ConnId = ConnId(77);
const CREATE: &str = "FT.CREATE i PREFIX 1 d SCHEMA t TAG u TAG w TEXT";
const COUNT: &str = "FT.SEARCH i @t:{x} LIMIT 0 0";

/// A node with the index `i`, and with this many documents that have the tag `x`.
fn host(shards: usize, documents: usize) -> Host {
    let mut host = Host::with_shards(shards, None, BTreeMap::new());
    let writes: Vec<_> = (0..documents).map(|number| format!("HSET d{number} t x")).collect();
    ask(&mut host, &writes.join(";"));
    assert_eq!(ask(&mut host, CREATE), "+OK");
    host
}

/// Sends commands between semicolons as one pipeline. Returns the replies that need no timer.
fn ask(host: &mut Host, commands: &str) -> String {
    let bytes = commands.replace(';', "\r\n") + "\r\n";
    host.tell(Event::Received { conn: CLIENT, bytes: bytes.as_bytes() });
    replies(host)
}

/// The replies so far, without the lengths of their strings and lists.
fn replies(host: &mut Host) -> String {
    let answer = host.take_answer();
    answer.lines().filter(|line| !line.starts_with(['$', '*'])).collect::<Vec<_>>().join(" ")
}

fn after_ms(host: &mut Host, span_ms: u64) -> String {
    host.wait(span_ms * 1_000);
    replies(host)
}

/// Runs the first job that waits. Returns whether the shard was free meanwhile.
fn run_job(host: &mut Host) -> bool {
    let mut job = host.jobs.remove(0);
    job.run();
    let is_search = job.is_search();
    host.node.finish_job(host.now, job);
    host.tell(Event::Wake);
    is_search
}

/// The read with which a node asks a shard for the first documents of an index.
fn read_of_all(index: IndexId) -> ArgsBuf {
    let words: Vec<&[u8]> = vec![b"name", b"*"];
    let query = Query { index, verb: Verb::Search, fetch: Fetch::All, statistics: None, words };
    Batch { queries: vec![query], work_max: WORK_MAX }.encode()
}

#[test]
fn search_sees_each_kind_of_write() {
    let host = &mut host(2, 2);
    for (write, keys) in [
        ("HSET d2 t x;HSET other t x", ":3 d0 d1 d2"),
        ("HSET d0 t y", ":2 d1 d2"),
        ("SET d1 text;SET d1 again", ":1 d2"),
        ("RENAME other d3", ":2 d2 d3"),
        ("MOVE d2 1", ":1 d3"),
        ("SWAPDB 0 1", ":1 d2"),
        ("EVAL \"redis.call('HSET','d4','t','x')\" 0", ":2 d2 d4"),
        ("SELECT 1;HSET d5 t x;FLUSHDB;SELECT 0", ":2 d2 d4"),
        ("EVAL \"redis.call('FLUSHALL') redis.call('HSET','d6','t','x')\" 0", ":1 d6"),
    ] {
        ask(host, write);
        assert_eq!(ask(host, "FT.SEARCH i @t:{x} NOCONTENT"), keys, "{write}");
    }
}

#[test]
fn search_finds_json_documents_under_nested_prefixes() {
    let host = &mut host(2, 1);
    ask(host, "FT.CREATE j ON JSON PREFIX 2 da e SCHEMA $.n AS n NUMERIC");
    ask(host, r#"JSON.SET da $ '{"n":1}';JSON.NUMINCRBY da $.n 1;HSET db t x"#);
    assert_eq!(ask(host, "FT.SEARCH j '@n:[2 2]'"), r#":1 da {"n":2}"#);
    assert_eq!(ask(host, COUNT), ":2");
}

#[test]
fn one_shard_and_five_give_equal_replies_on_both_ports() {
    let [one, five] = [1, 5].map(|shards| {
        let host = &mut host(shards, 0);
        ask(host, "HSET d1 w red,boat;HSET d2 w red,red;HSET d3 w boats t x;HSET d4 w sail t y");
        host.tell(Event::Closed { conn: CLIENT });
        let (remote, local) = ("127.0.0.1:5".to_owned(), "127.0.0.1:7001".to_owned());
        host.tell(Event::Accepted { conn: CLIENT, port_kind: PortKind::Cluster, remote, local });
        let groups = "FT.AGGREGATE i * GROUPBY 1 @t REDUCE COUNT 0";
        ask(host, &format!("FT.SEARCH i red|boat WITHSCORES LIMIT 1 2;FT.TAGVALS i t;{groups}"))
    });
    assert!(one.starts_with(":3 ") && !one.contains("-ERR"), "{one}");
    assert_eq!(one, five);
}

#[test]
fn expired_keys_and_fields_leave_the_index_before_they_are_purged() {
    let host = &mut host(1, 3);
    ask(host, "HSET d1 u x w stays;PEXPIRE d0 20");
    ask(host, "HPEXPIRE d1 20 FIELDS 1 u;HPEXPIRE d1 60 FIELDS 1 t;FLOTILLA EXPIRY PAUSE");
    for count in [":3", ":2", ":1"] {
        assert_eq!(ask(host, &format!("DEL none;{COUNT};DBSIZE")), format!(":0 {count} :3"));
        host.wait(40_000);
    }
}

#[test]
fn too_many_dirty_keys_make_a_new_build() {
    simulate(None, &[Limit::DirtyBytes]);
    let host = &mut host(1, 9);
    ask(host, "DEL d0 d1 d2 d3 d4 d5");
    assert_eq!(ask(host, COUNT), ":3");
}

#[test]
fn jobs_read_dirty_keys_in_slices() {
    simulate(None, &[Limit::DirtyBytes, Limit::IndexWork]);
    let host = &mut host(1, 0);
    host.node.facts.options.max_inline_elements = 0;
    host.holds_jobs = true;
    ask(host, "MULTI;HSET d0 t x;HSET d1 t x;HSET d2 t x;EXEC");
    host.tell(Event::Wake);
    run_job(host);
    assert!(!host.jobs.is_empty());
    host.holds_jobs = false;
    assert_eq!(after_ms(host, 1), "+OK +QUEUED +QUEUED +QUEUED :1 :1 :1");
    assert_eq!(ask(host, COUNT), ":3");
}

#[test]
fn search_reads_the_dirty_keys_first() {
    simulate(None, &[Limit::IndexWork]);
    let host = &mut host(1, 0);
    let large = "y".repeat(200_000);
    host.ask(&format!("HSET source t x w {large}"));
    let copies: Vec<_> = (0..5).map(|number| format!("COPY source d{number}")).collect();
    let replies = ask(host, &format!("MULTI;{};EXEC;{COUNT}", copies.join(";")));
    assert!(replies.ends_with(" :5"), "{replies}");
}

#[test]
fn search_waits_for_a_build_while_writes_go_on() {
    simulate(None, &[Limit::IndexWork]);
    let host = &mut host(1, 40);
    host.node.facts.options.max_inline_elements = 0;
    host.holds_jobs = true;
    assert_eq!(ask(host, &format!("FT.ALTER i SCHEMA ADD n NUMERIC;{COUNT} SORTBY n")), "+OK");
    for _ in 0..10 {
        run_job(host);
    }
    // This key has the lowest slot, and so lies behind the cursor.
    let first = (0..40).map(|it| format!("d{it}")).min_by_key(|key| slot_of(key.as_bytes()));
    host.ask_as(OTHER, &format!("DEL {}", first.expect("there are keys")));
    for _ in 0..5 {
        run_job(host);
    }
    assert_eq!([host.take_answer_of(OTHER), replies(host)], [":1\r\n", ""]);
    host.holds_jobs = false;
    assert_eq!(after_ms(host, 30), ":39");
}

#[test]
fn build_of_one_shard_holds_up_no_write_of_another() {
    let host = &mut host(2, 600);
    host.node.facts.options.max_inline_elements = 1_000;
    host.holds_jobs = true;
    let writes: Vec<_> = (0..8).map(|number| format!("HSET d{number} t y")).collect();
    ask(host, &format!("FT.ALTER i SCHEMA ADD n NUMERIC;{}", writes.join(";")));
    assert!(host.jobs.is_empty());
}

#[test]
fn build_advances_while_dirty_keys_are_left() {
    simulate(None, &[Limit::IndexWork]);
    let host = &mut host(1, 2);
    host.node.facts.options.max_inline_elements = 0;
    host.holds_jobs = true;
    // Each job reads one dirty key. The build skips those keys, and finds them in one table.
    ask(host, "FT.CREATE j PREFIX 2 d0 d1 SCHEMA t TAG");
    let writes: Vec<_> = (0..30).map(|number| format!("HSET d{{a}}{number} t x")).collect();
    ask(host, &format!("MULTI;{};EXEC", writes.join(";")));
    for _ in 0..10 {
        run_job(host);
    }
    let mut job = host.jobs.remove(0);
    job.run();
    host.node.finish_job(host.now, job);
    let replica = host.node.shards.replicas.get_mut(ShardId(1)).expect("the shard exists");
    let table = replica.machine_mut().expect("no job has the table");
    let searched = table.search(read_of_all(IndexId(2)).as_args(), None, u64::MAX, 1_000);
    assert!(matches!(searched, Searched::Reply(part) if part.starts_with(b"$")));
}

#[test]
fn build_pauses_at_the_memory_limit() {
    let host = &mut host(1, 3);
    let with_index = host.node.memory_share().tables;
    ask(host, "FT.DROPINDEX i");
    assert!(host.node.memory_share().tables < with_index);
    host.may_warn = true;
    let full = MemoryUse { used_bytes: 200 << 20, max_bytes: 200 << 20, ..MemoryUse::default() };
    host.tell(Event::Memory(full));
    assert!(ask(host, &format!("{CREATE};{COUNT}")).starts_with("+OK -OOM the index is not built"));
    assert!(ask(host, "FT.INFO i").contains("indexing :1 "));
    host.tell(Event::Memory(MemoryUse { max_bytes: 1 << 30, ..full }));
    assert_eq!(ask(host, COUNT), ":3");
}

#[test]
fn shard_takes_writes_during_a_scan_of_vectors() {
    let host = &mut host(1, 0);
    ask(host, "FT.CREATE v SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2");
    ask(host, "HSET near v aab@;HSET far v aax@");
    host.node.facts.options.max_inline_elements = 0;
    host.holds_jobs = true;
    ask(host, "FT.SEARCH v '*=>[KNN 1 @v $v]' NOCONTENT PARAMS 2 v aaa@ DIALECT 2");
    assert!(!run_job(host));
    host.node.facts.options.max_inline_elements = 10;
    let scan = host.jobs.pop().filter(crate::offload::Job::is_search);
    host.holds_jobs = false;
    host.ask_as(OTHER, "HSET near v aaz@");
    assert_eq!([host.take_answer_of(OTHER), replies(host)], [":0\r\n", ""]);
    host.jobs.extend(scan);
    assert_eq!(after_ms(host, 1), ":1 far");
}

#[test]
fn search_waits_for_all_parts_of_its_scan() {
    simulate(None, &[Limit::VectorScans]);
    let host = &mut host(1, 0);
    ask(host, "FT.CREATE v SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2");
    for letter in 'b'..='m' {
        ask(host, &format!("HSET {letter} v aa{letter}@"));
    }
    host.node.facts.options.max_inline_elements = 0;
    host.holds_jobs = true;
    ask(host, "FT.SEARCH v '*=>[KNN 1 @v $v]' NOCONTENT PARAMS 2 v aaa@ DIALECT 2");
    assert!(!run_job(host));
    let mut parts: Vec<_> = std::mem::take(&mut host.jobs);
    assert_eq!(parts.len(), 3);
    let first = parts.remove(0);
    host.holds_jobs = false;
    host.jobs.extend(parts);
    assert_eq!(after_ms(host, 1), "");
    host.jobs.push(first);
    assert_eq!(after_ms(host, 1), ":1 b");
}

#[test]
fn search_waits_while_a_merge_has_the_memory_for_parts() {
    let host = &mut host(1, 3);
    let reply = ask(host, "FT.SEARCH i *");
    simulate(None, &[Limit::Budget, Limit::LongReplyBytes]);
    host.node.facts.options.max_inline_elements = 0;
    host.holds_jobs = true;
    host.ask_as(OTHER, "FT.SEARCH i *");
    assert!(!run_job(host));
    let merge = host.jobs.pop().filter(crate::offload::Job::is_search);
    host.holds_jobs = false;
    assert_eq!(ask(host, "FT.SEARCH i *"), "");
    host.jobs.extend(merge);
    assert_eq!(after_ms(host, 30), reply);
}

#[test]
fn search_waits_for_room_in_the_request_queue() {
    let host = &mut host(1, 1);
    host.coordinate("FLOTILLA HOLD 9 1 1 2 WAIT 0;HSET d1 t x");
    host.ask_as(OTHER, COUNT);
    host.node.facts.options.max_pending_commands = 1;
    let next_reads: Vec<_> = host.node.next_reads().collect();
    ask(host, COUNT);
    assert!(host.node.next_reads().eq(next_reads));
    host.coordinate("FLOTILLA FINISH 9 1 1 COMMIT");
    assert_eq!(after_ms(host, 1), ":2");
}

#[test]
fn search_waits_for_a_transaction_that_may_have_committed() {
    let host = &mut host(1, 1);
    host.coordinate("FLOTILLA HOLD 9 1 1 2 WAIT 0;HSET d1 t x");
    assert_eq!(ask(host, COUNT), "");
    host.coordinate("FLOTILLA FINISH 9 1 1 COMMIT");
    assert_eq!(replies(host), ":2");
}

#[test]
fn search_waits_for_a_later_transaction_whose_key_has_expired() {
    let host = &mut host(1, 1);
    ask(host, "PEXPIRE d0 15");
    host.coordinate("FLOTILLA HOLD 9 1 1 2 WAIT 0;SET other 1");
    assert_eq!(ask(host, COUNT), "");
    host.coordinate("FLOTILLA HOLD 9 1 2 2 WAIT 0;PERSIST d0");
    host.wait(20_000);
    host.coordinate("FLOTILLA FINISH 9 1 1 COMMIT");
    host.coordinate("FLOTILLA FINISH 9 1 2 COMMIT");
    assert_eq!(replies(host), ":1");
}

/// Splits the only shard, and calls `meanwhile` until keys have moved.
fn split(host: &mut Host, meanwhile: impl Fn(&mut Host)) {
    host.node.edit_sharding(Edit::Shards(ShardCount::Fixed(2))).expect("the node leads shard 0");
    for _ in 0..100 {
        host.wait(100_000);
        meanwhile(host);
        if host.node.facts.data_shards.len() == 2 {
            return;
        }
    }
    panic!("the shard has not split");
}

#[test]
fn searches_count_each_key_once_during_a_split() {
    split(&mut host(1, 30), |host| {
        assert_eq!(ask(host, COUNT), ":30");
        assert!(ask(host, "FT.INFO i").contains("num_docs :30 "));
    });
}

#[test]
fn shard_refuses_a_search_of_an_old_map() {
    let host = &mut host(1, 3);
    split(host, |_| ());
    let replica = host.node.shards.replicas.get(ShardId(1)).expect("the shard exists");
    let table = replica.machine().expect("no job has the table");
    let outcome =
        table.try_read(read_of_all(IndexId(1)).as_args(), (WHOLE_SHARD, 0), 0, 99, &mut Vec::new());
    assert_eq!(outcome, Some(ReadOutcome::NotOwner));
}

#[test]
fn heavy_search_finds_the_keys_that_move_while_it_waits() {
    let host = &mut host(1, 0);
    ask(host, "FT.CREATE v SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2");
    for letter in 'b'..='z' {
        ask(host, &format!("HSET {letter} v aa{letter}@"));
    }
    let search = "FT.SEARCH v '*=>[KNN 25 @v $v]' NOCONTENT LIMIT 0 25 PARAMS 2 v aaa@ DIALECT 2";
    let all = ask(host, search);
    assert!(all.starts_with(":25 "), "{all}");

    let inline_elements = host.node.facts.options.max_inline_elements;
    host.node.facts.options.max_inline_elements = 0;
    host.holds_jobs = true;
    ask(host, search);
    assert!(!run_job(host));
    let scans = std::mem::take(&mut host.jobs);
    host.node.facts.options.max_inline_elements = inline_elements;
    host.holds_jobs = false;
    split(host, |_| ());
    assert_eq!(replies(host), "");
    host.jobs.extend(scans);
    assert_eq!(after_ms(host, 500), all);
}

#[test]
fn new_index_has_no_rows_of_its_namesake() {
    let host = &mut host(1, 2);
    // The table is away, and so never sees the catalog without the index.
    host.node.facts.options.max_inline_elements = 0;
    host.holds_jobs = true;
    host.ask_as(OTHER, "HSET e t x");
    assert_eq!(ask(host, "FT.DROPINDEX i;FT.CREATE i PREFIX 1 e SCHEMA t TAG"), "+OK +OK");
    host.holds_jobs = false;
    host.wait(1);
    assert_eq!(ask(host, COUNT), ":1");
}

#[test]
fn restarted_node_builds_its_indexes_again() {
    let mut host = host(2, 5).restart();
    host.wait(10_000);
    assert_eq!(ask(&mut host, COUNT), ":5");
}

#[test]
fn user_needs_all_keys_under_each_prefix() {
    let host = &mut host(1, 1);
    ask(host, "FT.CREATE both PREFIX 2 d e SCHEMA t TAG;FT.ALIASADD a both");
    for (keys, command, is_allowed) in [
        ("%R~d*", COUNT, true),
        ("%W~d*", COUNT, false),
        ("~d ~d0* ~d?*", COUNT, false),
        ("(~* +get)", COUNT, false),
        ("~d*", "FT.SEARCH both *", false),
        ("~d*", "FT.TAGVALS a t", false),
        ("~d*", "FT.ALIASUPDATE a i", false),
        ("~d*", "FT.CREATE all SCHEMA t TAG", false),
        ("~d* ~e*", "FT.SEARCH both *", true),
        ("%R~*", "FT.DROPINDEX i DD", false),
        ("~d*", "FT.DROPINDEX i DD", true),
    ] {
        assert_eq!(ask(host, &format!("ACL SETUSER u reset on nopass +@search {keys}")), "+OK");
        host.ask_as(OTHER, "AUTH u any");
        host.ask_as(OTHER, command);
        let reply = host.take_answer_of(OTHER);
        assert_eq!(!reply.starts_with("-NOPERM"), is_allowed, "{keys} {command}: {reply}");
    }
}

#[test]
fn command_list_names_the_commands_of_each_module() {
    let host = &mut host(1, 0);
    for (module, prefix) in [("search", "ft."), ("ReJSON", "json.")] {
        let names = ask(host, &format!("COMMAND LIST FILTERBY MODULE {module}"));
        assert_eq!(names, ask(host, &format!("COMMAND LIST FILTERBY PATTERN {prefix}*")));
    }
}

#[test]
fn wrong_uses_get_errors_that_name_the_cause() {
    let host = &mut host(1, 0);
    for (commands, error) in [
        (CREATE, "-Index already exists"),
        ("FT.INFO none", "-Unknown index name"),
        ("FT.DROPINDEX i NOW", "the only option is DD"),
        ("FT.ALIASADD a i;FT.ALIASADD a i", "-Alias already exists"),
        ("FT.ALIASADD a none", "-Unknown index name"),
        ("FT.ALIASADD b a", "is an alias itself"),
        ("FT.CREATE a SCHEMA t TAG", "an alias has this name"),
        ("ft.dictadd a b", "'FT.DICTADD': Flotilla's search has no spell checks"),
        ("FT.CONFIG HELP on_timeout", "more work Value fail"),
        ("FT.CONFIG SET DEFAULT_DIALECT 1;FT.CONFIG SET DEFAULT_DIALECT 2", "+OK -ERR DEFAULT_"),
        ("MULTI;FT._LIST;EXEC", "outside MULTI and EXEC -EXECABORT"),
        ("EVAL \"return redis.call('FT.INFO','i')\" 0", "not allowed from script"),
        ("SELECT 1;FT.CREATE j SCHEMA t TAG", "db != 0"),
    ] {
        let reply = ask(host, commands);
        assert!(reply.contains(error), "{commands}: {reply}");
    }
}
