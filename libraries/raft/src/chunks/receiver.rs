//! The receiver of snapshot files: stores each chunk at its offset, from any sender and in any
//! order.
//!
//! `chunks.rs` describes the protocol and how a host drives it. A *manifest* describes a file, and
//! its *digest* covers the CRCs of all chunks. The *session* rises whenever the receiver begins a
//! file, which tells the senders that earlier replies no longer hold. A repair snapshot
//! (`snapshot.rs`) comes from any replica, and other snapshots from a leader.
//!
//! Invariants: a chunk is stored at most once per session, and only if its CRC matches; a file is
//! finished only if its digest matches; one file is received at a time; a repair snapshot never
//! replaces a transfer that is making progress.

use alloc::collections::BTreeMap;
use alloc::vec;
use alloc::vec::Vec;

use super::{ChunkMessage, ChunkNumber, Crc, Manifest, NAMED_ABOVE, Session, SnapshotName};
use crate::{Index, Payload, ReplicaId, SnapshotMeta, Term, Time};

/// The maximum number of senders notified when a file is durable. Others learn it when they repeat
/// their offer.
const SENDERS_MAX: usize = 8;

/// The limits of a [`Receiver`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceiverConfig {
    /// The maximum number of chunks in a file; larger files are refused. Each chunk costs a few
    /// bytes of memory.
    pub max_chunks: u32,
    /// The maximum number of chunks being written to disk. Further chunks are dropped, and the
    /// sender resends them.
    pub max_open: usize,
    /// The time without progress after which any other file may replace a transfer, µs.
    pub idle: u64,
}

impl Default for ReceiverConfig {
    /// For files up to 256 GiB in chunks of 256 KiB.
    fn default() -> Self {
        Self { max_chunks: 1 << 20, max_open: 64, idle: 5_000_000 }
    }
}

/// An action that a [`Receiver`] asks its host to carry out. The host must preserve their order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReceiverTask {
    /// Send a message to the host of a replica.
    Send {
        /// The destination replica.
        to: ReplicaId,
        /// The message.
        message: ChunkMessage,
    },
    /// Start this file from scratch, and delete the stored chunks of files that are not durable.
    Begin(Manifest),
    /// Write a chunk to the file, and report [`Receiver::on_stored`]. The chunk need not be durable
    /// yet.
    Store {
        /// The file.
        name: SnapshotName,
        /// The chunk's position in the file.
        number: ChunkNumber,
        /// The byte offset at which to write.
        offset: u64,
        /// The chunk's data.
        bytes: Payload,
    },
    /// The file is complete: make it durable, and report [`Receiver::on_finished`].
    Finish(SnapshotName),
    /// The file is durable: step the core with
    /// [`Input::SnapshotReceived`](crate::Input::SnapshotReceived).
    Received {
        /// The sender. If there were several, the leader with the latest term takes precedence.
        from: ReplicaId,
        /// The term in that sender's offer.
        term: Term,
        /// The snapshot's metadata.
        meta: SnapshotMeta,
    },
}

/// The progress of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Chunks are missing.
    Storing,
    /// The digest matches, and the host makes the file durable.
    Finishing,
    /// The host has the whole file on disk.
    Durable,
}

/// The file being received, or the last one received.
#[derive(Debug)]
struct Receiving {
    manifest: Manifest,
    stage: Stage,
    /// The CRC of each chunk, by number; `None` until the chunk is stored.
    crcs: Vec<Option<Crc>>,
    /// The chunks being stored, with their CRCs and senders.
    open: BTreeMap<u32, (Crc, ReplicaId)>,
    /// The number of the first chunk that is not stored, or the count of chunks.
    first_missing: u32,
    /// The count of chunks that are not stored.
    missing: u32,
    /// The replicas that offered the file and their terms, in ascending order of [`rank`]. Empty
    /// after a resume, and once the file is durable, until the next offer.
    senders: Vec<(ReplicaId, Term)>,
    /// The time of the last offer or valid chunk of this file.
    heard_at: Time,
}

/// Receives the snapshots for one replica.
#[derive(Debug)]
pub struct Receiver {
    config: ReceiverConfig,
    session: Session,
    current: Option<Receiving>,
}

impl Receiver {
    /// Creates an empty receiver. `session` must be higher than any that this replica's host has
    /// used.
    pub fn new(config: ReceiverConfig, session: Session) -> Self {
        Self { config, session, current: None }
    }

    /// Creates a receiver that resumes a transfer after a restart. `stored` lists the chunks that
    /// the host recorded after they were durable. `session` must be higher than any used before.
    pub fn resume(
        config: ReceiverConfig,
        session: Session,
        manifest: Manifest,
        stored: impl IntoIterator<Item = (ChunkNumber, Crc)>,
        now: Time,
    ) -> Self {
        if !manifest.is_sensible(config.max_chunks) {
            return Self::new(config, session);
        }
        let mut receiving = Receiving::new(manifest, now);
        for (number, crc) in stored {
            receiving.record_stored(number, crc);
        }
        Self { config, session, current: Some(receiving) }
    }

    /// Handles a message from the host of `from`. `applied` is this replica's applied index. The
    /// replica needs no snapshot at or below that index.
    pub fn on_message(
        &mut self,
        from: ReplicaId,
        message: ChunkMessage,
        applied: Index,
        now: Time,
        tasks: &mut Vec<ReceiverTask>,
    ) {
        match message {
            ChunkMessage::Offer { term, manifest } => {
                self.on_offer((from, term), manifest, applied, now, tasks);
            }
            ChunkMessage::Chunk { name, number, crc, bytes } => {
                self.on_chunk(from, name, (number, crc, bytes), now, tasks);
            }
            // These replies are for the senders of this host.
            ChunkMessage::Have { .. }
            | ChunkMessage::Durable { .. }
            | ChunkMessage::Refused { .. } => {}
        }
    }

    /// Handles an offer by a replica in a term: continues the same file, begins another, or
    /// refuses.
    fn on_offer(
        &mut self,
        sender: (ReplicaId, Term),
        manifest: Manifest,
        applied: Index,
        now: Time,
        tasks: &mut Vec<ReceiverTask>,
    ) {
        let (from, term) = sender;
        let name = manifest.name();
        let send = |message| ReceiverTask::Send { to: from, message };
        if !manifest.is_sensible(self.config.max_chunks) {
            return tasks.push(send(ChunkMessage::Refused { name }));
        }
        // The replica needs no file. The core still hears of the offer, and acknowledges it to a
        // leader.
        if manifest.meta.index <= applied {
            tasks.push(ReceiverTask::Received { from, term, meta: manifest.meta });
            return tasks.push(send(ChunkMessage::Durable { name }));
        }
        let Some(known) = self.current.as_mut().filter(|known| known.manifest == manifest) else {
            let blocked = self
                .current
                .as_ref()
                .is_some_and(|known| !known.gives_way_to(term, &manifest, now, self.config.idle));
            if blocked {
                return tasks.push(send(ChunkMessage::Refused { name }));
            }
            let mut receiving = Receiving::new(manifest, now);
            receiving.add_sender(sender);
            self.current = Some(receiving);
            return self.begin(tasks);
        };
        known.add_sender(sender);
        known.heard_at = now;
        match known.stage {
            Stage::Durable => known.tell_durable(&[sender], tasks),
            // The file was already complete when the transfer was resumed.
            Stage::Storing if known.missing == 0 => self.complete(tasks),
            Stage::Storing | Stage::Finishing => tasks.push(send(known.have(self.session))),
        }
    }

    /// Starts the current file from scratch, in a new session. An empty file is complete at once.
    fn begin(&mut self, tasks: &mut Vec<ReceiverTask>) {
        let Some(current) = &self.current else { return };
        self.session = Session(self.session.0 + 1);
        tasks.push(ReceiverTask::Begin(current.manifest.clone()));
        if current.missing == 0 {
            return self.complete(tasks);
        }
        for &(to, _) in &current.senders {
            tasks.push(ReceiverTask::Send { to, message: current.have(self.session) });
        }
    }

    /// Asks the host to store a valid chunk of the current file. Any other chunk is dropped without
    /// a reply, and its sender resends it after a timeout.
    fn on_chunk(
        &mut self,
        from: ReplicaId,
        name: SnapshotName,
        (number, crc, bytes): (ChunkNumber, Crc, Payload),
        now: Time,
        tasks: &mut Vec<ReceiverTask>,
    ) {
        let Some(current) = self.current.as_mut().filter(|known| known.manifest.name() == name)
        else {
            return;
        };
        let Some(range) = current.manifest.range(number) else { return };
        if range.end - range.start != bytes.len() as u64 || Crc::of(bytes.bytes()) != crc {
            return;
        }
        current.heard_at = now;
        if current.crcs[number.0 as usize].is_some() {
            // The sender missed a reply.
            let message = current.have(self.session);
            return tasks.push(ReceiverTask::Send { to: from, message });
        }
        if !current.open.contains_key(&number.0) && current.open.len() < self.config.max_open {
            current.open.insert(number.0, (crc, from));
            let offset = range.start;
            tasks.push(ReceiverTask::Store { name, number, offset, bytes });
        }
    }

    /// Reports that a [`ReceiverTask::Store`] has completed.
    pub fn on_stored(
        &mut self,
        name: SnapshotName,
        number: ChunkNumber,
        tasks: &mut Vec<ReceiverTask>,
    ) {
        let Some(current) = self.current.as_mut().filter(|known| known.manifest.name() == name)
        else {
            return;
        };
        // A store requested in an earlier session no longer counts.
        let Some((crc, to)) = current.open.remove(&number.0) else { return };
        current.record_stored(number, crc);
        tasks.push(ReceiverTask::Send { to, message: current.have(self.session) });
        if current.missing == 0 {
            self.complete(tasks);
        }
    }

    /// Verifies the digest once all chunks are stored, and finishes or rejects the file.
    fn complete(&mut self, tasks: &mut Vec<ReceiverTask>) {
        let Some(current) = &mut self.current else { return };
        let digest = current.manifest.digest_of(current.crcs.iter().flatten().copied());
        let name = current.manifest.name();
        if digest == current.manifest.digest {
            current.stage = Stage::Finishing;
            return tasks.push(ReceiverTask::Finish(name));
        }
        // Each chunk matched its own CRC, so the chunk from another file cannot be identified.
        let senders = core::mem::take(&mut current.senders);
        self.current = None;
        let refused = |(to, _)| ReceiverTask::Send { to, message: ChunkMessage::Refused { name } };
        tasks.extend(senders.into_iter().map(refused));
    }

    /// Reports that a [`ReceiverTask::Finish`] has completed.
    pub fn on_finished(&mut self, name: SnapshotName, tasks: &mut Vec<ReceiverTask>) {
        let Some(current) = self.current.as_mut().filter(|known| known.manifest.name() == name)
        else {
            return;
        };
        if current.stage == Stage::Finishing {
            current.stage = Stage::Durable;
            let senders = core::mem::take(&mut current.senders);
            current.tell_durable(&senders, tasks);
        }
    }

    /// Forgets the current file because the host cannot store it or has lost it. A sender may offer
    /// the file again.
    pub fn abandon(&mut self) {
        self.current = None;
    }

    /// The file being received, or the last one received, and the number of its stored chunks.
    pub fn progress(&self) -> Option<(&Manifest, u32)> {
        let current = self.current.as_ref()?;
        Some((&current.manifest, current.manifest.chunks() - current.missing))
    }

    /// Panics unless the invariants of this module hold.
    pub fn check_invariants(&self) {
        let Some(current) = &self.current else { return };
        assert!(current.open.len() <= self.config.max_open, "open stores have a limit");
        assert!(current.senders.len() <= SENDERS_MAX, "the senders have a limit");
        let missing = current.crcs.iter().filter(|crc| crc.is_none()).count();
        assert_eq!(missing as u32, current.missing, "each chunk without a CRC counts as missing");
        let first = current.crcs.iter().position(Option::is_none).unwrap_or(current.crcs.len());
        assert_eq!(
            first as u32, current.first_missing,
            "the first missing chunk is the first without a CRC"
        );
        let mut open = current.open.keys().map(|number| current.crcs[*number as usize]);
        assert!(open.all(|crc| crc.is_none()), "no chunk is stored twice");
        assert!(current.stage == Stage::Storing || missing == 0, "only a whole file is finished");
    }
}

/// Ranks an offer: a leader's snapshot outranks a repair snapshot, then the later term wins.
fn rank(term: Term) -> (bool, Term) {
    (!term.is_of_repair(), term)
}

impl Receiving {
    fn new(manifest: Manifest, now: Time) -> Self {
        let count = manifest.chunks();
        Self {
            manifest,
            stage: Stage::Storing,
            crcs: vec![None; count as usize],
            open: BTreeMap::new(),
            first_missing: 0,
            missing: count,
            senders: Vec::new(),
            heard_at: now,
        }
    }

    /// Records that the chunk is stored.
    fn record_stored(&mut self, number: ChunkNumber, crc: Crc) {
        let Some(stored) = self.crcs.get_mut(number.0 as usize) else { return };
        if stored.replace(crc).is_none() {
            self.missing -= 1;
        }
        while self.crcs.get(self.first_missing as usize).is_some_and(Option::is_some) {
            self.first_missing += 1;
        }
    }

    /// Records an offer of this file. A leader that also offers the file as a repair keeps its rank
    /// as a leader.
    fn add_sender(&mut self, (from, term): (ReplicaId, Term)) {
        let outranks = |&(known, of): &(ReplicaId, Term)| known == from && rank(of) > rank(term);
        if self.senders.iter().any(outranks) {
            return;
        }
        self.senders.retain(|(known, _)| *known != from);
        let position = self.senders.partition_point(|(_, known)| rank(*known) <= rank(term));
        self.senders.insert(position, (from, term));
        if self.senders.len() > SENDERS_MAX {
            // The lowest rank goes, so that the core still hears of the latest leader.
            self.senders.remove(0);
        }
    }

    /// Whether another file, offered in `term`, may replace this one. A repair snapshot must wait:
    /// several members may each send one with a different index, and none would complete if they
    /// kept replacing each other.
    fn gives_way_to(&self, term: Term, other: &Manifest, now: Time, idle: u64) -> bool {
        // A resumed transfer has no sender yet, and so yields to the file of any leader.
        let own = self.senders.last().map_or(Term(0), |(_, term)| *term);
        let newer = !term.is_of_repair()
            && (rank(term), other.meta.index) > (rank(own), self.manifest.meta.index);
        match self.stage {
            Stage::Storing => newer || now.since(self.heard_at) >= idle,
            // The file is about to become durable. The next transfer can start then.
            Stage::Finishing => false,
            Stage::Durable => true,
        }
    }

    /// The report of the stored chunks. Bit `n` of `above` is for chunk `first_missing + n + 1`.
    fn have(&self, session: Session) -> ChunkMessage {
        let bit = |at: u32| {
            let number = self.first_missing.checked_add(1 + at)?;
            self.crcs.get(number as usize)?.map(|_| 1 << at)
        };
        ChunkMessage::Have {
            name: self.manifest.name(),
            session,
            first_missing: ChunkNumber(self.first_missing),
            above: (0..NAMED_ABOVE).filter_map(bit).fold(0, |bits, bit: u64| bits | bit),
        }
    }

    /// Tells these senders that the file is durable, and reports it to the core as sent by the last
    /// of them.
    fn tell_durable(&self, senders: &[(ReplicaId, Term)], tasks: &mut Vec<ReceiverTask>) {
        let Self { manifest, .. } = self;
        if let Some(&(from, term)) = senders.last() {
            tasks.push(ReceiverTask::Received { from, term, meta: manifest.meta.clone() });
        }
        for &(to, _) in senders {
            let message = ChunkMessage::Durable { name: manifest.name() };
            tasks.push(ReceiverTask::Send { to, message });
        }
    }
}
