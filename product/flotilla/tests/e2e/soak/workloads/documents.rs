//! JSON documents that change in the same transactions and scripts as the accounts.
//!
//! The journal is long enough to be in pieces. It counts each step twice: in its total, and on one
//! of its pages.

use super::Workload;
use crate::soak::ledger::Ledger;
use crate::soak::session::{Outcome, Session, claim, elements, text};

/// Transfers between two accounts, and counts that in a document and its copy.
const SCRIPT: &str = "\
    redis.call('INCRBY', KEYS[1], -1) \
    redis.call('HINCRBY', KEYS[2], 'balance', 1) \
    local count = redis.call('JSON.NUMINCRBY', KEYS[3], '.count', 1) \
    redis.call('JSON.NUMINCRBY', KEYS[3], '$.pages[-1].count', 1) \
    redis.call('JSON.MSET', KEYS[4], '$.count', count, KEYS[3], '$.by', '[]') \
    return redis.call('HINCRBY', KEYS[5], 'documents', 1)";
const KEYS: &str = "5 account:string account:hash journal journal:copy counts";
const PAGES: u64 = 60;
const PAGE_BYTES: usize = 300;

pub(super) fn workload(pauses: u32) -> Workload {
    Workload::new("JSON documents", pauses, step)
}

fn step(session: &mut Session, ledger: &Ledger) -> Outcome {
    let page = format!(r#"{{"count":0,"text":"{}"}}"#, "x".repeat(PAGE_BYTES));
    let pages = vec![page; PAGES as usize].join(",");
    let commands = [
        "HINCRBY counts documents 1",
        &format!(r#"JSON.SET journal $ {{"count":0,"by":[],"pages":[{pages}]}} NX"#),
        "JSON.NUMINCRBY journal $.count 1",
        &format!("JSON.NUMINCRBY journal $.pages[{}].count 1", session.step % PAGES),
        &format!("JSON.ARRAPPEND journal $.by {}", session.step),
        "COPY journal journal:copy REPLACE",
    ];
    ledger.count("documents", || Ok(session.transaction(&commands)?.remove(0)))?;
    ledger.count("documents", || session.run_with("EVAL", SCRIPT, KEYS))?;
    let counts = session.run("JSON.MGET journal journal:copy .count")?;
    let are_equal = matches!(elements(&counts), [original, copy] if original == copy);
    claim!(are_equal, "the journal and its copy count {counts:?}");
    let counts = session.run("JSON.GET journal $..count")?;
    let numbers: Vec<u64> = serde_json::from_str(text(&counts)).unwrap_or_default();
    let adds_up = numbers.split_first().is_some_and(|(all, each)| *all == each.iter().sum::<u64>());
    claim!(adds_up, "the journal and its pages count {numbers:?}");
    Ok(())
}
