//! Trace lines that describe the consensus cores completely: every requested write, the durable
//! writes, and the state at boot. `cargo xtask spec --traces` checks these lines and the `state`
//! lines against the specification.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use flotilla_node::{Inspection, WriteBatch};
use flotilla_raft::{Configuration, Entry, EntryKind, HardState, Recovered, Write, WriteSeq};
use flotilla_shard::ShardId;

use super::Cluster;
use crate::network::Party;

impl Cluster {
    /// Traces the writes that a node's cores have requested since the last turn, including those
    /// that the node has not submitted yet.
    pub(super) fn trace_writes(&mut self, at: usize, boot: u64, given: Option<&WriteBatch>) {
        let machine = &mut self.machines[at];
        if machine.boots != boot {
            return;
        }
        let Some(process) = machine.process.as_mut() else { return };
        let mut lines = Vec::new();
        for (shard, write) in
            given.into_iter().flat_map(|batch| &batch.writes).chain(process.node.unwritten())
        {
            let traced = process.traced_writes.get(shard).copied();
            if traced.is_none()
                && let Some(core) = process.node.core(*shard)
            {
                let (id, voters) = (core.id(), ids(&core.configuration().voters));
                lines.push(format!("group {} {shard} replica={id} voters={voters}", at + 1));
                machine.traced_cores.insert(*shard);
            }
            if traced < Some(write.seq) {
                process.traced_writes.insert(*shard, write.seq);
                lines.push(write_line(at, *shard, write));
            }
        }
        for line in lines {
            self.trace_line(|| line);
        }
    }

    /// Traces the writes that have become durable.
    pub(super) fn trace_disk(&mut self, at: usize, boot: u64) {
        let durable = self.checkers.logs[at].durable_through.clone();
        let Some(process) = self.machines[at].process_of(boot) else { return };
        let traced = std::mem::replace(&mut process.traced_durable, durable.clone());
        let logs = &self.checkers.logs[at].durable;
        let news = |(shard, seq): (ShardId, WriteSeq)| {
            let log = logs.get(&shard).filter(|_| traced.get(&shard) != Some(&seq))?;
            let (promise, base, last) = (promise(log.hard_state), log.base, log.last());
            let line =
                format!("disk {} {shard} seq={seq} {promise} base={base} last={last}", at + 1);
            Some(line)
        };
        let lines: Vec<String> = durable.into_iter().filter_map(news).collect();
        for line in lines {
            self.trace_line(|| line);
        }
    }

    /// Traces the state that a node boots with. A core whose first write was lost in the crash
    /// starts later with an empty state; that state is traced too, or the core would seem to
    /// forget.
    pub(super) fn trace_boot(&mut self, at: usize, shards: &BTreeMap<ShardId, Recovered>) {
        for shard in std::mem::take(&mut self.machines[at].traced_cores) {
            if !shards.contains_key(&shard) {
                self.trace_line(|| {
                    let promise = promise(HardState::default());
                    format!("boot {} {shard} {promise} base=0 last=0 entries=", at + 1)
                });
            }
        }
        for (shard, recovered) in shards {
            let Recovered { hard_state, snapshot, entries, .. } = recovered;
            self.trace_line(|| {
                let (base, last) = (snapshot.index, recovered.last().1);
                let (promise, entries) = (promise(*hard_state), terms(entries));
                let node = at + 1;
                format!("boot {node} {shard} {promise} base={base} last={last} entries={entries}")
            });
        }
    }

    /// Traces a message with its sender and receiver.
    pub(super) fn trace_message(&mut self, from: Party, to: Party, bytes: &[u8]) {
        self.trace_line(|| {
            let name = |party: Party| match party {
                Party::Node { at, .. } => format!("node-{}", at + 1),
                Party::Client { at } => format!("client-{at}"),
                Party::Worker { at } => format!("worker-{at}"),
                Party::Session { at } => format!("session-{at}"),
                Party::Cacher { at } => format!("cacher-{at}"),
                Party::Listener { at } => format!("listener-{at}"),
                Party::RedisReplica { at } => format!("redis-{at}"),
                Party::CacheOperator => "operator".to_owned(),
                Party::Archiver => "archiver".to_owned(),
                Party::Searcher => "searcher".to_owned(),
                Party::Tenant => "tenant".to_owned(),
                Party::Teller => "teller".to_owned(),
                Party::Scanner { at } => format!("scanner-{at}"),
                Party::Killer => "killer".to_owned(),
                Party::Scripted { at } => format!("scripted-{at}"),
            };
            let link = from.machine().is_some() && to.machine().is_some();
            let what = if link {
                flotilla_node::describe_link(bytes)
            } else {
                bytes.escape_ascii().to_string().chars().take(60).collect()
            };
            format!("message {} {} {what}", name(from), name(to))
        });
    }
}

/// The trace line for a replica whose state has changed.
pub(super) fn state_line(at: usize, replica: &Inspection) -> String {
    let Inspection { shard, term, leads, commit, last, applied, readable, halted, .. } = replica;
    let role = match (leads, halted, readable) {
        (_, true, _) => "halted",
        (true, ..) => "leads",
        (_, _, false) => "loads",
        _ => "follows",
    };
    let node = at + 1;
    format!("state {node} {shard} {role} term={term} last={last} commit={commit} applied={applied}")
}

fn write_line(at: usize, shard: ShardId, write: &Write) -> String {
    let Write { seq, hard_state, snapshot, entries } = write;
    let mut line = format!("write {} {shard} seq={seq} {}", at + 1, promise(*hard_state));
    if let Some(meta) = snapshot {
        write!(line, " snapshot={} of={}", meta.index, meta.term).expect("a string takes all");
    }
    if let Some(first) = entries.first() {
        write!(line, " first={} entries={}", first.index, terms(entries))
            .expect("a string takes all");
    }
    line
}

fn promise(state: HardState) -> String {
    format!("term={} vote={}", state.term, state.voted_for.unwrap_or_default())
}

/// The entries' terms; with a configuration, where one is carried.
fn terms(entries: &[Entry]) -> String {
    let entry = |entry: &Entry| {
        let carried = (entry.kind == EntryKind::Configuration)
            .then(|| Configuration::decode(entry.payload.bytes()))
            .flatten();
        let Some(Configuration { voters, outgoing, learners, .. }) = carried else {
            return entry.term.to_string();
        };
        format!("{}:{}/{}/{}", entry.term, ids(&voters), ids(&outgoing), ids(&learners))
    };
    entries.iter().map(entry).collect::<Vec<_>>().join(",")
}

fn ids(list: &[flotilla_raft::ReplicaId]) -> String {
    list.iter().map(ToString::to_string).collect::<Vec<_>>().join(".")
}
