//! The archiver (P38), with a spool and a store in memory. The process is killed, the spool is
//! lost, and the store is down or loses its replies.
//!
//! - A tick's id always means the same bytes, and the cluster knows each tick that it has sent.
//! - The archiver calls only those ticks stored that the store has.
//! - A chain ends only with a spool that was acknowledged and then lost.
//! - [`super::archive`] checks the restores.

use std::collections::BTreeMap;

use flotilla_archive::{Archiver, Cutter, Gone, Incoming, Point, Segment, Start, continuation};
use flotilla_node::PortKind;
use flotilla_resp::Value;

use super::archive::Archive;
use super::poller::{Poller, Received};
use crate::clock::{MILLI, Micros, SECOND};
use crate::cluster::Cluster;
use crate::features::Feature;
use crate::history::FullCopy;
use crate::network::{Party, Piece};

/// The usual time between two steps.
const PACE: Micros = 100 * MILLI;
/// The archiver leaves a node that has been silent for this long.
const SILENCE_MAX: Micros = 2 * SECOND;
/// A careless archiver acknowledges its spool once a segment has waited there this long.
const TRUSTED_AFTER: Micros = 3 * SECOND;

/// The archiver of a run.
#[derive(Debug)]
pub(crate) struct ArchiverClient {
    poller: Poller<()>,
    archiver: Archiver,
    /// The open stream, and the time of its last bytes.
    stream: Option<(Incoming, Cutter)>,
    heard_at: Micros,
    /// The files, each with the time of its arrival.
    spool: BTreeMap<Segment, (Vec<u8>, Micros)>,
    archive: Archive,
    store_returns_at: Micros,
    /// The last chain that the cluster has begun, and the requests for one without an answer.
    chain: u64,
    open_starts: u64,
    /// Whether a spool was lost with an old segment in it.
    may_have_hole: bool,
    /// Whether the cluster is told to keep the changes that are only spooled. The real archiver
    /// always does that; a careless one loses changes, and so tests the beginning of a new chain.
    keeps_spooled: bool,
}

impl ArchiverClient {
    pub(super) fn start(cluster: &mut Cluster) -> Option<Self> {
        if !cluster.config.features.has(Feature::Replication) || cluster.random.chance(30) {
            return None;
        }
        let poller = Poller::new(Party::Archiver);
        poller.wake_after(cluster, PACE);
        Some(Self {
            poller,
            archiver: Archiver::new(Vec::new()),
            stream: None,
            heard_at: 0,
            spool: BTreeMap::new(),
            archive: Archive::default(),
            store_returns_at: 0,
            chain: 0,
            open_starts: 0,
            may_have_hole: false,
            keeps_spooled: cluster.random.chance(70),
        })
    }

    pub(super) fn poll(&mut self, cluster: &mut Cluster) {
        self.poller.wake_after(cluster, PACE);
        self.archive.note_commits(cluster);
        if cluster.is_in_fault_phase() {
            self.strike(cluster);
        }
        if self.store_returns_at <= cluster.now || !cluster.is_in_fault_phase() {
            self.upload(cluster);
            self.archive.keep_up(cluster, &mut self.archiver);
        }
        if cluster.now > self.heard_at + SILENCE_MAX {
            self.poller.hang_up(cluster);
        }
        let machine = cluster.random.position(cluster.machines.len());
        self.poller.connect(cluster, machine, PortKind::Plain);
        if self.stream.is_some() {
            let mut ack = self.archiver.ack();
            if !self.keeps_spooled && self.has_old_segment(cluster) {
                ack.safe = ack.spooled.unwrap_or(ack.safe);
            }
            let is_stored = |head| self.archive.has(Point { tick: ack.stored, ..head });
            if !self.archiver.head().is_none_or(is_stored) {
                cluster.fail(format!("the archiver sends {ack}, but has not stored that tick"));
            }
            self.poller.tell(cluster, format!("{ack}\r\n").as_bytes());
        }
    }

    pub(super) fn on_dialed(&mut self, cluster: &mut Cluster, id: Option<u64>) {
        (self.stream, self.heard_at) = (None, cluster.now);
        self.poller.on_dialed(id);
        let start = self.archiver.start();
        self.open_starts += u64::from(id.is_some() && matches!(start, Start::New));
        let greeting =
            ["REPLCONF reader archive capa flotilla-changes".to_owned(), start.request()];
        self.poller.send(cluster, greeting.map(|command| (command, ())));
    }

    pub(super) fn receive(&mut self, cluster: &mut Cluster, id: u64, piece: Piece) {
        self.poller.receive(id, piece);
        if let Err(wrong) = self.read(cluster) {
            cluster.fail(format!("the archiver: {wrong}"));
        }
    }

    /// Describes what the archive still lacks, after the faults.
    pub(super) fn audit(&mut self, cluster: &mut Cluster) -> Option<String> {
        let chain = self.archiver.head().map(|head| head.chain);
        let amiss = cluster.is_upgraded().then(|| self.archive.check(cluster, chain).err())?;
        amiss.map(|it| format!("the archive: {it}"))
    }

    /// Ends the archiver after its audit. Returns the moments that the archive offers.
    pub(super) fn stop(mut self, cluster: &mut Cluster) -> Vec<FullCopy> {
        self.poller.hang_up(cluster);
        // The ticks from below feature level 6 are no cuts, and such an archive has had no audit.
        if cluster.config.old_percent > 0 || !cluster.is_upgraded() {
            return Vec::new();
        }
        let chain = self.archiver.head().map(|head| head.chain);
        self.archive.moments(chain).expect("the audit has replayed the same changes")
    }

    fn has_old_segment(&self, cluster: &Cluster) -> bool {
        self.spool.values().any(|(_, since)| since + TRUSTED_AFTER <= cluster.now)
    }

    fn strike(&mut self, cluster: &mut Cluster) {
        let is_trusted = self.has_old_segment(cluster);
        if cluster.random.chance(if is_trusted { 10 } else { 1 }) {
            self.spool.clear();
            self.may_have_hole |= is_trusted && !self.keeps_spooled;
            return self.restart(cluster);
        }
        // Only a long outage of the store lets such an archiver acknowledge what it may lose.
        let can_end_chain =
            !self.keeps_spooled && !self.may_have_hole && self.archive.last_segment().is_some();
        match cluster.random.between(0, 49) {
            0 => self.store_returns_at = cluster.now + cluster.random.between(0, 8 * SECOND),
            1 => self.poller.hang_up(cluster),
            2 if self.store_returns_at <= cluster.now => self.restart(cluster),
            25.. if can_end_chain => self.store_returns_at = cluster.now + TRUSTED_AFTER,
            _ => {}
        }
    }

    fn restart(&mut self, cluster: &mut Cluster) {
        self.poller.hang_up(cluster);
        let spooled = self.spool.iter().map(|(segment, (file, _))| (*segment, file.len() as u64));
        (self.stream, self.archiver) = (None, Archiver::new(spooled.collect()));
        if let Some(last) = self.archive.last_segment() {
            self.archiver.continue_after(last);
        }
    }

    fn upload(&mut self, cluster: &mut Cluster) {
        loop {
            let upload = self.archiver.next_upload();
            let Some(whole) = upload.iter().copied().reduce(Segment::join) else { return };
            let blocks = upload.iter().flat_map(|segment| {
                segment.blocks(&self.spool[segment].0).expect("the spool damages no file")
            });
            if let Err(wrong) = self.archive.put(whole, &whole.file_of(&blocks.collect::<Vec<_>>()))
            {
                return cluster.fail(format!("the archiver: {wrong}"));
            } else if cluster.is_in_fault_phase() && cluster.random.chance(30) {
                return;
            }
            self.spool.retain(|segment, _| !upload.contains(segment));
            self.archiver.on_stored(&upload);
        }
    }

    fn read(&mut self, cluster: &mut Cluster) -> Result<(), String> {
        while self.stream.is_none() {
            match self.poller.take() {
                Some(Received::Reply((), Value::Simple(text))) => self.on_answer(cluster, &text),
                Some(Received::Reply((), Value::Error(text))) => {
                    self.poller.hang_up(cluster);
                    Gone::of(&text).map_or(Ok(()), |gone| self.give_up_chain(cluster, gone))?;
                }
                _ => return Ok(()),
            }
        }
        let Some((incoming, cutter)) = &mut self.stream else { return Ok(()) };
        if !self.poller.unread.is_empty() {
            self.heard_at = cluster.now;
        }
        incoming.buffer().append(&mut self.poller.unread);
        while let Some(tick) = incoming.next_tick().map_err(|it| it.to_string())? {
            if let Some((segment, ticks)) = cutter.push(&tick) {
                let file = segment.encode(&ticks);
                self.archiver.on_spooled(segment, file.len() as u64);
                self.spool.insert(segment, (file, cluster.now));
            }
        }
        if incoming.is_start_known() == Some(false) {
            return Err("the cluster denies a tick that it has sent".to_owned());
        }
        Ok(())
    }

    fn on_answer(&mut self, cluster: &mut Cluster, text: &str) {
        let Some((chain, after)) = continuation(text) else { return };
        if self.archiver.head().is_none() {
            (self.chain, self.open_starts) = (chain, self.open_starts - 1);
        } else {
            cluster.counters.archives_continued += 1;
        }
        let cutter = self.archiver.on_linked(Point { chain, tick: after });
        self.stream = Some((Incoming::after(after), cutter));
    }

    /// A start that got no answer may still replace the reader.
    fn give_up_chain(&mut self, cluster: &mut Cluster, gone: Gone) -> Result<(), String> {
        let is_latest = self.archiver.head().is_some_and(|head| head.chain == self.chain);
        if is_latest && !self.may_have_hole && self.open_starts == 0 {
            return Err(format!("{gone}, although no acknowledged segment was lost"));
        }
        cluster.counters.chains_ended += 1;
        self.archiver.end_chain();
        Ok(())
    }
}
