//! `cargo xtask allocations`: the allocations of a SET, by node.
//!
//! A turn has a fixed cost, so turns of two sizes are measured, and their difference is the cost of
//! the additional SETs. The table must allocate the entry of a new key; everything else is
//! overhead. The gate therefore counts a node's allocations minus those of its table alone.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context as _, ensure};

use super::bounds::{Measure, number, settle};
use super::build;

/// The benchmark's names for its kinds of keys.
const KEYS: [&str; 2] = ["overwritten", "new"];

/// The average allocations of a turn in one node or table.
#[derive(Clone, Debug, PartialEq)]
struct Asked {
    keys: String,
    who: String,
    commands: u32,
    times: f64,
    bytes: f64,
}

/// Runs the verb. With `write`, records the result as the new bound.
pub(crate) fn run(write: bool) -> anyhow::Result<()> {
    // Optimization takes minutes, and does not change the counts.
    let program = build("allocations", "--workspace --profile dev")?;
    let output = Command::new(&program).output().context("can't run the bench")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let asked = parse(&String::from_utf8_lossy(&output.stdout))?;
    let sizes: BTreeSet<u32> = asked.iter().map(|asked| asked.commands).collect();
    ensure!(sizes.len() == 2, "expected turns of two sizes, got {sizes:?}");
    print(&asked);
    settle(&measures(&asked), write)
}

/// Reads lines of `keys who commands times bytes`.
fn parse(text: &str) -> anyhow::Result<Vec<Asked>> {
    let parsed = |line: &str| {
        let mut words = line.split(' ');
        let (keys, who) = (words.next()?.to_owned(), words.next()?.to_owned());
        let commands = words.next()?.parse().ok()?;
        let (times, bytes) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some(Asked { keys, who, commands, times, bytes })
    };
    let lines = text.lines();
    lines
        .map(|line| {
            parsed(line).with_context(|| format!("unexpected output of the benchmark: '{line}'"))
        })
        .collect()
}

fn print(all: &[Asked]) {
    println!("| allocations of a turn, SETs of 64 bytes | SETs | times | bytes |");
    println!("|---|--:|--:|--:|");
    for Asked { keys, who, commands, times, bytes } in all {
        let who = if who == "table" { "a table alone" } else { who };
        println!("| {keys} keys, {who} | {commands} | {} | {} |", number(*times), number(*bytes));
    }
    println!();
}

/// The gated measures: the highest overhead of each kind of node, per SET and per small turn.
fn measures(all: &[Asked]) -> Vec<Measure> {
    let mut measures = Vec::new();
    for keys in KEYS {
        for who in ["leader", "follower"] {
            let [(few, of_few), (many, of_many)] = [u32::min, u32::max].map(|pick| {
                let sizes = all.iter().map(|asked| asked.commands);
                let commands = sizes.reduce(pick).unwrap_or_default();
                let most = |who: &str| {
                    let same = all.iter().filter(|asked| {
                        asked.keys == keys && asked.who == who && asked.commands == commands
                    });
                    same.map(|asked| asked.times).fold(0.0, f64::max)
                };
                (commands, most(who) - most("table"))
            });
            let of_set = ((of_many - of_few) / f64::from(many - few)).max(0.0);
            measures.push(Measure { name: format!("allocations/{keys}/{who}"), value: of_set });
            measures
                .push(Measure { name: format!("allocations/{keys}/{who}/turn"), value: of_few });
        }
    }
    measures
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_turn_and_a_table_ask_for_does_not_count_for_a_set() {
        let text = "overwritten leader 32 7.0 300\noverwritten follower 32 5.0 200\n\
            overwritten follower 32 6.0 210\noverwritten table 32 0.000 0\n\
            overwritten leader 64 23.0 300\noverwritten follower 64 6.0 200\n\
            overwritten follower 64 5.0 210\noverwritten table 64 0.000 0\n\
            new leader 32 39.0 400\nnew follower 32 37.0 300\nnew table 32 32.0 120\n\
            new leader 64 79.0 400\nnew follower 64 69.0 300\nnew table 64 64.0 120\n";
        let measures = measures(&parse(text).expect("it is well formed"));
        let values: Vec<(&str, f64)> =
            measures.iter().map(|measure| (measure.name.as_str(), measure.value)).collect();
        let wanted = [
            ("allocations/overwritten/leader", 0.5),
            ("allocations/overwritten/leader/turn", 7.0),
            ("allocations/overwritten/follower", 0.0),
            ("allocations/overwritten/follower/turn", 6.0),
            ("allocations/new/leader", 0.25),
            ("allocations/new/leader/turn", 7.0),
            ("allocations/new/follower", 0.0),
            ("allocations/new/follower/turn", 5.0),
        ];
        assert_eq!(values, wanted);
        parse("overwritten leader 32 many 1").expect_err("no number");
    }
}
