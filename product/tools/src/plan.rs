//! `flotilla plan`: shows the slots of each shard, and the slots that adding or removing shards
//! would move.
//!
//! The subcommand changes nothing. The tool runs the cluster's own planner, on the slot map and the
//! groups of a running cluster, or on the map of a hypothetical new one. `--json` prints the types
//! of this file, so their fields are a released format.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::io::Write as _;
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use flotilla_cli::login::Login;
use flotilla_shard::sharding::Sharding;
use flotilla_shard::{MAX_SHARDS, SLOTS, ShardId, SlotMap};
use serde::Serialize;

use crate::arguments::Plan;
use crate::status::{self, joined, table};

/// The number of ranges per line of a table.
const RANGES_PER_LINE: usize = 6;

/// Inclusive slot ranges.
type Ranges = Vec<(u16, u16)>;

/// Runs the subcommand.
pub fn run(plan: &Plan) -> anyhow::Result<ExitCode> {
    let known = match plan.shards {
        Some(count) => Known::new_cluster(count)?,
        None => Known::running(&plan.contact.at, &plan.login.read()?)?,
    };
    let change = match (plan.add, plan.remove) {
        (Some(count), _) => Some(known.adding(count)?),
        (_, Some(shard)) => Some(known.removing(ShardId(shard))?),
        (None, None) => None,
    };
    let answer = PlanReport { now: known.shape(), change };
    let mut out = std::io::stdout().lock();
    if plan.json {
        writeln!(out, "{}", serde_json::to_string_pretty(&answer)?)?;
    } else {
        write!(out, "{}", answer.text())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// The current shards, each of weight 1, and their slot map.
struct Known {
    sharding: Sharding,
    /// The nodes with a replica of each shard; empty for a hypothetical cluster.
    shards: BTreeMap<ShardId, Vec<u32>>,
}

impl Known {
    fn new_cluster(count: u32) -> anyhow::Result<Self> {
        check_count(u64::from(count))?;
        let shards: BTreeMap<_, _> = (1..=count).map(|shard| (ShardId(shard), vec![])).collect();
        let weights: Vec<_> = shards.keys().map(|&shard| (shard, 1)).collect();
        Ok(Self { sharding: Sharding::founded(flotilla_shard::plan(&weights, None)), shards })
    }

    /// Asks a cluster for its map, its groups of keys, and the shards that own slots.
    fn running(at: &str, login: &Login) -> anyhow::Result<Self> {
        let view = status::look_at_founded(at, login)?;
        let data = view.shards.iter().filter(|shard| shard.slots > 0);
        let nodes = data.map(|shard| {
            (ShardId(shard.id), shard.replicas.iter().map(|replica| replica.node).collect())
        });
        let map = view.slot_map()?;
        // Some users may not read the groups.
        let sharding = match crate::sharding::report(&view, login) {
            Ok(report) => Sharding { map, ..report.sharding },
            Err(_) => Sharding::founded(map),
        };
        Ok(Self { sharding, shards: nodes.collect() })
    }

    /// Plans adding `count` shards with the next free ids.
    fn adding(&self, count: u32) -> anyhow::Result<Change> {
        check_count(self.shards.len() as u64 + u64::from(count))?;
        let highest = self.shards.keys().last().map_or(0, |shard| shard.0);
        let last = highest.checked_add(count).context("no shard ids are left")?;
        let add: Vec<ShardId> = (highest + 1..=last).map(ShardId).collect();
        let members = self.shards.keys().chain(&add).copied().collect();
        Ok(self.change(add, vec![], &members))
    }

    /// Plans removing `shard`.
    fn removing(&self, shard: ShardId) -> anyhow::Result<Change> {
        ensure!(
            self.shards.contains_key(&shard),
            "there is no shard {shard} to remove; the shards are {}",
            joined(self.shards.keys())
        );
        ensure!(
            self.shards.len() > 1,
            "shard {shard} is the last one: no other shard could take its slots"
        );
        let members = self.shards.keys().copied().filter(|&other| other != shard).collect();
        Ok(self.change(vec![], vec![shard], &members))
    }

    /// Plans the map for the shards `members`, and describes its difference from the present one.
    fn change(
        &self,
        add: Vec<ShardId>,
        remove: Vec<ShardId>,
        members: &BTreeSet<ShardId>,
    ) -> Change {
        let next = self.sharding.planned_for(members.iter().copied());
        let mut moves: BTreeMap<(Option<ShardId>, Option<ShardId>), Ranges> = BTreeMap::new();
        for run in self.sharding.map.changes(&next) {
            moves.entry((run.from, run.to)).or_default().push((run.first.0, run.last.0));
        }
        let moves: Vec<Move> = moves
            .into_iter()
            .map(|((from, to), ranges)| Move { from, to, slots: slots_in(&ranges), ranges })
            .collect();
        Change {
            add,
            remove,
            moved: moves.iter().map(|part| part.slots).sum(),
            least: least_moved(&self.sharding.map, members),
            moves,
            after: Shape::new(&next, members.iter().map(|&shard| (shard, self.nodes_of(shard)))),
        }
    }

    /// The present distribution.
    fn shape(&self) -> Shape {
        Shape::new(
            &self.sharding.map,
            self.shards.keys().map(|&shard| (shard, self.nodes_of(shard))),
        )
    }

    fn nodes_of(&self, shard: ShardId) -> Vec<u32> {
        self.shards.get(&shard).cloned().unwrap_or_default()
    }
}

fn check_count(shards: u64) -> anyhow::Result<()> {
    if shards > MAX_SHARDS as u64 {
        bail!("{shards} shards are too many: the limit is {MAX_SHARDS}");
    }
    Ok(())
}

fn slots_in(ranges: &Ranges) -> u32 {
    ranges.iter().map(|&(first, last)| u32::from(last - first) + 1).sum()
}

/// The minimum number of slots that must move to give each of `members` its share, rounded up or
/// down. Counts the slots that can't stay in place, independently of the planner.
fn least_moved(map: &SlotMap, members: &BTreeSet<ShardId>) -> u32 {
    let held = map.slot_counts();
    let held = || members.iter().map(|shard| u32::from(held.get(shard).copied().unwrap_or(0)));
    let all = u32::from(SLOTS);
    let share = all / members.len() as u32;
    let remainder = all % members.len() as u32;
    let stay: u32 = held().map(|slots| slots.min(share)).sum();
    // Up to `remainder` of these members may keep one slot more than the rounded-down share.
    let above = held().filter(|&slots| slots > share).count() as u32;
    all - stay - above.min(remainder)
}

/// The output of the subcommand.
#[derive(Debug, Serialize)]
struct PlanReport {
    now: Shape,
    change: Option<Change>,
}

/// The distribution of slots over shards.
#[derive(Debug, Serialize)]
struct Shape {
    /// The version of the slot map.
    epoch: u64,
    /// The largest shard's slots, divided by the mean of all.
    max_over_mean: f64,
    /// The number of ranges in the map.
    ranges: usize,
    shards: Vec<Share>,
}

/// The slots and nodes of one shard.
#[derive(Debug, Serialize)]
struct Share {
    id: ShardId,
    slots: u32,
    /// The nodes with a replica; empty for a shard that does not exist yet.
    nodes: Vec<u32>,
    ranges: Ranges,
}

/// The effect of adding or removing shards.
#[derive(Debug, Serialize)]
struct Change {
    add: Vec<ShardId>,
    remove: Vec<ShardId>,
    /// The number of slots that would move.
    moved: u32,
    /// The minimum number of slots that any plan must move.
    least: u32,
    moves: Vec<Move>,
    after: Shape,
}

/// The slots that go from one shard to another.
#[derive(Debug, Serialize)]
struct Move {
    from: Option<ShardId>,
    to: Option<ShardId>,
    slots: u32,
    ranges: Ranges,
}

impl Shape {
    fn new(map: &SlotMap, shards: impl Iterator<Item = (ShardId, Vec<u32>)>) -> Self {
        let share = |(id, nodes)| {
            let own = map.ranges_of(id);
            let ranges: Ranges = own.into_iter().map(|(first, last)| (first.0, last.0)).collect();
            Share { id, slots: slots_in(&ranges), nodes, ranges }
        };
        let shards: Vec<Share> = shards.map(share).collect();
        let largest = shards.iter().map(|share| share.slots).max().unwrap_or(0);
        let all: u32 = shards.iter().map(|share| share.slots).sum();
        Self {
            epoch: map.epoch(),
            max_over_mean: f64::from(largest) * shards.len() as f64 / f64::from(all.max(1)),
            ranges: map.ranges().len(),
            shards,
        }
    }

    fn summary(&self) -> String {
        format!(
            "{}, {}, max/mean {:.4}",
            count(self.shards.len(), "shard"),
            count(self.ranges, "range"),
            self.max_over_mean
        )
    }

    fn table(&self) -> String {
        let mut table = table(["shard", "slots", "share", "nodes", "ranges"]);
        for share in &self.shards {
            table.add_row([
                share.id.to_string(),
                share.slots.to_string(),
                format!("{:.2}%", f64::from(share.slots) * 100.0 / f64::from(SLOTS)),
                joined(share.nodes.iter()),
                lines(&share.ranges),
            ]);
        }
        table.to_string()
    }
}

impl Change {
    fn summary(&self) -> String {
        let what = if self.add.is_empty() {
            format!("Without shard {}", joined(self.remove.iter()))
        } else {
            format!("With {} {}", plural(self.add.len(), "shard"), joined(self.add.iter()))
        };
        let judged = if self.moved == self.least {
            "the minimum".to_owned()
        } else {
            format!("the minimum is {}", self.least)
        };
        let moved = count(self.moved as usize, "slot");
        format!("{what}: {}; {moved} would move, {judged}", self.after.summary())
    }

    fn table(&self) -> String {
        let mut table = table(["from", "to", "slots", "ranges"]);
        for part in &self.moves {
            table.add_row([
                joined(part.from.iter()),
                joined(part.to.iter()),
                part.slots.to_string(),
                lines(&part.ranges),
            ]);
        }
        table.to_string()
    }
}

impl PlanReport {
    fn text(&self) -> String {
        let mut out = format!("{}, epoch {}\n\n", self.now.summary(), self.now.epoch);
        let _ = writeln!(out, "{}", self.now.table());
        if let Some(change) = &self.change {
            let _ = writeln!(out, "\n{}\n\n{}", change.summary(), change.table());
        }
        out
    }
}

/// Formats ranges in lines that fit a terminal.
fn lines(ranges: &Ranges) -> String {
    let range = |&(first, last): &(u16, u16)| format!("{first}-{last}");
    let line = |part: &[(u16, u16)]| part.iter().map(range).collect::<Vec<_>>().join(" ");
    ranges.chunks(RANGES_PER_LINE).map(line).collect::<Vec<_>>().join("\n")
}

fn count(number: usize, what: &str) -> String {
    format!("{number} {}", plural(number, what))
}

fn plural(number: usize, what: &str) -> String {
    format!("{what}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn what_is_planned_is_the_least_that_must_move() {
        for count in 1..=20 {
            let known = Known::new_cluster(count).expect("not too many");
            for more in [1, 2, 5] {
                let change = known.adding(more).expect("not too many");
                assert_eq!(change.moved, change.least, "{count} and {more} more");
                assert_eq!(change.add.len(), more as usize);
                let from_old = change.moves.iter().all(|part| part.to > Some(ShardId(count)));
                assert!(from_old, "slots go to new shards only");
            }
            for gone in (1..=count).filter(|_| count > 1) {
                let change = known.removing(ShardId(gone)).expect("it is there");
                assert_eq!(change.moved, change.least, "{count} without {gone}");
                let from_gone = change.moves.iter().all(|part| part.from == Some(ShardId(gone)));
                assert!(from_gone, "slots come from the removed shard only");
            }
        }
    }

    #[test]
    fn what_can_not_be_is_refused_with_a_reason() {
        let known = Known::new_cluster(1).expect("not too many");
        let error = |result: anyhow::Result<Change>| result.expect_err("refused").to_string();
        assert!(error(known.removing(ShardId(1))).contains("the last one"));
        assert!(error(known.removing(ShardId(7))).contains("there is no shard 7"));
        assert!(error(known.adding(1_024)).contains("1025 shards are too many"));
        assert!(error(known.adding(u32::MAX)).contains("too many"));
        assert!(Known::new_cluster(1_025).is_err());
    }

    #[test]
    fn slots_that_nobody_owns_must_move_too() {
        let map = SlotMap::from_owners(1, |slot| (slot.0 >= 100).then_some(ShardId(1)));
        assert_eq!(least_moved(&map, &BTreeSet::from([ShardId(1)])), 100);
        assert_eq!(least_moved(&map, &BTreeSet::from([ShardId(1), ShardId(2)])), 8_192);
    }

    #[test]
    fn the_text_says_what_moves_where() {
        let known = Known::new_cluster(2).expect("not too many");
        let answer =
            PlanReport { now: known.shape(), change: Some(known.adding(1).expect("fits")) };
        let text = answer.text();
        assert!(text.starts_with("2 shards, 7 ranges, max/mean 1.0000, epoch 1\n"), "{text}");
        assert!(text.contains("With shard 3: 3 shards, "), "{text}");
        assert!(text.contains("5461 slots would move, the minimum"), "{text}");
        assert!(text.lines().all(|line| line.chars().count() <= 100), "{text}");
    }
}
