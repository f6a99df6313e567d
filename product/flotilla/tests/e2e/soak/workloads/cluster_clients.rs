//! A cluster client, on the keys of the other workloads.

use std::collections::BTreeSet;

use super::Workload;
use crate::soak::ledger::Ledger;
use crate::soak::session::{Outcome, Session, Setback, claim, elements, number, text};

/// Nodes may disagree on a primary during a fault.
const REDIRECTS_MAX: usize = 3;

pub(super) fn workload() -> Workload {
    Workload::new("cluster clients", 5, read_at_primary)
}

/// Follows `MOVED` to a key's primary, which must have every acknowledged write.
fn read_at_primary(session: &mut Session, ledger: &Ledger) -> Outcome {
    let least = ledger.counts().get("types").map_or(0, |count| count.least);
    let mut client = session.another().with_cluster_ports();
    for _ in 0..=REDIRECTS_MAX {
        let reply = client.exchange(&[vec!["STRLEN", "trail"]])?.remove(0);
        let moved = reply.as_error().and_then(|it| it.strip_prefix("MOVED ")?.split_once(' '));
        if let Some((_, address)) = moved {
            client = client.with_node(address.to_owned());
            continue;
        }
        let length = number(&client.judge(reply)?)?;
        claim!(length >= least, "{} has a trail of {length}, below {least}", client.address);
        return Ok(());
    }
    Err(Setback::Idle)
}

/// In a calm cluster, the primaries together list each key once.
pub(in crate::soak) fn primaries_list_all_keys(session: &mut Session) -> Outcome {
    let map = session.run("CLUSTER SLOTS")?;
    let mut primaries = BTreeSet::new();
    for range in elements(&map) {
        let primary = elements(&elements(range)[2]);
        primaries.insert(format!("{}:{}", text(&primary[0]), number(&primary[1])?));
    }
    let mut listed = 0;
    for address in primaries {
        listed += elements(&session.another().with_node(address).run("KEYS *")?).len();
    }
    let all = elements(&session.run("KEYS *")?).len();
    // A key may expire meanwhile, or a leader may change.
    if listed != all {
        return Err(Setback::NotApplied(format!("the primaries list {listed} of {all} keys")));
    }
    Ok(())
}
