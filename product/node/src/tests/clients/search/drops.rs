//! A flush, and `FT.DROPINDEX … DD`, delete keys and drop indexes in one step.

use std::collections::BTreeMap;

use flotilla_kv::rare::{Limit, simulate};
use flotilla_node_base::event::ConnId;
use flotilla_shard::{META, ShardId};

use super::permissions::stall;
use super::{COUNT, CREATE, OTHER, after_ms, ask, host, run_job, split};
use crate::testing::Host;

const DROPS: [(&str, usize); 6] = [
    ("FT.DROPINDEX i", 6),
    ("FT.DROPINDEX a DD", 1),
    ("FT.DROP i ''", 1),
    ("FT.DROP i KEEPDOCS", 6),
    ("FLUSHDB", 0),
    ("FLUSHALL", 0),
];

/// Like [`host`] with one shard, at feature level 5.
fn host_of_level_5(documents: usize) -> Host {
    let mut host = Host::knowing(5);
    let writes: Vec<_> = (0..documents).map(|number| format!("HSET d{number} t x")).collect();
    ask(&mut host, &writes.join(";"));
    assert_eq!(ask(&mut host, CREATE), "+OK");
    host
}

#[test]
fn drops_and_flushes_remove_indexes_and_aliases() {
    simulate(None, &[Limit::DroppedKeys]);
    for (drop, keys) in DROPS {
        let hosts: [fn() -> Host; 3] = [|| host(1, 5), || host(2, 5), || host_of_level_5(5)];
        for new_host in hosts {
            let host = &mut new_host();
            assert_eq!(ask(host, "SET d text;FT.ALIASADD a i;FT._LIST"), "+OK +OK i");
            let expected = format!("+OK :{keys} -ERR i: no such index -Alias does not exist");
            let commands = format!("{drop};FT._LIST;DBSIZE;{COUNT};FT.ALIASDEL a");
            assert_eq!(ask(host, &commands), expected);
        }
    }
}

#[test]
fn flush_in_a_transaction_drops_the_indexes() {
    for shards in [1, 2] {
        // `DBSIZE` makes the transaction an exclusive call.
        for (beside, reply) in [("HSET d9 t x", ":1"), ("DBSIZE", ":0")] {
            let host = &mut host(shards, 5);
            let replies = ask(host, &format!("MULTI;FLUSHDB;{beside};EXEC;{COUNT};{CREATE}"));
            assert_eq!(
                replies,
                format!("+OK +QUEUED +QUEUED +OK {reply} -ERR i: no such index +OK")
            );
            assert_eq!(ask(host, COUNT), reply);
        }
    }
}

#[test]
fn failed_flush_keeps_the_indexes() {
    let host = &mut host(2, 5);
    assert_eq!(ask(host, &format!("FLUSHALL NOW;{COUNT}")), "-ERR syntax error :5");
}

#[test]
fn deletion_spares_the_keys_that_the_index_lacks() {
    let host = &mut Host::with_shards(2, None, BTreeMap::new());
    ask(host, "FT.CREATE i PREFIX 1 d SCHEMA n NUMERIC;HSET d0 n 1;HSET d1 n wrong;SET d2 1");
    ask(host, "HSET e n 1;JSON.SET d3 $ 1;SELECT 1;HSET d4 n 1;SELECT 0");
    let replies = ask(host, "FT.DROPINDEX i DD;EXISTS d0;EXISTS d1 d2 d3 e;SELECT 1;DBSIZE");
    assert_eq!(replies, "+OK :0 :4 +OK :1");
}

#[test]
fn reader_sees_all_documents_or_none_during_a_deletion() {
    simulate(None, &[Limit::DroppedKeys]);
    let host = &mut host(2, 40);
    host.node.facts.options.max_inline_elements = 0;
    host.holds_jobs = true;
    host.ask_as(OTHER, "FT.DROPINDEX i DD");
    let keys: Vec<_> = (0..40).map(|number| format!("d{number}")).collect();
    let readers = (100..130).map(ConnId);
    for reader in readers.clone() {
        host.ask_as(reader, &format!("EXISTS {}", keys.join(" ")));
        if !host.jobs.is_empty() {
            run_job(host);
        }
    }
    host.holds_jobs = false;
    while !host.jobs.is_empty() {
        run_job(host);
    }
    after_ms(host, 200);
    assert_eq!(host.take_answer_of(OTHER), "+OK\r\n");
    for reader in readers {
        let count = host.take_answer_of(reader);
        assert!(matches!(&*count, ":0\r\n" | ":40\r\n"), "{count}");
    }
}

#[test]
fn deletion_announces_each_key() {
    let host = &mut host(2, 8);
    ask(host, "CONFIG SET notify-keyspace-events Eg");
    host.ask_as(OTHER, "SUBSCRIBE __keyevent@0__:del");
    after_ms(host, 100);
    assert_eq!(ask(host, "FT.DROPINDEX i DD") + &after_ms(host, 100), "+OK");
    assert_eq!(host.take_answer_of(OTHER).matches("message").count(), 8);
}

#[test]
fn late_deletion_spares_the_keys_of_a_dropped_index() {
    let host = &mut host(2, 5);
    stall(host, META);
    host.ask_as(ConnId(100), "FT.DROPINDEX i");
    host.ask_as(OTHER, "FT.DROPINDEX i DD");
    after_ms(host, 100);
    assert_eq!(host.take_answer_of(OTHER), "-Unknown Index name\r\n");
    host.ask_as(OTHER, "DBSIZE");
    assert_eq!(host.take_answer_of(OTHER), ":5\r\n");
}

#[test]
fn deletion_in_pages_stays_with_its_index_when_it_starts_over() {
    simulate(None, &[Limit::DroppedKeys]);
    let host = &mut host_of_level_5(5);
    ask(host, "FT.CREATE other PREFIX 1 e SCHEMA t TAG;HSET e0 t x;FT.ALIASADD a i");
    stall(host, ShardId(1));
    host.ask_as(OTHER, "FT.DROPINDEX a DD");
    // The new definition makes the deletion start over after its first page.
    assert_eq!(ask(host, "FT.ALIASUPDATE a other;FT.ALTER i SCHEMA ADD n NUMERIC"), "+OK +OK");
    after_ms(host, 100);
    assert_eq!(host.take_answer_of(OTHER), "+OK\r\n");
    assert_eq!(ask(host, "FT._LIST;KEYS *"), "other e0");
}

#[test]
fn deletion_in_pages_goes_on_after_a_split() {
    simulate(None, &[Limit::DroppedKeys]);
    let host = &mut host_of_level_5(40);
    ask(host, "FT.CREATE other PREFIX 1 e SCHEMA t TAG;HSET e0 t x;FT.ALIASADD a i");
    host.node.facts.options.max_inline_elements = 0;
    host.holds_jobs = true;
    host.ask_as(OTHER, "FT.DROPINDEX a DD");
    for _ in 0..6 {
        run_job(host);
    }
    assert_eq!(ask(host, "FT.ALIASUPDATE a other"), "+OK");
    // The deletion advances by one job at a time, and so outlasts the split.
    split(host, |host| {
        for _ in 0..host.jobs.len() {
            run_job(host);
        }
    });
    host.holds_jobs = false;
    after_ms(host, 200);
    assert_eq!(host.take_answer_of(OTHER), "+OK\r\n");
    assert_eq!(ask(host, "FT._LIST;KEYS *"), "other e0");
}
