//! JSON documents that change in the same transactions and scripts as the accounts.

use super::Workload;
use crate::soak::ledger::Ledger;
use crate::soak::session::{Outcome, Session, claim, elements};

/// Transfers between two accounts, and counts that in a document and its copy.
const SCRIPT: &str = "\
    redis.call('INCRBY', KEYS[1], -1) \
    redis.call('HINCRBY', KEYS[2], 'balance', 1) \
    local count = redis.call('JSON.NUMINCRBY', KEYS[3], '.count', 1) \
    redis.call('JSON.MSET', KEYS[4], '$.count', count, KEYS[3], '$.by', '[]') \
    return redis.call('HINCRBY', KEYS[5], 'documents', 1)";
const KEYS: &str = "5 account:string account:hash journal journal:copy counts";

pub(super) fn workloads() -> Vec<Workload> {
    vec![Workload::new("JSON documents", 3, step)]
}

fn step(session: &mut Session, ledger: &Ledger) -> Outcome {
    let commands = [
        "HINCRBY counts documents 1",
        r#"JSON.SET journal $ {"count":0,"by":[]} NX"#,
        "JSON.NUMINCRBY journal $.count 1",
        &format!("JSON.ARRAPPEND journal $.by {}", session.step),
        "COPY journal journal:copy REPLACE",
    ];
    ledger.count("documents", || Ok(session.transaction(&commands)?.remove(0)))?;
    ledger.count("documents", || session.run_with("EVAL", SCRIPT, KEYS))?;
    let counts = session.run("JSON.MGET journal journal:copy .count")?;
    let are_equal = matches!(elements(&counts), [original, copy] if original == copy);
    claim!(are_equal, "the journal and its copy count {counts:?}");
    Ok(())
}
