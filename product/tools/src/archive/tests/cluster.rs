//! A cluster of one shard, in which write N appends a letter to the key `log` in entry N. So a
//! restored value tells which writes it has. The simulator tests the stream of real nodes.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{bail, ensure};
use flotilla_archive::{Ack, Gone, Incoming, Start};
use flotilla_kv::changes::{self, FOREIGN_TICK, Indexes, KNOWN_TICK, numbers_item};
use flotilla_kv::feed::{Tag, push_item};
use flotilla_kv::{
    Answers, ArgsBuf, ChunkHead, ChunkWriter, EntryWriter, Origin, TABLE_VERSION, WHOLE_SHARD,
};
use flotilla_node::ReaderStatus;
use flotilla_raft::{Configuration, Index, ReplicaId, SnapshotMeta, Term};
use flotilla_server::utc;
use flotilla_shard::sharding::to_json;
use flotilla_shard::{SLOTS, ShardId, Slot, slot_of};
use flotilla_storage::SnapshotWriter;

use super::machine::Machine;
use crate::archive::host::Host as _;
use crate::archive::link::{Cluster, Link, Members, NewChain, Wire};
use crate::backup::{MANIFEST, Manifest, read_through};
use crate::restore::lock;

const ID: &str = "c1";
pub(super) const TICK_EVERY: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(super) struct Model {
    machine: Machine,
    history: Arc<Mutex<History>>,
}

#[derive(Clone, Default)]
pub(super) struct History {
    pub(super) writes: Vec<Write>,
    pub(super) reader: Option<ReaderStatus>,
    pub(super) address: &'static str,
    pub(super) is_away: bool,
    /// Whether a backup neither ends nor fails.
    pub(super) stalls_backups: bool,
    /// The cluster has forgotten the changes up to this tick.
    forgotten: u64,
    last_id: u64,
    next_at: Duration,
    is_clone: bool,
}

/// A write with its tick. It was acknowledged just before the tick's time.
#[derive(Clone, Copy, Debug)]
pub(super) struct Write {
    pub(super) id: u64,
    pub(super) time_ms: u64,
    letter: u8,
}

struct Stream {
    model: Model,
    chain: u64,
    sent: u64,
    owes_proof: bool,
}

impl Model {
    pub(super) fn new(machine: Machine) -> Self {
        Self { machine, history: Arc::default() }
    }

    /// A cluster that starts from copies of the disks, and writes capitals at other times.
    pub(super) fn copy(&self) -> Self {
        let mut history = History { is_clone: true, ..self.history().clone() };
        history.next_at += Duration::from_millis(37);
        Self { machine: self.machine.clone(), history: Arc::new(Mutex::new(history)) }
    }

    /// The history up to now.
    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        let mut history = lock(&self.history);
        while history.next_at <= self.machine.now() {
            let time_ms = self.machine.wall_ms_at(history.next_at);
            let id = history.next_id(time_ms);
            let first = if history.is_clone { b'A' } else { b'a' };
            let letter = first + (history.writes.len() % 26) as u8;
            history.writes.push(Write { id, time_ms, letter });
            history.next_at += TICK_EVERY;
        }
        history
    }
}

impl History {
    pub(super) fn value(&self) -> Vec<u8> {
        self.writes.iter().map(|write| write.letter).collect()
    }

    fn next_id(&mut self, wall_ms: u64) -> u64 {
        self.last_id = wall_ms.max(self.last_id + 1);
        self.last_id
    }

    fn reader_of(&mut self, chain: u64) -> Option<&mut ReaderStatus> {
        self.reader.as_mut().filter(|reader| reader.chain == chain && !reader.lost)
    }
}

impl Cluster for Model {
    fn look(&self) -> anyhow::Result<Members> {
        let history = self.history();
        Ok(Members {
            id: ID.to_owned(),
            addresses: [history.address.to_owned()].into(),
            last_node: 1,
            reader: history.reader.clone(),
        })
    }

    fn link(&self, start: Start, new_chain: Option<NewChain>) -> anyhow::Result<Link> {
        let mut history = self.history();
        ensure!(!history.is_away, "connection refused");
        let (chain, after) = if let Start::After { chain, tick } = start {
            ensure!(history.reader_of(chain).is_some() && history.forgotten <= tick, Gone::Lost);
            (chain, tick)
        } else {
            let NewChain { place, above } = new_chain.expect("the reader is an archiver");
            let chain = history.next_id(self.machine.wall_ms().max(above + 1));
            let place = Some(place);
            history.reader =
                Some(ReaderStatus { place, chain, received: chain, ..Default::default() });
            (chain, chain)
        };
        let wire = Box::new(Stream { model: self.clone(), chain, sent: after, owes_proof: true });
        Ok(Link { wire, chain, after, incoming: Incoming::after(after) })
    }

    fn back_up(&self, to: &Path) -> anyhow::Result<Manifest> {
        let mut manifest = Manifest::new(ID, "b1", 1, self.machine.wall_ms());
        self.machine.sleep(2 * TICK_EVERY);
        while self.history().stalls_backups {
            self.machine.sleep(TICK_EVERY);
        }
        std::fs::create_dir_all(to)?;
        let file = snapshot(&self.history().value(), self.machine.wall_ms());
        std::fs::write(to.join("shard-1.snap"), file)?;
        let verified = read_through(to, "shard-1.snap", &mut |_, _| (), &mut |_| Ok(()))?;
        manifest.shards.push(verified.copy("a node"));
        manifest.ended = utc(self.machine.wall_ms());
        let manifest = manifest.sealed()?;
        std::fs::write(to.join(MANIFEST), manifest.text()?)?;
        Ok(manifest)
    }
}

impl Wire for Stream {
    fn acknowledge(&mut self, ack: Ack, failure: Option<&str>) -> anyhow::Result<()> {
        let mut history = self.model.history();
        let Some(reader) = history.reader_of(self.chain) else { bail!("the reader is lost") };
        reader.failure = failure.map(str::to_owned);
        reader.received = reader.received.max(ack.spooled.unwrap_or(0));
        if let Some(archive) = ack.archive {
            reader.stored_ms = archive.restorable_ms;
            reader.place = Some(archive.place);
        }
        history.forgotten = history.forgotten.max(ack.safe);
        Ok(())
    }

    fn receive(&mut self, buffer: &mut Vec<u8>) -> anyhow::Result<()> {
        self.model.machine.sleep(TICK_EVERY);
        let history = self.model.history();
        ensure!(!history.is_away, "the connection broke");
        let known = history.writes.partition_point(|write| write.id <= self.sent);
        if history.last_id >= self.sent && std::mem::take(&mut self.owes_proof) {
            let is_known = self.sent == self.chain || history.writes[known - 1].id == self.sent;
            push_item(Tag::Mark, 0, &[if is_known { KNOWN_TICK } else { FOREIGN_TICK }], buffer);
        }
        for (index, write) in (1..).zip(&history.writes).skip(known) {
            numbers_item([index, 1], buffer);
            push_item(Tag::Command, 0, &[b"APPEND", b"log", &[write.letter]], buffer);
            push_item(Tag::End, 0, &[b""], buffer);
            let head = changes::Tick {
                id: write.id,
                ends: [(1, index)].into(),
                complete_ms: write.time_ms,
                quiet_ms: 0,
                wall_ms: Some(write.time_ms),
                is_cut: Some(true),
            };
            let passed = Indexes::from([(1, index + 1)]);
            push_item(Tag::Tick, 0, &[&to_json(&head), &to_json(&passed)], buffer);
            self.sent = write.id;
        }
        Ok(())
    }
}

/// The file of a shard with a backlog and this value.
fn snapshot(value: &[u8], clock_ms: u64) -> Vec<u8> {
    let origin = Origin { node: 1, incarnation: 1, nonce: 1, lane: 0 };
    let head = ChunkHead { origin, epoch: 1, acked: 0, floor: 0, unsettled: Some(Vec::new()) };
    let mut chunk = ChunkWriter::begin(&head);
    chunk.push(1, WHOLE_SHARD, 0, false, changes::open("mark", 0).as_args());
    let set = ArgsBuf::from_slices(&[b"SET", b"log", value]);
    chunk.push(2, slot_of(b"log").0, 0, false, set.as_args());
    let mut entry = EntryWriter::new(TABLE_VERSION, clock_ms, None);
    entry.push_chunk(&chunk.finish());
    let index = value.len() as u64;
    let mut table = flotilla_kv::Machine::new(1, &[(Slot(0), Slot(SLOTS - 1))]);
    table.apply(index, &entry.finish(), &mut Answers::default()).expect("there is no checkpoint");
    let mut content = Vec::new();
    table.start_snapshot();
    while !table.walk_snapshot(1 << 20, &mut content).complete {}
    let configuration = Configuration::of_voters([ReplicaId(1)]);
    let meta = SnapshotMeta { index: Index(index), term: Term(1), configuration };
    let (mut writer, _) = SnapshotWriter::new(ShardId(1), meta, 1);
    [writer.chunk(&content, None), writer.finish().0].concat()
}
