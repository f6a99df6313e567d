//! Sends and receives snapshot files, by the protocol of [`flotilla_raft::chunks`].
//!
//! The core asks for a transfer with `SendSnapshot`, and waits for a report of its end. The
//! protocol's [`Sender`] and [`Receiver`] do no IO, so this file turns their tasks into packets and
//! into jobs for the disk (`jobs.rs`). An *outline* has the checksum of each chunk of a file. The
//! log removes no file that is held (`snapshots.rs`).
//!
//! Invariants: a file is held in the log while it is being sent; the core hears of a received file
//! only once that file is durable, verified and known to the log.

use std::collections::BTreeMap;

use flotilla_raft::chunks::{
    ChunkMessage, ChunkNumber, Manifest, Outcome, Outline, Receiver, ReceiverConfig, ReceiverTask,
    Sender, SenderConfig, SenderTask, Session,
};
use flotilla_raft::{Index, Input, Payload, ReplicaId, Term};
use flotilla_storage::{DiskError, SnapshotFile, StoredSnapshot};

use super::identity::Identity;
use super::jobs::StoredChunk;
use super::journal::GROUP;
use super::packet::Packet;
use super::{Host, Job, Output};
use crate::Transfer;

/// A link loses a chunk only if it breaks, and then the sender repeats the chunk at once. An early
/// repetition would only fill a slow link with copies. At 7 Mbit/s, the window of 4 MiB takes the
/// time of a retry.
const SENDER_CONFIG: SenderConfig =
    SenderConfig { window: 16, retry: 5_000_000, patience: 10_000_000 };

/// The transfers from and to this replica.
pub(super) struct Transfers {
    /// At most one transfer to each replica.
    sending: BTreeMap<ReplicaId, Sending>,
    /// The replicas whose transfer could not begin. The core hears of these failures in
    /// `poll_senders`, since the host must not step the core while it carries out an effect.
    failed: Vec<ReplicaId>,
    /// The last outline and its file, since a refused transfer is soon repeated.
    outline: Option<(String, Outline)>,
    receiver: Receiver,
    /// The file that is being received, and its temporary name.
    receiving: Option<(Manifest, String)>,
}

struct Sending {
    file: SnapshotFile,
    /// The term in the core's request, which the receiver's core must get unchanged.
    term: Term,
    /// `None` until the file's outline is known.
    sender: Option<Sender>,
}

impl Transfers {
    /// `session` must be higher than all sessions of the replica's earlier runs.
    pub(super) fn new(session: Session) -> Self {
        Self {
            sending: BTreeMap::new(),
            failed: Vec::new(),
            outline: None,
            receiver: Receiver::new(ReceiverConfig::default(), session),
            receiving: None,
        }
    }

    pub(super) fn on_link_restored(&mut self, to: ReplicaId) {
        if let Some(Sending { sender: Some(sender), .. }) = self.sending.get_mut(&to) {
            sender.on_link_restored();
        }
    }

    /// Whether a file is on its way to a replica, or waits for its outline.
    pub(super) fn has_file_for(&self, to: ReplicaId) -> bool {
        self.sending.contains_key(&to)
    }

    /// The bytes that a replica has of the file on its way there; `None` before the first offer.
    pub(super) fn stored_bytes_at(&self, to: ReplicaId) -> Option<u64> {
        let sender = self.sending.get(&to)?.sender.as_ref()?;
        Some(bytes_of(sender.outline().manifest(), sender.acknowledged()))
    }

    /// Describes the files under way. `commit` is this replica's commit index.
    pub(super) fn report(&self, identity: &Identity, commit: Index) -> Vec<Transfer> {
        let sent = self.sending.iter().filter_map(|(&to, Sending { file, .. })| {
            Some(Transfer {
                to: identity.address_of(to)?.clone(),
                index: file.meta.index.0,
                stored_bytes: self.stored_bytes_at(to).unwrap_or_default(),
                total_bytes: file.bytes,
            })
        });
        // The receiver also remembers a file that it has finished, or that the log has overtaken.
        let is_open =
            |manifest: &Manifest| self.receiving.is_some() && manifest.meta.index > commit;
        let progress = self.receiver.progress().filter(|(manifest, _)| is_open(manifest));
        let received = progress.map(|(manifest, chunks)| Transfer {
            to: identity.address.clone(),
            index: manifest.meta.index.0,
            stored_bytes: bytes_of(manifest, chunks),
            total_bytes: manifest.bytes,
        });
        sent.chain(received).collect()
    }
}

impl<M: Send + 'static> Host<M> {
    /// Begins to send a snapshot. If none is recent enough, takes one for the core's next request.
    pub(super) fn send_snapshot(&mut self, to: ReplicaId, at_least: Index, term: Term) {
        if let Some(former) = self.transfers.sending.remove(&to) {
            self.journal.log.release_snapshot(&former.file.name);
        }
        // Without a link, or with a full disk, the replica could not take the file.
        if !self.peers.is_fit(to) {
            return self.transfers.failed.push(to);
        }
        let index = self.compaction.covering(at_least);
        let Some(file) = index.and_then(|index| self.journal.log.snapshot_at(GROUP, index)) else {
            self.compaction.request();
            return self.transfers.failed.push(to);
        };
        let file = file.clone();
        self.journal.log.hold_snapshot(&file.name);
        let outline = self.transfers.outline.as_ref().filter(|(name, _)| *name == file.name);
        let sender =
            outline.map(|(_, outline)| Sender::new(SENDER_CONFIG, outline.clone(), term, self.now));
        if sender.is_none() {
            self.outputs.push(Output::Run(Job::Outline(Box::new(file.clone()))));
        }
        self.transfers.sending.insert(to, Sending { file, term, sender });
    }

    /// Starts the transfers that have waited for a file's outline. An error counts as damage of the
    /// file, and ends those transfers.
    pub(super) fn on_outline(&mut self, file: &SnapshotFile, result: Result<Box<Outline>, String>) {
        let waits = |sending: &Sending| sending.sender.is_none() && sending.file.name == file.name;
        match result {
            Ok(outline) => {
                for sending in self.transfers.sending.values_mut().filter(|it| waits(it)) {
                    let outline = Outline::clone(&outline);
                    sending.sender =
                        Some(Sender::new(SENDER_CONFIG, outline, sending.term, self.now));
                }
                self.transfers.outline = Some((file.name.clone(), *outline));
            }
            Err(error) => {
                log::warn!("{}: can't send a snapshot: {error}", self.identity.address);
                self.compaction.on_damaged(file.meta.index);
                for (to, _) in self.transfers.sending.extract_if(.., |_, it| waits(it)) {
                    self.journal.log.release_snapshot(&file.name);
                    self.transfers.failed.push(to);
                }
            }
        }
    }

    /// Sends a chunk that a job has read, unless its transfer has ended or has moved to another
    /// file.
    pub(super) fn on_chunk_read(
        &mut self,
        to: ReplicaId,
        name: &str,
        number: ChunkNumber,
        bytes: Payload,
    ) {
        if let Some(Sending { file, sender: Some(sender), .. }) =
            self.transfers.sending.get_mut(&to)
            && file.name == name
            && let Some(message) = sender.on_read(number, bytes, self.now)
        {
            self.peers.send_to(to, &Packet::Chunk(message));
        }
    }

    /// Runs the due tasks of all senders, and reports the transfers that have ended.
    pub(super) fn poll_senders(&mut self) {
        if !self.transfers.sending.is_empty() {
            self.keep_snapshot();
        }
        let mut ended = Vec::new();
        for (&to, Sending { file, sender, .. }) in &mut self.transfers.sending {
            let Some(sender) = sender else { continue };
            while let Some(task) = sender.poll(self.now) {
                match task {
                    SenderTask::Send(message) => self.peers.send_to(to, &Packet::Chunk(message)),
                    SenderTask::Read { number, range } => {
                        let file = file.name.clone();
                        self.outputs.push(Output::Run(Job::Read { to, file, number, range }));
                    }
                }
            }
            ended.extend(sender.outcome().map(|outcome| (to, outcome)));
        }
        let mut reports: Vec<_> = self.transfers.failed.drain(..).map(|to| (to, None)).collect();
        for (to, outcome) in ended {
            let Sending { file, .. } =
                self.transfers.sending.remove(&to).expect("the transfer was just polled");
            self.journal.log.release_snapshot(&file.name);
            match outcome {
                Outcome::Delivered(index) => reports.push((to, Some(index))),
                Outcome::Refused | Outcome::GaveUp => reports.push((to, None)),
                Outcome::Damaged(_) => {
                    self.compaction.on_damaged(file.meta.index);
                    reports.push((to, None));
                }
            }
        }
        for (to, delivered) in reports {
            self.counters.snapshots_sent += u64::from(delivered.is_some());
            self.step(Input::SnapshotSent { to, delivered });
        }
    }

    /// Handles a message of a transfer in either direction. The sender and the receiver each ignore
    /// the other's messages.
    pub(super) fn on_chunk_message(&mut self, from: ReplicaId, message: ChunkMessage) {
        if let Some(Sending { sender: Some(sender), .. }) = self.transfers.sending.get_mut(&from) {
            sender.on_message(&message, self.now);
        }
        let mut tasks = Vec::new();
        let applied = self.raft.status().applied;
        self.transfers.receiver.on_message(from, message, applied, self.now, &mut tasks);
        self.run_receiver_tasks(tasks);
    }

    /// Handles the end of a chunk's write. Ignores a chunk of a file that was given up meanwhile.
    pub(super) fn on_chunk_stored(&mut self, chunk: &StoredChunk, result: Result<(), DiskError>) {
        let receiving = self.transfers.receiving.as_ref();
        if receiving.is_none_or(|(_, temporary)| *temporary != chunk.temporary) {
            return;
        }
        if let Err(error) = result {
            return self.abandon_receiving(&error.to_string());
        }
        let mut tasks = Vec::new();
        self.transfers.receiver.on_stored(chunk.name, chunk.number, &mut tasks);
        self.run_receiver_tasks(tasks);
    }

    /// Handles a received file that is durable and verified, or has failed these steps.
    pub(super) fn on_installed(&mut self, result: Result<Box<StoredSnapshot>, String>) {
        let stored = match result {
            Ok(stored) => stored,
            Err(error) => return self.abandon_receiving(&error),
        };
        let receiving = self.transfers.receiving.take();
        let (manifest, _) = receiving.expect("no file replaces one that is being finished");
        self.journal.log.snapshot_durable(*stored);
        self.counters.snapshots_received += 1;
        let mut tasks = Vec::new();
        self.transfers.receiver.on_finished(manifest.name(), &mut tasks);
        self.run_receiver_tasks(tasks);
    }

    fn run_receiver_tasks(&mut self, tasks: Vec<ReceiverTask>) {
        for task in tasks {
            match task {
                ReceiverTask::Send { to, message } => {
                    self.peers.send_to(to, &Packet::Chunk(message));
                }
                ReceiverTask::Begin(manifest) => {
                    self.discard_received();
                    // The file arrives encoded, but gets a name that this directory has never had.
                    let (_, temporary) =
                        self.journal.log.snapshot_writer(GROUP, manifest.meta.clone());
                    self.transfers.receiving = Some((manifest, temporary));
                }
                ReceiverTask::Store { name, number, offset, bytes } => {
                    let (_, temporary) = self.receiving();
                    let chunk = StoredChunk { temporary, name, number };
                    self.outputs.push(Output::Run(Job::Store { chunk, offset, bytes }));
                }
                ReceiverTask::Finish(_) => {
                    let (manifest, temporary) = self.receiving();
                    let meta = Box::new(manifest.meta);
                    self.outputs.push(Output::Run(Job::Install { temporary, meta }));
                }
                ReceiverTask::Received { from, term, meta } => {
                    self.step(Input::SnapshotReceived { from, term, meta: Box::new(meta) });
                }
            }
        }
    }

    /// The manifest and the temporary name of the file that is being received.
    fn receiving(&self) -> (Manifest, String) {
        self.transfers.receiving.clone().expect("a file begins before its chunks arrive")
    }

    /// Gives up the file that is being received. Its sender offers it again.
    fn abandon_receiving(&mut self, reason: &str) {
        log::warn!("{}: can't receive a snapshot: {reason}", self.identity.address);
        self.transfers.receiver.abandon();
        self.discard_received();
        // The disk may be full, so the log frees the files that it only keeps for reuse.
        self.journal.log.give_back();
    }

    fn discard_received(&mut self) {
        if let Some((_, temporary)) = self.transfers.receiving.take() {
            self.outputs.push(Output::Run(Job::Discard(temporary)));
        }
    }
}

/// The size of this many chunks of a file, whose last chunk may be shorter.
fn bytes_of(manifest: &Manifest, chunks: u32) -> u64 {
    manifest.bytes.min(u64::from(chunks) * u64::from(manifest.chunk_bytes))
}
