//! Indexes keep to the time of a turn and to the memory of their node.

use flotilla_kv::execute::charged;
use flotilla_node_base::event::{Event, MemoryUse};
use flotilla_shard::ShardId;

use super::{COUNT, after_ms, ask, host};
use crate::testing::Host;

/// A text of distinct words.
fn words(count: usize) -> String {
    (0..count).map(|number| format!("{number:x}")).collect::<Vec<_>>().join(",")
}

fn limit_memory(host: &mut Host, used_bytes: u64, max_bytes: u64) {
    host.may_warn = true;
    host.tell(Event::Memory(MemoryUse { used_bytes, max_bytes, ..MemoryUse::default() }));
}

#[test]
fn short_write_with_many_aliases_goes_to_a_job() {
    let host = &mut host(1, 0);
    let aliases: Vec<_> = (0..30).map(|number| format!("w AS w{number} TEXT NOSTEM")).collect();
    ask(host, &format!("FT.CREATE many PREFIX 1 e SCHEMA {}", aliases.join(" ")));
    host.holds_jobs = true;
    for write in [format!("HSET e w {}", words(500)), "DEL e".to_owned()] {
        let before = charged();
        ask(host, &write);
        assert!(charged() - before < 10_000_000);
        assert_eq!(host.jobs.len(), 1);
        super::run_job(host);
    }
}

#[test]
fn merge_counts_work_for_each_value_of_its_parts() {
    const TAGS: usize = 500;
    let groups = "FT.AGGREGATE i * LOAD 1 @t APPLY split(@t) AS s GROUPBY 1 @s LIMIT 0 1";
    for search in ["FT.TAGVALS i t", groups] {
        let host = &mut host(1, 0);
        ask(host, &format!("HSET d0 t {};{COUNT}", words(TAGS)));
        host.node.facts.options.max_inline_elements = 0;
        host.holds_jobs = true;
        ask(host, search);
        assert!(!super::run_job(host));
        let mut merge =
            host.jobs.pop().filter(crate::offload::Job::is_search).expect("a job merges");
        let before = charged();
        merge.run();
        assert!(charged() - before > 100 * TAGS as u64, "{search}");
    }
}

#[test]
fn build_skips_the_dirty_keys_ahead_of_its_cursor() {
    let host = &mut host(1, 0);
    // The tags `a` and `b` have a late and an early slot.
    ask(host, &format!("HSET source w {};HSET e{{b}} w first", words(1_000)));
    limit_memory(host, 200 << 20, 200 << 20);
    ask(host, "FT.CREATE paused PREFIX 1 e SCHEMA w TEXT");
    let before = charged();
    assert_eq!(ask(host, "RENAME source e{a}"), "+OK");
    assert!(charged() - before < 1_000_000);
    limit_memory(host, 200 << 20, 1 << 30);
    assert_eq!(ask(host, "FT.SEARCH paused ff NOCONTENT"), ":1 e{a}");
}

#[test]
fn index_growth_refuses_writes_before_the_next_measurement() {
    let host = &mut host(1, 0);
    limit_memory(host, 0, 200_000);
    let room = host.node.shards.index_write_room();
    assert_eq!(ask(host, &format!("HSET d0 t x w {}", words(3_000))), ":2");
    assert!(ask(host, "HSET d1 t x").starts_with("-OOM command not allowed"));
    assert_eq!(ask(host, COUNT), ":1");
    assert!(host.node.shards.index_write_room() < room);
}

#[test]
fn document_beyond_the_hard_stop_waits_outside_its_index() {
    for cure in ["DEL d1", "CONFIG SET maxmemory 1gb"] {
        let host = &mut host(1, 1);
        ask(host, &format!("HSET d0 u y;HSET source t x w {}", words(1_000)));
        limit_memory(host, 300 << 20, 200 << 20);
        // A document that shrinks needs no room.
        assert_eq!(ask(host, &format!("HDEL d0 u;{COUNT}")), ":1 :1");
        let reply = ask(host, &format!("RENAME source d1;{COUNT}"));
        assert!(reply.starts_with("+OK -OOM the index is not built"), "{reply}");
        let replica = host.node.shards.replicas.get(ShardId(1)).expect("the shard exists");
        assert!(replica.table_figures().index_bytes < 10_000);
        ask(host, cure);
        let count = ask(host, COUNT) + &after_ms(host, 10);
        assert_eq!(count, if cure == "DEL d1" { ":1" } else { ":2" });
    }
}

#[test]
fn work_per_byte_follows_the_documents() {
    let host = &mut host(1, 0);
    let work = |host: &Host, key: &[u8]| host.node.shards.index_work_per_byte(key);
    assert_eq!([work(host, b"d0"), work(host, b"e0")], [300, 0]);
    host.ask(&format!("HSET d0 padding {}", "y".repeat(100_000)));
    assert!((1..30).contains(&work(host, b"d0")));
}
