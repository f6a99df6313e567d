//! Reads the shared keys at one moment, and checks the sums that every workload keeps.

use std::collections::BTreeMap;

use super::ledger::{Counts, Ledger};
use super::session::{Outcome, Session, claim, elements, number, text};
use super::workloads::{PLAYERS, TOKENS, reports};

/// Each sum: its name, the commands whose replies are added, and what they come to.
const SUMS: [(&str, &[&str], Total); 9] = [
    (
        "the balances",
        &[
            "GET account:string",
            "GET account:quiet",
            "HGET account:hash balance",
            "ZSCORE account:zset balance",
            "BITFIELD_RO account:bits GET i64 0",
        ],
        Total::Constant(0),
    ),
    (
        "the delayed, queued, taken and finished jobs",
        &["ZCARD jobs:delayed", "LLEN jobs:queued", "LLEN jobs:taken", "BITCOUNT jobs:done"],
        Total::Count("jobs"),
    ),
    (
        "the open and finished events",
        &["XLEN events", "BITCOUNT events:done"],
        Total::Count("events"),
    ),
    ("the players and their fees", &["ZCARD ranking", "GET fees"], Total::Constant(PLAYERS)),
    ("the players with points", &["ZCOUNT ranking 1 +inf"], Total::Count("ranking")),
    ("the bytes of the trail", &["STRLEN trail"], Total::Count("types")),
    ("the tokens", &["SCARD tokens:left", "SCARD tokens:right"], Total::Constant(TOKENS)),
    ("the keys that only strangers write", &["EXISTS forbidden"], Total::Constant(0)),
    ("the keys of other types", &["EXISTS places", "PFCOUNT visitors"], Total::Constant(2)),
];

/// The sum of a workload that needs feature level 4, and so is not in every soak.
const JOURNAL: (&str, &[&str], Total) =
    ("the steps in the journal", &["JSON.GET journal .count"], Total::Count("documents"));

enum Total {
    Constant(i64),
    /// A field of the hash `counts`.
    Count(&'static str),
}

/// Checks data that has everything that was acknowledged when the ledger had the counts `before`.
pub(super) fn check(session: &mut Session, ledger: &Ledger, before: &Counts) -> Outcome {
    let mut sums = Vec::from(SUMS);
    sums.extend(before.contains_key("documents").then_some(JOURNAL));
    let reads = reports::reads(ledger);
    let mut commands: Vec<&str> = reads.iter().map(String::as_str).collect();
    for (_, terms, _) in &sums {
        commands.extend_from_slice(terms);
    }
    commands.push("HGETALL counts");
    let replies = session.transaction(&commands)?;
    let mut counts = BTreeMap::new();
    for pair in elements(replies.last().expect("each command has a reply")).chunks(2) {
        counts.insert(text(&pair[0]), number(&pair[1])?);
    }
    let count = |field: &str| counts.get(field).copied().unwrap_or(0);
    for (field, after) in ledger.counts() {
        let allowed = before.get(field).map_or(0, |it| it.least)..=after.most;
        claim!(allowed.contains(&count(field)), "{field} counts {}, not {allowed:?}", count(field));
    }
    let (documents, replies) = replies.split_at(reads.len());
    if !documents.is_empty() {
        reports::check(documents, count)?;
    }
    let mut replies = replies.iter();
    for (name, commands, total) in sums {
        let terms: Vec<i64> =
            replies.by_ref().take(commands.len()).map(number).collect::<Outcome<_>>()?;
        let total = match total {
            Total::Constant(total) => total,
            Total::Count(field) => count(field),
        };
        claim!(terms.iter().sum::<i64>() == total, "{name} are {terms:?}, in all not {total}");
    }
    Ok(())
}
