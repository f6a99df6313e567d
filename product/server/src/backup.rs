//! Streams a shard's snapshot over the HTTP port for a backup, while the node keeps serving.
//!
//! Two threads take part. The *admin thread* serves the HTTP port (`admin.rs`), and holds the
//! [`AdminEnd`]. The lane calls [`LaneEnd::serve`] in each turn. `tools/backup` is the client.
//!
//! A *copy* is one shard's snapshot as a self-contained file. The lane has the node take a
//! snapshot, or finds a recent enough one, and keeps the log from removing its files. The admin
//! thread then sends all chunks of the immutable snapshot, from whichever files hold them. A
//! blocking thread reads and packs the chunks, one at a time and at a bounded rate. So the lane
//! pays only for one channel poll per turn and for the snapshot itself.
//!
//! The copies of several shards must be of one moment (P25). So the client first asks one node for
//! a cut, at which all leaders begin their snapshots. The client then asks each leader's node to
//! keep those snapshots, and copies them one by one. Below feature level 6, the client pauses the
//! nodes' clients instead, and has each node begin the snapshots of its shards in one turn.
//!
//! # Invariants
//! - A node sends one copy at a time, and keeps the snapshots of at most [`CUTS_MAX`] cuts.
//! - A file is pinned exactly as long as a [`PinnedFile`] of it exists. A copy drops its pin when
//!   the file is sent, or when the receiver disconnects or reads nothing for [`STALLED_AFTER`]. A
//!   cut drops its pins when its receiver disconnects.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Bytes;
use flotilla_disk::FileDisk;
use flotilla_node::{BackupCut, Node, Now, SnapshotAnswer};
use flotilla_raft::Index;
use flotilla_shard::ShardId;
use flotilla_storage::{Log, SnapshotError, SnapshotFile, SnapshotReader, SnapshotWriter};
use http_body::Frame;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};

use crate::sync::mpsc::Receiver;
use crate::text_log::{Level, log_line};
use crate::worker::{ToLane, Wake, to_lane};

/// The most chunks that are read ahead of the sender. The limit bounds a copy's memory.
const PIECES_AHEAD: usize = 2;
/// A copy is aborted if its receiver reads nothing for this long.
const STALLED_AFTER: Duration = Duration::from_secs(30);
/// How long to wait for a lagging replica. A follower under load is always a little behind, but is
/// still a better source than the leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest pause of clients that a backup may ask for. The pause ends by itself, so a backup
/// that dies can't stop the clients.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The most cuts whose snapshots a node keeps. A further one replaces the oldest.
const CUTS_MAX: usize = 4;
/// The lowest and the highest rate of a copy. A requested rate is clamped to these.
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;
const BYTES_PER_SECOND_MAX: u64 = 1 << 30;

/// A message from the admin thread to the lane.
#[derive(Debug)]
enum Message {
    /// Asks for a pinned snapshot. At most one request is live, since the requester holds the only
    /// permit.
    CopyRequest(CopyRequest),
    /// Releases one pin of this snapshot file.
    Release { name: String },
    /// Makes a cut through all shards.
    MakeCut(oneshot::Sender<BackupCut>),
    /// Pins the snapshots at these indexes, as long as `answers` has a receiver.
    Keep { snapshots: Vec<(ShardId, Index)>, answers: CutAnswers },
    /// Pauses the node's clients.
    Pause(Duration),
    /// Begins snapshots of these shards, and pins them as long as `answers` has a receiver.
    Cut { shards: Vec<ShardId>, answers: CutAnswers },
}

/// Carries the indexes of a node's snapshots once. Afterwards the channel only shows whether the
/// requester remains.
type CutAnswers = mpsc::Sender<Result<Vec<Index>, Refusal>>;

/// This node's snapshots of one cut.
#[derive(Debug)]
struct Cut {
    /// For each shard, the snapshot's index and, once it is durable, its file.
    snapshots: Vec<(ShardId, Index, Option<PinnedFile>)>,
    answers: CutAnswers,
}

/// A request for a durable snapshot of a shard.
#[derive(Debug)]
struct CopyRequest {
    shard: ShardId,
    /// The snapshot must include the entry at this index.
    from: Index,
    /// The time of the request, from which [`CATCH_UP_TIMEOUT`] counts.
    asked: Instant,
    answer: oneshot::Sender<Result<PinnedFile, Refusal>>,
}

/// Why a copy is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The node has no replica of the shard.
    NotHere(ShardId),
    /// The node is already sending a copy.
    Busy,
    /// The replica cannot take a snapshot now.
    NotNow(String),
}

/// A guard that pins a snapshot file against removal.
#[derive(Debug)]
struct PinnedFile {
    file: SnapshotFile,
    to_lane: ToLane<Message>,
}

impl Drop for PinnedFile {
    fn drop(&mut self) {
        // If the lane has ended, there is nothing to release.
        let _ = self.to_lane.send(Message::Release { name: self.file.name.clone() });
    }
}

/// Creates the lane's end and the admin thread's end of the backup channel.
pub(crate) fn ends(disk: FileDisk, waker: Arc<dyn Wake>) -> (LaneEnd, AdminEnd) {
    let (to_lane, messages) = to_lane(waker);
    let lane = LaneEnd {
        messages,
        to_lane: to_lane.clone(),
        asked: None,
        awaited_cut: None,
        cuts: Vec::new(),
    };
    (lane, AdminEnd { to_lane, disk, one: Arc::new(Semaphore::new(1)) })
}

/// The lane's end.
#[derive(Debug)]
pub(crate) struct LaneEnd {
    messages: Receiver<Message>,
    to_lane: ToLane<Message>,
    /// The request that waits for its snapshot. The node stores no request, so each turn asks
    /// again.
    asked: Option<CopyRequest>,
    /// The requester of the cut that this node is making.
    awaited_cut: Option<oneshot::Sender<BackupCut>>,
    cuts: Vec<Cut>,
}

impl LaneEnd {
    /// Handles the admin thread's messages, and advances the cut and the request for a copy as far
    /// as possible in this turn.
    pub(crate) fn serve(&mut self, node: &mut Node, log: &mut Log, now: Now) {
        while let Ok(message) = self.messages.try_recv() {
            match message {
                Message::CopyRequest(request) => self.asked = Some(request),
                Message::Release { name } => log.release_snapshot(&name),
                Message::MakeCut(answer) => self.make_cut(node, answer),
                Message::Keep { snapshots, answers } => self.keep(Ok(snapshots), answers),
                Message::Pause(time) => node.pause_for_backup(now, time.as_micros() as u64),
                Message::Cut { shards, answers } => self.begin_cut(node, shards, answers),
            }
        }
        if self.awaited_cut.is_some()
            && let Some(cut) = node.take_backup_cut()
            && let Some(answer) = self.awaited_cut.take()
        {
            // The requester may be gone.
            drop(answer.send(cut));
        }
        if !self.cuts.is_empty() {
            self.pin_cuts(log);
        }
        // A request whose client has gone needs no snapshot.
        let Some(request) = self.asked.take_if(|request| !request.answer.is_closed()) else {
            return;
        };
        // A cut is consistent only at its exact indexes, while the node might offer a later
        // snapshot.
        let mut kept = self.cuts.iter().flat_map(|cut| &cut.snapshots);
        let pinned =
            kept.find(|(shard, index, _)| (*shard, *index) == (request.shard, request.from));
        if let Some((.., Some(held))) = pinned {
            return drop(request.answer.send(Ok(self.pin(log, held.file.clone()))));
        }
        let answer = match node.request_snapshot(request.shard, request.from) {
            SnapshotAnswer::Underway => {
                self.asked = Some(request);
                return;
            }
            SnapshotAnswer::Behind(_) if request.asked.elapsed() < CATCH_UP_TIMEOUT => {
                self.asked = Some(request);
                return;
            }
            SnapshotAnswer::Behind(at) => Err(Refusal::NotNow(format!(
                "shard {}: this node's replica is at index {at}, not {}",
                request.shard, request.from
            ))),
            SnapshotAnswer::Durable(index) => self.pin_snapshot(log, request.shard, index),
            SnapshotAnswer::NotHere => Err(Refusal::NotHere(request.shard)),
            SnapshotAnswer::NotNow(reason) => Err(Refusal::NotNow(reason)),
        };
        // If the requester is gone, dropping the answer releases the file.
        drop(request.answer.send(answer));
    }

    /// Has the node make a cut through all shards, unless it is making one.
    fn make_cut(&mut self, node: &mut Node, answer: oneshot::Sender<BackupCut>) {
        if self.awaited_cut.is_some() {
            return drop(answer.send(Err("this node makes the cut of another backup".to_owned())));
        }
        node.begin_backup_cut();
        self.awaited_cut = Some(answer);
    }

    /// Begins snapshots of these shards in this turn, as a backup below feature level 6 asks.
    fn begin_cut(&mut self, node: &mut Node, shards: Vec<ShardId>, answers: CutAnswers) {
        let begin = |shard| Ok((shard, node.pin_snapshot_index(shard).map_err(Refusal::NotNow)?));
        self.keep(shards.into_iter().map(begin).collect(), answers);
    }

    /// Keeps snapshots that have begun, and sends their indexes to the requester.
    fn keep(&mut self, begun: Result<Vec<(ShardId, Index)>, Refusal>, answers: CutAnswers) {
        let snapshots =
            begun.iter().flatten().map(|&(shard, index)| (shard, index, None)).collect();
        let indexes = begun.map(|all| all.into_iter().map(|(_, index)| index).collect());
        // If the requester is gone, the next turn ends the cut.
        let _ = answers.try_send(indexes);
        if self.cuts.len() == CUTS_MAX {
            self.cuts.remove(0);
        }
        self.cuts.push(Cut { snapshots, answers });
    }

    /// Pins the snapshots of the cuts that have become durable, and ends the cuts that nobody
    /// wants.
    fn pin_cuts(&mut self, log: &mut Log) {
        let mut cuts = std::mem::take(&mut self.cuts);
        cuts.retain(|cut| !cut.answers.is_closed());
        let snapshots = cuts.iter_mut().flat_map(|cut| &mut cut.snapshots);
        for (shard, index, held) in snapshots.filter(|it| it.2.is_none()) {
            *held = log.snapshot_at(*shard, *index).cloned().map(|file| self.pin(log, file));
        }
        self.cuts = cuts;
    }

    /// Pins the shard's snapshot at `index`. Fails if the log has replaced that snapshot.
    fn pin_snapshot(
        &self,
        log: &mut Log,
        shard: ShardId,
        index: Index,
    ) -> Result<PinnedFile, Refusal> {
        let Some(file) = log.snapshot_at(shard, index).cloned() else {
            let gone = format!("shard {shard}: the snapshot at index {index} was just replaced");
            return Err(Refusal::NotNow(gone));
        };
        Ok(self.pin(log, file))
    }

    fn pin(&self, log: &mut Log, file: SnapshotFile) -> PinnedFile {
        log.hold_snapshot(&file.name);
        PinnedFile { file, to_lane: self.to_lane.clone() }
    }
}

/// The admin thread's end.
#[derive(Debug)]
pub(crate) struct AdminEnd {
    to_lane: ToLane<Message>,
    disk: FileDisk,
    /// Has one permit, which the running copy holds.
    one: Arc<Semaphore>,
}

impl AdminEnd {
    /// Pauses the commands of the node's clients that use keys, for [`PAUSE_MAX`] at most.
    pub(crate) fn pause(&self, time: Duration) -> Result<(), Refusal> {
        self.to_lane.send(Message::Pause(time.min(PAUSE_MAX))).map_err(|_| stopping())
    }

    /// Has all leaders begin their snapshots at one cut. Returns a line with `SHARD:NODE:INDEX` for
    /// each shard, separated by commas.
    pub(crate) async fn make_cut(&self) -> Result<String, Refusal> {
        let (answer, answered) = oneshot::channel();
        self.to_lane.send(Message::MakeCut(answer)).map_err(|_| stopping())?;
        let cut = answered.await.map_err(|_| stopping())?.map_err(Refusal::NotNow)?;
        let names = cut.iter().map(|(shard, at)| format!("{shard}:{}:{}", at.node, at.index));
        Ok(names.collect::<Vec<_>>().join(",") + "\n")
    }

    /// Keeps this node's snapshots of a cut. The body is that of [`Self::pin_while_connected`].
    pub(crate) async fn keep(&self, snapshots: Vec<(ShardId, Index)>) -> Result<CopyBody, Refusal> {
        self.pin_while_connected(|answers| Message::Keep { snapshots, answers }).await
    }

    /// Begins snapshots of these shards in one turn, and keeps them likewise.
    pub(crate) async fn cut(&self, shards: Vec<ShardId>) -> Result<CopyBody, Refusal> {
        self.pin_while_connected(|answers| Message::Cut { shards, answers }).await
    }

    /// Sends the lane a request for snapshots. The body is a line with their indexes, and then an
    /// empty line each second: the files are pinned until the receiver disconnects.
    async fn pin_while_connected(
        &self,
        request: impl FnOnce(CutAnswers) -> Message,
    ) -> Result<CopyBody, Refusal> {
        let (answers, mut pins) = mpsc::channel(1);
        self.to_lane.send(request(answers)).map_err(|_| stopping())?;
        let indexes = pins.recv().await.ok_or_else(stopping)??;
        let mut line = indexes.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        let (pieces, sent) = mpsc::channel(1);
        tokio::spawn(async move {
            // This task keeps `pins`, and so the cut. Only a write shows that the receiver has
            // gone. The lane closes `pins` when later cuts replace this one.
            while !pins.is_closed() && pieces.send(Ok((line + "\n").into())).await.is_ok() {
                line = String::new();
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        });
        Ok(CopyBody { pieces: sent })
    }

    /// Waits for a snapshot of the shard that includes the entry at `from`, and streams it at
    /// `bytes_per_second`, clamped to the limits.
    pub(crate) async fn copy(
        &self,
        shard: ShardId,
        from: Index,
        bytes_per_second: u64,
    ) -> Result<Copy, Refusal> {
        let permit = Arc::clone(&self.one).try_acquire_owned().map_err(|_| Refusal::Busy)?;
        let (answer, answered) = oneshot::channel();
        let request = CopyRequest { shard, from, asked: Instant::now(), answer };
        self.to_lane.send(Message::CopyRequest(request)).map_err(|_| stopping())?;
        let held = answered.await.map_err(|_| stopping())??;
        let (pieces, sent) = mpsc::channel(PIECES_AHEAD);
        // An incremental snapshot may reuse only some chunks of its bases.
        let bases = held.file.bases.iter().map(|base| base.bytes);
        let bytes_at_most = held.file.bytes + bases.sum::<u64>();
        let rate = bytes_per_second.clamp(BYTES_PER_SECOND_MIN, BYTES_PER_SECOND_MAX);
        let sender = CopySender { held, _permit: permit, disk: self.disk.another(), rate, pieces };
        tokio::spawn(sender.run());
        Ok(Copy { bytes_at_most, body: CopyBody { pieces: sent } })
    }
}

fn stopping() -> Refusal {
    Refusal::NotNow("the node is stopping".to_owned())
}

/// A copy that is ready to send.
#[derive(Debug)]
pub(crate) struct Copy {
    /// An approximate upper bound on the size.
    pub(crate) bytes_at_most: u64,
    /// The stream of bytes.
    pub(crate) body: CopyBody,
}

/// The task that sends a copy.
struct CopySender {
    held: PinnedFile,
    _permit: OwnedSemaphorePermit,
    disk: FileDisk,
    /// Bytes per second.
    rate: u64,
    pieces: mpsc::Sender<std::io::Result<Bytes>>,
}

/// The reader and writer that produce a copy chunk by chunk.
struct CopyEncoder {
    disk: FileDisk,
    reader: SnapshotReader,
    /// `None` once the footer is written.
    writer: Option<SnapshotWriter>,
    /// The number of the next chunk.
    next: u32,
}

impl CopySender {
    /// Reads and sends the whole copy. The footer tells the receiver that the copy is complete.
    async fn run(self) {
        // The permit stays in `self`, and the pin in `held`, until this function returns.
        let Self { held, disk, rate, pieces, .. } = self;
        let name = held.file.name.clone();
        let mut encoder = match blocking(move || CopyEncoder::open(disk, &name)).await {
            Ok(encoder) => encoder,
            Err(error) => return give_up(&pieces, error).await,
        };
        let mut due = Instant::now();
        loop {
            let made = blocking(move || {
                let piece = encoder.piece()?;
                Ok((encoder, piece))
            });
            let made = made.await;
            let piece = match made {
                Ok((_, None)) => return,
                Ok((rest, Some(piece))) => {
                    encoder = rest;
                    piece
                }
                Err(error) => return give_up(&pieces, error).await,
            };
            let length = piece.len() as u64;
            match timeout(STALLED_AFTER, pieces.send(Ok(piece.into()))).await {
                Ok(Ok(())) => {}
                // The receiver has gone, or has stalled.
                Ok(Err(_)) | Err(_) => return,
            }
            // A receiver that was slow earns no credit for a later burst.
            due = due.max(Instant::now()) + Duration::from_micros(length * 1_000_000 / rate);
            sleep_until(due).await;
        }
    }
}

impl CopyEncoder {
    /// Opens the snapshot in the file `name`, and prepares a file with the same content.
    fn open(mut disk: FileDisk, name: &str) -> Result<Self, SnapshotError> {
        let (meta, reader) = SnapshotReader::open(&mut disk, name)?;
        // An id only distinguishes files within a directory, and the copy is alone in its own.
        let (writer, _) = SnapshotWriter::new(reader.shard(), meta, reader.digest());
        Ok(Self { disk, reader, writer: Some(writer), next: 0 })
    }

    /// Returns the next bytes of the copy; `None` after the end.
    fn piece(&mut self) -> Result<Option<Vec<u8>>, SnapshotError> {
        let Some(writer) = &mut self.writer else { return Ok(None) };
        if let Some(content) = self.reader.read(&mut self.disk, self.next)? {
            let piece = writer.chunk(&content, self.reader.slots(self.next));
            self.next += 1;
            return Ok(Some(piece));
        }
        Ok(self.writer.take().map(|writer| writer.finish().0))
    }
}

/// Runs disk work on a blocking thread.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
) -> Result<T, String> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done.map_err(|error| error.to_string()),
        Err(error) => Err(error.to_string()),
    }
}

/// Logs the failure and breaks the connection, so the receiver knows that the copy is incomplete.
async fn give_up(pieces: &mpsc::Sender<std::io::Result<Bytes>>, reason: String) {
    log_line(Level::Warning, format_args!("can't copy a snapshot for a backup: {reason}"));
    // The receiver may already have disconnected.
    let _ = pieces.send(Err(std::io::Error::other(reason))).await;
}

/// A copy as the body of an HTTP response.
#[derive(Debug)]
pub(crate) struct CopyBody {
    pieces: mpsc::Receiver<std::io::Result<Bytes>>,
}

impl http_body::Body for CopyBody {
    type Data = Bytes;
    type Error = std::io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        self.pieces.poll_recv(context).map(|piece| piece.map(|piece| piece.map(Frame::data)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_raft::{Configuration, ReplicaId, SnapshotMeta, Term};
    use flotilla_storage::{Chore, Disk as _, Options};

    use flotilla_disk::WriteMode;

    const SHARD: ShardId = ShardId(1);
    const INDEX: Index = Index(5);

    /// A log with a snapshot of one chunk.
    fn log_with_snapshot(disk: &mut FileDisk) -> Log {
        let options = Options { segment_bytes: 64 << 10, ..Options::default() };
        let (mut log, _) = Log::recover(disk, options, 7).expect("a blank directory is fine");
        let configuration =
            Configuration { voters: vec![ReplicaId(1)], ..Configuration::default() };
        let meta = SnapshotMeta { index: INDEX, term: Term(1), configuration };
        let (mut writer, _) = SnapshotWriter::new(SHARD, meta, 7);
        let mut bytes = writer.chunk(&[1; 1_000], None);
        let (end, stored) = writer.finish();
        bytes.extend(end);
        disk.write(&stored.file.name, 0, &bytes).expect("the disk has space");
        log.snapshot_durable(stored);
        log
    }

    fn removes_snapshot(log: &mut Log) -> bool {
        let chores = log.housekeeping();
        chores.iter().any(|chore| matches!(chore, Chore::Remove { name } if name.ends_with("snap")))
    }

    #[test]
    fn a_file_stays_as_long_as_it_is_held() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let mut disk = FileDisk::new(directory.path(), WriteMode::WriteThenSync);
        let mut log = log_with_snapshot(&mut disk);
        let poll = mio::Poll::new().expect("a poller");
        let waker = mio::Waker::new(poll.registry(), mio::Token(0)).expect("a waker");
        let (lane, _admin) = ends(disk, Arc::new(waker));
        assert!(matches!(lane.pin_snapshot(&mut log, SHARD, Index(4)), Err(Refusal::NotNow(_))));
        let held = lane.pin_snapshot(&mut log, SHARD, INDEX).expect("the snapshot exists");
        log.discard_snapshot(SHARD, INDEX);
        assert!(!removes_snapshot(&mut log));
        drop(held);
        assert!(!removes_snapshot(&mut log), "the lane has not received the release");
        let Ok(Message::Release { name }) = lane.messages.try_recv() else { panic!("no release") };
        log.release_snapshot(&name);
        assert!(removes_snapshot(&mut log));
    }
}
