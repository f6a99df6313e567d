//! `FT.INFO` shows the progress of an index's first build, and waits for every later build.
//! After `FT.ALTER` the old index answers.

use flotilla_kv::rare::{Limit, simulate};
use flotilla_node_base::event::{Event, MemoryUse};
use flotilla_shard::{META, ShardId};

use super::{COUNT, CREATE, after_ms, ask, host, run_job};
use crate::testing::Host;

const DOCUMENTS: usize = 300;
const ALTER: &str = "FT.ALTER i SCHEMA ADD n NUMERIC";
const COMPLETE: &str = "num_docs :300 indexing :0";

/// A node with the index `i`, whose builds take many turns.
fn slow_host(shards: usize) -> Host {
    let mut host = host(shards, DOCUMENTS);
    slow_down(&mut host);
    host
}

fn slow_down(host: &mut Host) {
    host.node.facts.options.max_inline_elements = 100;
}

/// A node with the index `i`, whose builds advance only by [`run_job`].
fn stepping_host() -> Host {
    let mut host = host(1, DOCUMENTS);
    simulate(None, &[Limit::IndexWork]);
    host.node.facts.options.max_inline_elements = 0;
    host.holds_jobs = true;
    host
}

/// Sends `FT.INFO` to such a node, and lets the build go on. Returns the progress in the reply.
#[track_caller]
fn progress_between_jobs(host: &mut Host) -> String {
    assert_eq!(ask(host, "FT.INFO i"), "");
    for _ in 0..10 {
        run_job(host);
    }
    host.holds_jobs = false;
    progress_in(&after_ms(host, 100))
}

/// The entries of a reply to `FT.INFO` that tell how far the index is built.
#[track_caller]
fn progress_in(reply: &str) -> String {
    let value_of = |name| reply.split(' ').skip_while(|word| *word != name).nth(1).expect(reply);
    format!("num_docs {} indexing {}", value_of("+num_docs"), value_of("+indexing"))
}

/// Sends commands, and `FT.INFO` behind them. Returns the progress in that reply.
#[track_caller]
fn progress_after(host: &mut Host, commands: &str) -> String {
    let early = ask(host, &format!("{commands};FT.INFO i"));
    progress_in(&(early + " " + &after_ms(host, 100)))
}

/// Restarts a node whose data shards have snapshots, and loads only shard 0.
fn restarted_before_its_load() -> Host {
    let mut host = host(2, DOCUMENTS);
    // So much log makes each shard take a snapshot.
    for number in 0..20 {
        host.ask(&format!("SET padding{number} {}", "x".repeat(200 << 10)));
        host.wait(20_000);
    }
    host.wait(1_000_000);
    assert!(host.disk[&ShardId(1)].snapshot_index().0 > 0);
    let mut host = host.restart();
    slow_down(&mut host);
    while host.reads.front().is_some_and(|(shard, ..)| *shard == META) {
        host.read();
    }
    host
}

fn load(host: &mut Host) {
    assert!(!host.reads.is_empty());
    while !host.reads.is_empty() {
        host.read();
    }
}

#[test]
fn info_shows_the_progress_of_the_first_build() {
    let host = &mut slow_host(2);
    let progress = progress_after(host, &format!("FT.DROPINDEX i;{CREATE}"));
    assert!(progress.ends_with("indexing :1"), "{progress}");
    assert_eq!(progress_after(host, "PING"), COMPLETE);
}

/// The leader in between may have answered from the whole index.
#[test]
fn info_waits_for_a_first_build_that_began_in_an_earlier_term() {
    let host = &mut stepping_host();
    ask(host, &format!("FT.DROPINDEX i;{CREATE}"));
    let replica = host.node.shards.replicas.get_mut(ShardId(1)).expect("the shard exists");
    // Each term begins without that version.
    replica.lead.as_mut().expect("the node leads").catalog_version = None;
    assert_eq!(progress_between_jobs(host), COMPLETE);
}

#[test]
fn info_waits_for_the_build_after_a_restart() {
    let host = &mut restarted_before_its_load();
    assert_eq!(ask(host, "FT.INFO i"), "");
    load(host);
    assert_eq!(progress_in(&after_ms(host, 100)), COMPLETE);
}

/// The reply to `FT.INFO` after a restart with this much data under a limit of 200 MiB.
fn info_after_a_restart_with(used_bytes: u64) -> String {
    let host = &mut restarted_before_its_load();
    host.may_warn = true;
    host.tell(Event::Memory(MemoryUse {
        used_bytes,
        max_bytes: 200 << 20,
        ..MemoryUse::default()
    }));
    load(host);
    ask(host, "FT.INFO i") + &after_ms(host, 100)
}

#[test]
fn full_node_builds_its_indexes_after_a_restart() {
    assert_eq!(progress_in(&info_after_a_restart_with(200 << 20)), COMPLETE);
}

#[test]
fn info_fails_while_the_build_after_a_restart_lacks_memory() {
    let reply = info_after_a_restart_with(220 << 20);
    assert!(reply.starts_with("-OOM the index is not built"), "{reply}");
}

#[test]
fn info_waits_for_the_build_after_an_alteration_of_an_incomplete_index() {
    let host = &mut stepping_host();
    ask(host, "SWAPDB 0 1;SWAPDB 0 1");
    ask(host, ALTER);
    assert_eq!(progress_between_jobs(host), COMPLETE);
}

#[test]
fn info_shows_the_old_counts_during_an_alteration() {
    let host = &mut slow_host(2);
    assert_eq!(progress_after(host, ALTER), "num_docs :300 indexing :1");
    assert_eq!(progress_after(host, "PING"), COMPLETE);
}

#[test]
fn old_index_stays_current_while_the_altered_one_lacks_memory() {
    let host = &mut host(2, 5);
    ask(host, "HSET d0 n 1 a-b c");
    host.may_warn = true;
    let full = MemoryUse { used_bytes: 200 << 20, max_bytes: 200 << 20, ..MemoryUse::default() };
    host.tell(Event::Memory(full));
    ask(host, &format!("{ALTER};FT.ALTER i SCHEMA ADD a-b TAG;DEL d1;HDEL d2 t"));
    assert_eq!(ask(host, COUNT), ":3");
    let searches = ["FT.SEARCH i '@n:[1 1]' NOCONTENT", r"FT.SEARCH i @a\-b:{c} NOCONTENT"];
    for search in searches {
        assert!(ask(host, search).starts_with("-OOM the index is not built"), "{search}");
    }
    host.tell(Event::Memory(MemoryUse { max_bytes: 1 << 30, ..full }));
    assert_eq!(searches.map(|search| ask(host, search)), [":1 d0"; 2]);
}

#[test]
fn word_without_a_field_is_found_in_a_text_field_that_was_just_added() {
    let host = &mut slow_host(2);
    let mut replies =
        ask(host, "FT.ALTER i SCHEMA ADD v TEXT;HSET d0 v new;FT.SEARCH i new NOCONTENT");
    replies += &after_ms(host, 1_000);
    assert!(replies.ends_with(":1 d0"), "{replies}");
}

#[test]
fn info_waits_for_the_build_after_a_swap_of_databases() {
    assert_eq!(progress_after(&mut slow_host(2), "SWAPDB 0 1;SWAPDB 0 1"), COMPLETE);
}

#[test]
fn info_waits_for_the_build_after_too_many_dirty_keys() {
    let host = &mut slow_host(1);
    simulate(None, &[Limit::DirtyBytes]);
    let writes: Vec<_> = (0..9).map(|number| format!("HSET d{number} t y")).collect();
    assert_eq!(progress_after(host, &format!("MULTI;{};EXEC", writes.join(";"))), COMPLETE);
}

#[test]
fn costly_document_enters_its_index_when_the_level_rises_to_6() {
    let host = &mut Host::knowing(5);
    ask(host, "FT.CREATE i SCHEMA s GEOSHAPE FLAT");
    // Release 0.5.0 counts work for each pair of edges.
    let vertices: Vec<_> = (0..15_000_u64).map(|x| format!("{x} {}", x * x)).collect();
    host.ask_args(&["HSET", "large", "s", &format!("POLYGON(({}))", vertices.join(","))]);
    let search = "FT.SEARCH i * NOCONTENT";
    assert_eq!(ask(host, search), ":1 :0");
    host.node.facts.level = 6;
    after_ms(host, 1);
    assert_eq!(ask(host, search), ":1 large");
}

#[test]
fn synonyms_apply_at_once_without_a_build_and_end_with_their_index() {
    let host = &mut slow_host(2);
    let create = "FT.CREATE pets PREFIX 1 pet: SCHEMA name TEXT";
    progress_after(host, &format!("{create};HSET pet:1 name dog"));
    assert_eq!(progress_after(host, "FT.SYNUPDATE i group one two"), COMPLETE);
    let reply = ask(host, "FT.SYNUPDATE pets g dog hound;FT.SEARCH pets hound NOCONTENT");
    assert!((reply + &after_ms(host, 100)).contains("pet:1"));
    assert!(ask(host, "FT.SYNDUMP pets").contains("hound"));
    let reply = ask(host, &format!("FT.DROPINDEX pets;{create};FT.SYNDUMP pets"));
    assert!(!(reply + &after_ms(host, 100)).contains("hound"));
}
