//! Late pages, transactions of searches, timeouts and panics.

use std::collections::BTreeMap;

use flotilla_kv::execute::charged;
use flotilla_kv::rare::panic_after;
use flotilla_shard::sharding::Edit;

use super::{COUNT, OTHER, after_ms, ask, host, replies, run_job};
use crate::testing::Host;

/// A node whose index `p` has the documents `p00` to `p39`, each with its number and 50 kB.
fn host_with_pages(shards: usize) -> Host {
    let mut host = Host::with_shards(shards, None, BTreeMap::new());
    ask(&mut host, "FT.CREATE p PREFIX 1 p SCHEMA n NUMERIC SORTABLE");
    let padding = "x".repeat(50_000);
    for number in 0..40 {
        host.ask(&format!("HSET p{number:02} n {number} padding {padding}"));
    }
    host.wait(1_000);
    host.take_answer();
    host
}

#[test]
fn late_page_reads_only_the_documents_near_the_page() {
    for shards in [1, 3] {
        let host = &mut host_with_pages(shards);
        let mut work_of = |command: &str| {
            let before = charged();
            let reply = ask(host, command);
            assert!(reply.contains("n 35 padding") && !reply.contains("n 34 "), "{command}");
            charged() - before
        };
        let of_one_row = work_of("FT.SEARCH p '@n:[35 35]'");
        assert!(work_of("FT.SEARCH p * SORTBY n LIMIT 35 1") < 3 * of_one_row);
        assert!(work_of("FT.AGGREGATE p * LOAD * SORTBY 1 @n LIMIT 35 1") < 3 * of_one_row);
    }
}

#[test]
fn late_page_ends_although_each_round_meets_other_documents() {
    let host = &mut host_with_pages(3);
    host.node.facts.options.max_inline_elements = 0;
    host.holds_jobs = true;
    ask(host, "FT.SEARCH p * SORTBY n RETURN 1 n LIMIT 30 2");
    let mut lowest = 0;
    let reply = loop {
        assert!(lowest > -200, "the search starves");
        // The new keys share a shard, so that each write changes the shards' shares of the page.
        if run_job(host) {
            let reply = replies(host);
            if !reply.is_empty() {
                break reply;
            }
        } else if host.jobs.is_empty() || host.jobs.iter().all(crate::offload::Job::is_search) {
            let merges = std::mem::take(&mut host.jobs);
            host.holds_jobs = false;
            for _ in 0..4 {
                lowest -= 1;
                host.ask_as(OTHER, &format!("HSET p{{a}}{lowest} n {lowest}"));
            }
            host.holds_jobs = true;
            host.jobs = merges;
        }
    };
    // The total tells the state from which the page was read.
    let total: i64 = reply[1..].split(' ').next().and_then(|it| it.parse().ok()).expect("a total");
    assert!(total > 44, "the page needs more than two rounds: {reply}");
    let first = 30 - (total - 40);
    assert_eq!(reply, format!(":{total} p{first:02} n {first} p{0:02} n {0}", first + 1));
}

#[test]
fn transaction_of_searches_has_a_reply_or_an_error_for_each() {
    let host = &mut host(2, 3);
    ask(host, "HSET d0 w red");
    let searches = format!("{COUNT};FT.SEARCH none *;FT.SEARCH i red NOCONTENT;FT.TAGVALS i t");
    let reply = ask(host, &format!("MULTI;{searches};EXEC;DBSIZE"));
    let queued = "+OK +QUEUED +QUEUED +QUEUED +QUEUED";
    assert_eq!(reply, format!("{queued} :3 -ERR none: no such index :1 d0 x :3"));
}

#[test]
fn shard_answers_a_transaction_of_searches_in_one_job() {
    let host = &mut host(1, 3);
    host.node.facts.options.max_inline_elements = 0;
    host.holds_jobs = true;
    ask(host, &format!("MULTI;{COUNT};{COUNT};EXEC"));
    host.ask_as(OTHER, "DEL d0");
    host.holds_jobs = false;
    assert_eq!(after_ms(host, 10), "+OK +QUEUED +QUEUED :3 :3");
    assert_eq!(ask(host, COUNT), ":2");
}

#[test]
fn searches_stand_only_beside_searches_in_a_transaction() {
    let host = &mut host(1, 1);
    for (commands, error) in [
        (format!("MULTI;{COUNT};DEL d0;EXEC"), "can't mix searches"),
        (format!("MULTI;DEL d0;{COUNT};EXEC"), "can't mix searches"),
        ("MULTI;FT.CURSOR READ i 1;EXEC".to_owned(), "or use a cursor"),
        (format!("WATCH d0;MULTI;{COUNT};EXEC"), "send UNWATCH first"),
    ] {
        let reply = ask(host, &commands);
        assert!(reply.contains(error) && reply.contains("-EXECABORT"), "{commands}: {reply}");
    }
    assert_eq!(ask(host, COUNT), ":1");
}

#[test]
fn timeout_raises_the_limit_on_work_up_to_the_setting() {
    let host = &mut host(1, 0);
    ask(host, "FT.CREATE v SCHEMA n NUMERIC");
    let limit_of = |host: &Host, options: &str| {
        let index = host.node.shards.indexing.catalog().find(b"v").expect("the index exists");
        let words: Vec<&[u8]> = options.split(' ').map(str::as_bytes).collect();
        let verb = flotilla_search::Verb::Search;
        let member = flotilla_node_clients::search::member::Member::parse(
            &host.node.facts,
            index,
            verb,
            &words,
        );
        member.expect("the search is valid").gatherer.request().work_max() / 1_000_000
    };
    let timeouts = ["*", "* TIMEOUT 7", "* TIMEOUT 4000", "* TIMEOUT 99000", "* TIMEOUT 0"];
    assert_eq!(timeouts.map(|it| limit_of(host, it)), [1_000, 7, 4_000, 30_000, 30_000]);
    host.node.edit_sharding(Edit::SearchTimeoutMax(Some(2_000))).expect("the node leads shard 0");
    host.wait(1_000_000);
    assert_eq!(timeouts.map(|it| limit_of(host, it)), [1_000, 7, 2_000, 2_000, 2_000]);
}

#[test]
fn panic_in_any_step_fails_only_that_search() {
    for inline_elements in [0, 10_000] {
        let host = &mut host(2, 3);
        host.node.facts.options.max_inline_elements = inline_elements;
        // The steps are the parser, two shards, and the merge.
        let outcomes = [0, 1, 2, 3, 4].map(|steps| {
            panic_after(Some(steps));
            let reply = ask(host, COUNT) + &after_ms(host, 1);
            let has_panicked = panic_after(None).is_none();
            assert_eq!(ask(host, COUNT) + &after_ms(host, 1), ":3");
            assert!(reply == ":3" || reply.contains("failed by a bug"), "{reply}");
            (has_panicked, reply == ":3")
        });
        // A job repeats a merge that has failed on the event loop.
        let of_merge = (true, inline_elements > 0);
        assert_eq!(
            outcomes,
            [(true, false), (true, false), (true, false), of_merge, (false, true)]
        );
    }
}
