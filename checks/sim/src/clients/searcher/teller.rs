//! The client that moves amounts between accounts while the searcher adds them up.
//!
//! A transfer is atomic, so the balances always add up to 0, whichever transfers have failed. Below
//! feature level 6 a search reads each shard at its own moment, so runs with old programs keep each
//! transfer within one slot.

use std::collections::BTreeSet;

use flotilla_node::PortKind;
use flotilla_resp::Value;

use super::property;
use crate::clients::poller::Poller;
use crate::clock::{MILLI, Micros};
use crate::cluster::Cluster;
use crate::features::Feature;
use crate::mixed::PREFIX;
use crate::network::{Party, Piece};
use crate::random::Random;

/// The usual time between two transfers. Some of them fall between the rounds of a search.
const PACE: Micros = 15 * MILLI;
const BANKS: u64 = 3;
const ACCOUNTS_PER_BANK: u64 = 3;

/// Transactions whose replies together have one row for each account or group of accounts.
const AUDITS: [&[&str]; 3] = [
    &[
        "FT.AGGREGATE accounts @balance:[-inf+0] GROUPBY 0 REDUCE SUM 1 @balance AS balance",
        "FT.AGGREGATE accounts @balance:[1+inf] GROUPBY 0 REDUCE SUM 1 @balance AS balance",
    ],
    &[
        "FT.SEARCH accounts * SORTBY balance LIMIT 0 5",
        "FT.SEARCH accounts * SORTBY balance LIMIT 5 2",
        "FT.SEARCH accounts * SORTBY balance LIMIT 7 2",
    ],
    &[
        "FT.AGGREGATE accounts * LOAD * SORTBY 1 @balance LIMIT 0 7",
        "FT.AGGREGATE accounts * LOAD * SORTBY 1 @balance LIMIT 7 2",
    ],
];

/// The client.
#[derive(Debug)]
pub(in crate::clients) struct Teller {
    pub(in crate::clients) poller: Poller<()>,
}

impl Teller {
    pub(in crate::clients) fn start(cluster: &mut Cluster) -> Self {
        let poller = Poller::new(Party::Teller);
        // A run with flushes may also evict single accounts.
        if cluster.config.features.has(Feature::Search) && !cluster.config.has_flushes() {
            poller.wake_after(cluster, PACE);
        }
        Self { poller }
    }

    pub(in crate::clients) fn poll(&mut self, cluster: &mut Cluster) {
        if !cluster.is_in_fault_phase() {
            return self.poller.hang_up(cluster);
        }
        self.poller.wake_after(cluster, PACE);
        let machine = cluster.random.position(cluster.machines.len());
        if !self.poller.connect(cluster, machine, PortKind::Plain) {
            return;
        }
        let random = &mut cluster.random;
        let home = random.below(BANKS);
        let may_span_shards = cluster.config.old_percent == 0;
        let amount = 1 + random.below(100);
        let [debit, credit] = ["-", ""].map(|sign| {
            let bank = if may_span_shards { random.below(BANKS) } else { home };
            let account = random.below(ACCOUNTS_PER_BANK);
            // The sessions count the events of `HINCRBY`, and know only their own commands.
            format!("HINCRBYFLOAT {PREFIX}account:{{{bank}}}{account} balance {sign}{amount}")
        });
        let transfer = ["MULTI".to_owned(), debit, credit, "EXEC".to_owned()];
        self.poller.send(cluster, transfer.map(|line| (line, ())));
    }

    pub(in crate::clients) fn receive(&mut self, id: u64, piece: Piece) {
        self.poller.receive(id, piece);
        while self.poller.take().is_some() {}
    }
}

/// The command that creates the index of the accounts.
pub(super) fn create_index() -> String {
    format!("FT.CREATE accounts PREFIX 1 {PREFIX}account: SCHEMA balance NUMERIC")
}

/// Draws the searches of an audit.
pub(super) fn draw_audit(random: &mut Random) -> &'static [&'static str] {
    AUDITS[random.position(AUDITS.len())]
}

/// Checks that the replies of an audit have no key twice, and balances that add up to 0.
pub(super) fn check_audit(replies: &[Value]) -> Result<(), String> {
    let mut keys = BTreeSet::new();
    let mut sum = 0;
    for reply in replies {
        let Value::Array(elements) = reply else { return Err(format!("an audit gets {reply:?}")) };
        for element in &elements[1..] {
            if element.as_bytes().is_some_and(|key| !keys.insert(key)) {
                return Err(format!("the pages of one transaction repeat a key: {replies:?}"));
            }
            sum += property(element, "balance").and_then(|it| it.parse::<i64>().ok()).unwrap_or(0);
        }
    }
    if sum != 0 {
        return Err(format!("the balances of one transaction add up to {sum}: {replies:?}"));
    }
    Ok(())
}
