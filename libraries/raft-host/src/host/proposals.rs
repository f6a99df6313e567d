//! The proposals of this replica's callers, from their arrival until this replica applies them.
//!
//! The commands of a turn form one batch. The batch goes to the leader and becomes one entry. No
//! leader answers with replies: this replica applies the entry like any other, and finds its
//! callers by the batch's id. A batch is sent again whenever its last attempt may have been lost.
//!
//! Invariant: a caller gets [`Error::NotApplied`] only if its batch was never sent, or if every
//! attempt was refused. This relies on a leader that refuses only a batch that it has not appended.
//!
//! A batch is first *forming*, and takes new commands. Once *sealed*, the batch has its id, and is
//! sent in numbered *attempts*. The group applies only the first copy that commits (`sessions.rs`).
//! A command with a *ticket*, an id that the caller has chosen, is a batch of its own, in the
//! ticket's session. `batch.rs` explains the header's `floor` and `since`. `changes.rs` explains
//! ticks.

use std::collections::{BTreeMap, VecDeque};

use flotilla_raft::{Index, Payload, Time};

use super::batch::{BatchId, HEADER_BYTES, Header, items, put_item};
use super::{Bundle, Reply};
use crate::{Cause, Error, Ticket};

/// A batch of several commands is at most about this long, which is the size of one append.
const BATCH_BYTES_MAX: usize = 128 << 10;
/// While this many batches are under way, further commands wait and share the next one, until that
/// batch is full or a tick seals it.
const PIPELINE_DEPTH: usize = 4;
/// Proposals beyond this much memory are refused.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// The memory of a waiting command, apart from its bytes.
const COMMAND_OVERHEAD_BYTES: usize = 128;

/// A batch's id, and a serial number that separates several calls with one ticket.
type Key = (BatchId, u64);

/// All waiting proposals.
pub(super) struct Proposals {
    /// The random id of this run's session, which has all batches without a ticket.
    session: u64,
    /// The time for which a batch is repeated.
    timeout_micros: u64,
    /// The batch that takes new commands.
    forming: Option<Batch>,
    sealed: BTreeMap<Key, Batch>,
    /// The sealed batches that are due for an attempt.
    unsent: VecDeque<Key>,
    /// Numbers the batches and the attempts.
    serial: u64,
    /// The memory of all waiting commands.
    waiting_bytes: usize,
}

struct Batch {
    content: Content,
    /// In the order of their commands.
    callers: Vec<Callers>,
    deadline: Time,
    waiting_bytes: usize,
    attempt: Attempt,
    /// Whether an attempt before the last one may have reached a log.
    is_in_doubt: bool,
}

/// Those who wait for the replies to some adjacent commands of a batch.
enum Callers {
    One(Reply<Vec<u8>>),
    Many(Bundle),
}

enum Content {
    /// The commands, after room for the header. A ticket or the first attempt fixes `since`.
    Unsent { bytes: Vec<u8>, since: Option<Index> },
    /// All attempts send these bytes.
    Final(Payload),
}

/// The state of a batch's last attempt.
#[derive(PartialEq, Eq)]
enum Attempt {
    /// The batch is forming, or is in the queue of unsent batches.
    Due,
    /// The attempt with this number was sent, and may have reached a log.
    Open(u64),
    /// The attempt has reached no log.
    Refused(Cause),
}

impl Proposals {
    pub(super) fn new(session: u64, timeout_micros: u64) -> Self {
        Self {
            session,
            timeout_micros,
            forming: None,
            sealed: BTreeMap::new(),
            unsent: VecDeque::new(),
            serial: 0,
            waiting_bytes: 0,
        }
    }

    /// Takes a caller's command, or refuses it if too much is waiting.
    pub(super) fn add(
        &mut self,
        ticket: Option<Ticket>,
        command: &[u8],
        caller: Reply<Vec<u8>>,
        now: Time,
    ) {
        self.add_for(Callers::One(caller), ticket, command, now);
    }

    /// Like [`Proposals::add`], for the commands of a closed bundle.
    pub(super) fn add_all(&mut self, bundle: Bundle, commands: &[u8], now: Time) {
        self.add_for(Callers::Many(bundle), None, commands, now);
    }

    /// `commands` has the command of one caller, or the encoded commands of many.
    fn add_for(&mut self, callers: Callers, ticket: Option<Ticket>, commands: &[u8], now: Time) {
        let bytes = callers.waiting_bytes(commands);
        if self.waiting_bytes + bytes > WAITING_BYTES_MAX {
            return callers.fail(Error::NotApplied(Cause::Overloaded));
        }
        self.waiting_bytes += bytes;
        let deadline = now + self.timeout_micros;
        if let Some(Ticket { session, number, since, .. }) = ticket {
            let mut batch = Batch::new(deadline, Some(Index(since)));
            batch.push(commands, callers);
            return self.insert(BatchId { session, number }, batch);
        }
        if self.forming.as_ref().is_some_and(|batch| !batch.has_room_for(commands)) {
            self.seal();
        }
        self.forming.get_or_insert_with(|| Batch::new(deadline, None)).push(commands, callers);
    }

    /// Makes sure that a batch is under way, even one without commands. A damaged snapshot needs
    /// such an entry, because its replacement must have a higher index.
    pub(super) fn force_entry(&mut self, now: Time) {
        if self.is_empty() {
            self.forming = Some(Batch::new(now + self.timeout_micros, None));
        }
    }

    /// Returns the number and the payload of the next attempt, or `None` if no batch is due. From
    /// then on, the batch may take effect. `committed` is any committed index.
    pub(super) fn next_attempt(&mut self, committed: Index) -> Option<(u64, Payload)> {
        if self.forming.is_some() && !self.is_pipeline_full() {
            self.seal();
        }
        loop {
            let key @ (id, _) = self.unsent.pop_front()?;
            // The group must keep the replies of this replica's oldest waiting batch.
            let floor = if id.session == self.session {
                self.own_batches().next().unwrap_or(id.number)
            } else {
                // A ticket's client waits for one proposal at a time.
                id.number
            };
            // An earlier attempt may have finished the batch meanwhile.
            let Some(batch) = self.sealed.get_mut(&key) else { continue };
            self.serial += 1;
            batch.attempt = Attempt::Open(self.serial);
            return Some((self.serial, batch.payload(Header { id, floor, since: committed })));
        }
    }

    /// Records that an attempt has reached no log. The next tick repeats it. The refusal of an
    /// attempt that was repeated meanwhile is ignored, so its batch stays in doubt.
    pub(super) fn on_refused(&mut self, attempt: u64, cause: Cause) {
        let open = Attempt::Open(attempt);
        if let Some(batch) = self.sealed.values_mut().find(|batch| batch.attempt == open) {
            batch.attempt = Attempt::Refused(cause);
        }
    }

    /// Repeats all batches, because their attempts or their entries may have been lost.
    pub(super) fn repeat_all(&mut self) {
        for batch in self.sealed.values_mut() {
            batch.is_in_doubt = batch.may_take_effect();
            batch.attempt = Attempt::Due;
        }
        self.unsent = self.sealed.keys().copied().collect();
    }

    /// Answers the callers of an applied batch. Without `replies`, the group can't tell whether it
    /// has applied an earlier copy. Does nothing for another replica's batch.
    pub(super) fn on_applied(&mut self, id: BatchId, replies: Option<&[u8]>) {
        // The range covers all calls with one ticket, which get the same reply.
        for (_, batch) in self.sealed.extract_if((id, 0)..=(id, u64::MAX), |_, _| true) {
            self.waiting_bytes -= batch.waiting_bytes;
            let mut replies = items(replies.unwrap_or_default());
            for callers in batch.callers {
                callers.answer(&mut replies);
            }
        }
    }

    /// Fails the batches whose time is up, with `obstacle` unless a leader has named a cause.
    /// Repeats the other refused batches.
    pub(super) fn on_tick(&mut self, now: Time, obstacle: &Cause) {
        // All commands of a batch have one deadline, so a batch must not stay open for long.
        self.seal();
        for (_, batch) in self.sealed.extract_if(.., |_, batch| batch.deadline <= now) {
            self.waiting_bytes -= batch.waiting_bytes;
            let cause = match &batch.attempt {
                Attempt::Refused(cause) => cause.clone(),
                Attempt::Due | Attempt::Open(_) => obstacle.clone(),
            };
            batch.fail(&cause);
        }
        self.unsent.retain(|key| self.sealed.contains_key(key));
        for (key, batch) in &mut self.sealed {
            if matches!(batch.attempt, Attempt::Refused(_)) {
                batch.attempt = Attempt::Due;
                self.unsent.push_back(*key);
            }
        }
    }

    /// Fails all waiting proposals, because the replica stops.
    pub(super) fn fail_all(&mut self, cause: &Cause) {
        self.seal();
        for batch in std::mem::take(&mut self.sealed).into_values() {
            batch.fail(cause);
        }
        self.unsent.clear();
        self.waiting_bytes = 0;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.forming.is_none() && self.sealed.is_empty()
    }

    /// Gives the forming batch its id, and queues its first attempt.
    fn seal(&mut self) {
        if let Some(batch) = self.forming.take() {
            self.insert(BatchId { session: self.session, number: self.serial }, batch);
        }
    }

    /// Seals a batch under this id. The serial number rises, so the next own batch gets a new id.
    fn insert(&mut self, id: BatchId, batch: Batch) {
        self.serial += 1;
        self.sealed.insert((id, self.serial), batch);
        self.unsent.push_back((id, self.serial));
    }

    /// Whether at least [`PIPELINE_DEPTH`] batches of this replica's own session are under way.
    fn is_pipeline_full(&self) -> bool {
        self.own_batches().nth(PIPELINE_DEPTH - 1).is_some()
    }

    /// The numbers of the sealed batches in this replica's own session, in ascending order.
    fn own_batches(&self) -> impl Iterator<Item = u64> {
        let key = |number| (BatchId { session: self.session, number }, 0);
        self.sealed.range(key(0)..key(u64::MAX)).map(|((id, _), _)| id.number)
    }
}

impl Batch {
    fn new(deadline: Time, since: Option<Index>) -> Self {
        Self {
            content: Content::Unsent { bytes: vec![0; HEADER_BYTES], since },
            callers: Vec::new(),
            deadline,
            waiting_bytes: 0,
            attempt: Attempt::Due,
            is_in_doubt: false,
        }
    }

    fn push(&mut self, commands: &[u8], callers: Callers) {
        let Content::Unsent { bytes, .. } = &mut self.content else {
            unreachable!("only a batch that was never sent takes commands")
        };
        match callers {
            Callers::One(_) => put_item(bytes, commands),
            Callers::Many(_) => bytes.extend_from_slice(commands),
        }
        self.waiting_bytes += callers.waiting_bytes(commands);
        self.callers.push(callers);
    }

    fn has_room_for(&self, command: &[u8]) -> bool {
        matches!(&self.content, Content::Unsent { bytes, .. }
            if bytes.len() + command.len() <= BATCH_BYTES_MAX)
    }

    /// Returns the bytes of the entry. Only the first call uses `header`.
    fn payload(&mut self, header: Header) -> Payload {
        let payload = match &mut self.content {
            Content::Final(payload) => return payload.clone(),
            Content::Unsent { bytes, since } => {
                let header = Header { since: since.unwrap_or(header.since), ..header };
                bytes[..HEADER_BYTES].copy_from_slice(&header.to_bytes());
                // The core keeps the payload in memory, and counts only its length.
                bytes.shrink_to_fit();
                Payload::new(std::mem::take(bytes))
            }
        };
        self.content = Content::Final(payload.clone());
        payload
    }

    /// Whether any attempt may have reached a log.
    fn may_take_effect(&self) -> bool {
        self.is_in_doubt || matches!(self.attempt, Attempt::Open(_))
    }

    fn fail(self, cause: &Cause) {
        let error = Error::new(self.may_take_effect(), cause.clone());
        for callers in self.callers {
            callers.fail(error.clone());
        }
    }
}

impl Callers {
    fn count(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Many(bundle) => bundle.count(),
        }
    }

    /// The memory that these callers' commands take while they wait.
    fn waiting_bytes(&self, commands: &[u8]) -> usize {
        commands.len() + self.count() * COMMAND_OVERHEAD_BYTES
    }

    /// Passes on the next replies of a batch. There are none if the group has forgotten them.
    fn answer<'a>(self, replies: &mut impl Iterator<Item = &'a [u8]>) {
        let mut own = Vec::with_capacity(self.count());
        own.extend(replies.take(self.count()).map(<[u8]>::to_vec));
        if own.len() < self.count() {
            return self.fail(Error::Unknown(Cause::TicketExpired));
        }
        match self {
            Self::One(caller) => _ = caller.send(Ok(own.remove(0))),
            Self::Many(bundle) => bundle.answer(Ok(own)),
        }
    }

    fn fail(self, error: Error) {
        match self {
            Self::One(caller) => _ = caller.send(Err(error)),
            Self::Many(bundle) => bundle.answer(Err(error)),
        }
    }
}
