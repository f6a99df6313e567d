//! Reads and changes the placement of keys: `flotilla set shards`, and the parts that `groups`,
//! `where`, `status` and `restore` share.
//!
//! The meta shard's leader accepts a `FLOTILLA CHANGE` before the change is committed, and may lose
//! it in a failover. So [`store`] repeats each request until the leader says that it is in force.
//! The cluster then moves the keys by itself (P14), and [`settle`] only watches: ending the tool
//! stops no move. The node's side is `product/node-sharding/src/edits.rs`.

use std::io::Write as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use flotilla_cli::login::{Login, Refused, first_answer};
use flotilla_node::ShardingReport;
use flotilla_shard::sharding::{MoveReason, Sharding};
use flotilla_shard::{ShardId, Slot};
use serde::Serialize;

use crate::arguments::Set;
use crate::members::{Cluster, PATIENCE};
use crate::print::count;
use crate::status::{ANSWER_TIMEOUT, joined, progress};
use crate::view::{ClusterView, ShardView};

/// The arguments of one `FLOTILLA CHANGE`.
pub(crate) type Request = Vec<Vec<u8>>;

/// The settings and the running move, without the names of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Summary {
    /// The number of shards that are to share the keys.
    pub(crate) shards: u32,
    /// Whether that number grows with the nodes.
    auto: bool,
    /// The setting `split-after`.
    pub(crate) split_after_ms: u64,
    /// The number of groups.
    groups: usize,
    /// Whether all moves of keys are done.
    settled: bool,
    moving: Option<RunningMove>,
}

/// The move of keys that is under way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct RunningMove {
    from: ShardId,
    to: ShardId,
    ranges: Vec<(Slot, Slot)>,
    reason: MoveReason,
}

impl Summary {
    pub(crate) fn of(sharding: &Sharding) -> Self {
        let moving = sharding.moving.as_ref().map(|it| RunningMove {
            from: it.from,
            to: it.to,
            ranges: it.slots.clone(),
            reason: it.reason,
        });
        Self {
            shards: sharding.shards,
            auto: sharding.is_auto,
            split_after_ms: sharding.split_after_ms,
            groups: sharding.groups.len(),
            settled: sharding.is_settled(),
            moving,
        }
    }

    /// The value of the setting `shards`.
    pub(crate) fn setting(&self) -> String {
        if self.auto { format!("auto (now {})", self.shards) } else { self.shards.to_string() }
    }

    /// The line about the shards in `status`, `groups` and `set shards`.
    pub(crate) fn line(&self) -> String {
        let groups = (self.groups > 0).then(|| format!("; {}", count(self.groups, "group")));
        let state = if self.settled { "" } else { "; keys have yet to move" };
        format!("shards: {}{}{state}", self.setting(), groups.unwrap_or_default())
    }
}

/// Changes the number of shards, and shows the progress until the keys have moved.
pub(crate) fn set_shards(set: &Set, value: &str) -> anyhow::Result<ExitCode> {
    let mut cluster = Cluster::new(&set.contact.at, set.login.read()?)?;
    let mut out = std::io::stdout();
    let request = request(&["SET", "shards", value]);
    store(&mut cluster, vec![request])?;
    if set.no_wait {
        writeln!(out, "shards: {value}; `flotilla status --watch` shows the moves")?;
        return Ok(ExitCode::SUCCESS);
    }
    let ShardingReport { sharding, notes, .. } = watch_moves(&mut cluster)?;
    await_spares(&mut cluster);
    let summary = Summary::of(&sharding);
    ensure!(
        value.parse().map_or(sharding.is_auto, |shards: u32| shards == sharding.shards),
        "another request has changed shards to {} meanwhile",
        summary.setting()
    );
    writeln!(out, "{}", [vec![summary.line()], notes].concat().join("\n"))?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn request(words: &[impl AsRef<[u8]>]) -> Request {
    words.iter().map(|word| word.as_ref().to_vec()).collect()
}

/// Repeats requests until the cluster has stored them all.
pub(crate) fn store(cluster: &mut Cluster, mut requests: Vec<Request>) -> anyhow::Result<()> {
    let mut until = Instant::now() + PATIENCE;
    loop {
        for request in std::mem::take(&mut requests) {
            // An empty reply means that the change is in force, which renews the time limit.
            if cluster.request(&request)?.is_empty() {
                until = Instant::now() + PATIENCE;
            } else {
                requests.push(request);
            }
        }
        if requests.is_empty() {
            return Ok(());
        }
        ensure!(
            Instant::now() < until,
            "the cluster has not applied the change in time; check `flotilla status`"
        );
        cluster.look();
    }
}

/// Prints the progress until all keys are in place.
pub(crate) fn watch_moves(cluster: &mut Cluster) -> anyhow::Result<ShardingReport> {
    let mut first = "waiting for the keys to move; Ctrl-C only stops watching\n";
    settle(cluster, Duration::MAX, &mut |line| {
        // The exit code must tell the truth even if nobody reads the progress.
        let _ = writeln!(std::io::stdout(), "{}{line}", std::mem::take(&mut first));
    })
}

/// Waits until all keys are in place, and passes each new line of progress to `say`. Fails if no
/// move ends for the time `patience`.
pub(crate) fn settle(
    cluster: &mut Cluster,
    patience: Duration,
    say: &mut dyn FnMut(&str),
) -> anyhow::Result<ShardingReport> {
    let mut told = Vec::new();
    let mut epoch = cluster.view.epoch;
    let mut since = Instant::now();
    loop {
        let Cluster { view, login } = &*cluster;
        // Another node may not know the last change yet.
        let leader = view.meta_leader().context("shard 0 has no leader");
        let state = match leader.and_then(|node| ask(&view.address(node), login)) {
            Ok(report) if report.sharding.is_settled() => return Ok(report),
            Ok(report) => shares(&report.sharding),
            Err(error) if error.is::<Refused>() => {
                return Err(error.context("the change is stored, but its moves can't be watched"));
            }
            Err(error) => format!("waiting: {error:#}"),
        };
        let lines = [vec![state], progress(view)].concat();
        lines.iter().filter(|line| !told.contains(*line)).for_each(|line| say(line));
        told = lines;
        // Each finished move raises the epoch of the slot map.
        if view.epoch != epoch {
            epoch = view.epoch;
            since = Instant::now();
        }
        ensure!(since.elapsed() < patience, "no key has moved for {patience:?}");
        cluster.look();
    }
}

/// Fetches the placement of keys from the meta shard's leader, or else from any node.
pub(crate) fn report(view: &ClusterView, login: &Login) -> anyhow::Result<ShardingReport> {
    let mut nodes: Vec<_> = view.nodes.iter().filter(|node| node.up).collect();
    nodes.sort_by_key(|node| Some(node.id) != view.meta_leader());
    first_answer(nodes.iter().map(|node| ask(&node.address, login)))
}

fn ask(address: &str, login: &Login) -> anyhow::Result<ShardingReport> {
    let reply = login.connect(address, ANSWER_TIMEOUT)?.command(&[b"FLOTILLA", b"SHARDING"]);
    let reply = reply.with_context(|| format!("no reply from {address}"))?;
    match reply.as_error() {
        Some(text) if text.starts_with("NOPERM") => bail!(Refused(format!(
            "{address} denied FLOTILLA SHARDING: {text}; try another --user"
        ))),
        Some(text) => bail!("{address} answered FLOTILLA SHARDING with '{text}'"),
        None => serde_json::from_slice(reply.as_bytes().unwrap_or_default())
            .with_context(|| format!("invalid reply to FLOTILLA SHARDING from {address}")),
    }
}

/// Waits until each *spare*, a shard without slots, has its replicas on the nodes of shard 1. Gives
/// up silently after [`PATIENCE`], or if moves of replicas are off.
fn await_spares(cluster: &mut Cluster) {
    let nodes = |shard: &ShardView| shard.replicas.iter().map(|it| it.node).collect::<Vec<_>>();
    let until = Instant::now() + PATIENCE;
    cluster.look();
    while let [_, first, others @ ..] = &cluster.view.shards[..]
        && others.iter().any(|it| it.slots == 0 && nodes(it) != nodes(first))
        && cluster.view.settings.moves
        && Instant::now() < until
    {
        cluster.look();
    }
}

/// The line of progress: the number of slots in each shard.
fn shares(sharding: &Sharding) -> String {
    let counts = sharding.map.slot_counts();
    let last = counts.keys().fold(sharding.shards, |last, shard| last.max(shard.0));
    let each = (1..=last).map(|shard| counts.get(&ShardId(shard)).unwrap_or(&0));
    format!("slots per shard: {}", joined(each))
}
