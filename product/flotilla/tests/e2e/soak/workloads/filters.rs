//! Filters of several pieces, which get each step's number in one transaction with a counter.

use super::Workload;
use crate::soak::ledger::Ledger;
use crate::soak::session::{Outcome, Session, claim, elements, number};

/// The position of the number of items in the reply of `CF.INFO`.
const ITEMS_AT: usize = 7;

pub(super) fn workload() -> Workload {
    Workload::new("filters", 3, step)
}

fn step(session: &mut Session, ledger: &Ledger) -> Outcome {
    let item = session.step;
    let commands = [
        "HINCRBY counts filters 1",
        &format!("BF.INSERT seen:bloom CAPACITY 50 ERROR 1e-9 EXPANSION 10 ITEMS {item}"),
        &format!("CF.INSERT seen:cuckoo CAPACITY 50000 ITEMS {item}"),
        "COPY seen:bloom seen:copy REPLACE",
    ];
    ledger.count("filters", || Ok(session.transaction(&commands)?.remove(0)))?;
    let exists = format!("BF.EXISTS seen:copy {item}");
    let replies = session.transaction(&["HGET counts filters", "CF.INFO seen:cuckoo", &exists])?;
    let steps = number(&replies[0])?;
    let items = number(&elements(&replies[1])[ITEMS_AT])?;
    claim!(items == steps, "the cuckoo filter has {items} items after {steps} steps");
    claim!(number(&replies[2])? == 1, "the copy of the Bloom filter lacks the item {item}");
    Ok(())
}
