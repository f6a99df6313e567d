//! Takes an operator's retry or skip of a fatal entry, and spreads each skip to all nodes (P13).
//!
//! `flotilla skip` collects the voters' word that none has applied the entry, and then asks one
//! halted node. That node stores the skip in its state, and follows the skip once that state is
//! durable. Each node sends all its skips on each link, ahead of any entry or snapshot. So the
//! skips also reach a node that was absent, or joins later.
//!
//! # Invariants
//! - A node follows only skips that some disk has, and never forgets one.
//! - A disk with a skip accepts no program that would execute the request.

use flotilla_kv::Args;
use flotilla_node_base::crash_notes::Halt;
use flotilla_node_base::event::{Notice, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::limits::SKIPS_MAX;
use flotilla_node_base::skips::{LoggedRequest, Skip};
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::PacketKind;
use flotilla_node_shards::Shards;
use flotilla_node_shards::replica::Replica;
use flotilla_shard::{NodeId, ShardId};

use crate::Cluster;
use crate::requests::lowercase_words;

/// The first feature level whose programs know skips.
pub const SKIPS_LEVEL: u8 = 6;

const USAGE: &str = "usage: FLOTILLA CHANGE RETRY shard | SKIP request term | DRYRUN SKIP request";

impl Cluster {
    /// Handles `FLOTILLA CHANGE RETRY` and `SKIP`; `None` for any other request. Returns the lines
    /// of the reply, or the text of an error. A dry run describes the request with its keys.
    pub fn on_halt_request(
        &mut self,
        io: &mut Io,
        shards: &mut Shards,
        args: Args<'_>,
    ) -> Option<Result<Vec<String>, String>> {
        let words = lowercase_words(args);
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        if !matches!(words[..], ["retry" | "skip", ..] | ["dryrun", "skip", ..]) {
            return None;
        }
        Some(self.change_halt(io, shards, &words).map_err(|why| format!("ERR {why}")))
    }

    fn change_halt(
        &mut self,
        io: &mut Io,
        shards: &mut Shards,
        words: &[&str],
    ) -> Result<Vec<String>, String> {
        match words {
            ["retry", shard] => shards.retry(ShardId(shard.parse().map_err(|_| USAGE)?))?,
            ["skip", request, term] => {
                let term = term.parse().map_err(|_| USAGE)?;
                self.decide_skip(io, shards, request.parse()?, term)?;
            }
            ["dryrun", "skip", request] => {
                let (_, halt) = halted_by(shards, request.parse()?)?;
                return Ok(vec![halt.text_with_keys()]);
            }
            _ => return Err(USAGE.to_owned()),
        }
        Ok(Vec::new())
    }

    /// Stores an operator's skip, if its request has halted this node's replica.
    fn decide_skip(
        &mut self,
        io: &mut Io,
        shards: &Shards,
        request: LoggedRequest,
        term: u64,
    ) -> Result<(), String> {
        if self.founding.has_skip(request) {
            return Ok(());
        }
        let (replica, _) = halted_by(shards, request)?;
        if self.founding.skips().len() >= SKIPS_MAX {
            return Err(format!(
                "the cluster has skipped {SKIPS_MAX} requests, which is the most: restore a \
                 backup of `flotilla backup --from-data --skip` into a new cluster"
            ));
        }
        let term = term.max(replica.raft.term().0);
        self.store_skip(io, Skip { request, term, outdated_through: 0 });
        Ok(())
    }

    /// Takes a peer's skips. An error is the reason to close the link.
    pub fn on_skips(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        body: &[u8],
        now: Now,
    ) -> Result<(), String> {
        let skips: Vec<Skip> =
            serde_json::from_slice(body).map_err(|_| "the peer's skips are malformed")?;
        // Operators at different nodes may each have added one.
        if skips.len() > 2 * SKIPS_MAX {
            return Err("the peer has too many skips".to_owned());
        }
        for skip in skips {
            if !self.founding.has_skip(skip.request) {
                let outdated_through = shards.newest_snapshot(skip.request.shard).0;
                let skip = Skip { outdated_through, ..skip };
                self.store_skip(io, skip);
                // The peer's next packet may have the entry.
                follow(facts, io, shards, skip, now);
            }
        }
        Ok(())
    }

    /// Follows the skips that have become durable here.
    pub fn follow_durable_skips(&self, facts: &Facts, io: &mut Io, shards: &mut Shards, now: Now) {
        for skip in self.founding.durable_skips() {
            if !shards.skips().contains(skip) {
                follow(facts, io, shards, *skip, now);
            }
        }
    }

    fn store_skip(&mut self, io: &mut Io, skip: Skip) {
        self.require_level(io, SKIPS_LEVEL);
        self.founding.store_skip(skip);
    }
}

/// The local replica that a request has halted.
fn halted_by(shards: &Shards, request: LoggedRequest) -> Result<(&Replica, &Halt), String> {
    if let Some(replica) = shards.replicas.get(request.shard)
        && let Some(halt) = &replica.halt
        && replica.watch.request_of(halt) == Some(request)
    {
        return Ok((replica, halt));
    }
    Err(format!("request {request} has not halted a replica of this node"))
}

/// Makes the replica and the peers follow a skip.
fn follow(facts: &Facts, io: &mut Io, shards: &mut Shards, skip: Skip, now: Now) {
    io.notice(Notice::Warning(format!(
        "an operator has skipped request {}; from now on this node needs a program of feature \
         level {SKIPS_LEVEL} or later",
        skip.request
    )));
    shards.add_skip(facts, io, skip, now);
    for node in io.linked_nodes() {
        send_skips(io, shards, node);
    }
}

/// Sends a peer the skips that this node follows, ahead of the Raft messages of this turn.
pub fn send_skips(io: &mut Io, shards: &Shards, node: NodeId) {
    if let Some(peer) = io.peers.map.get_mut(&node).filter(|peer| peer.link.is_some())
        && !shards.skips().is_empty()
    {
        let body = serde_json::to_vec(shards.skips()).expect("skips have only numbers");
        peer.outbox.first.push((PacketKind::Skips, body));
    }
}
