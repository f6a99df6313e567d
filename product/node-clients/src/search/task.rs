//! One client's search, and what becomes of its replies.
//!
//! A [`Search`] is either rounds of reads (`rounds.rs`) with a goal, or the deletion of an index
//! with its keys (`deletion.rs`). `mod.rs` drives both in the same way.
//!
//! The reply of an aggregation `WITHCURSOR` comes from the merge without its last element, the
//! cursor's id. This file adds that id: of a new cursor, of the cursor that was read, or 0 after
//! the last page. A cursor opens only with the final reply, so a search that fails or starts again
//! leaves none behind.

use flotilla_kv::index_catalog::NamedIndex;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::CursorPage;
use flotilla_resp::encode;
use flotilla_search::{CursorUpdate, Verb};

use super::deletion::Deletion;
use super::rounds::{Finished, Rounds, Step};
use super::{CursorRef, Cursors, Env, Event, Member, Progress, refusal};

/// A client's command that asks all shards.
#[derive(Debug)]
pub(crate) struct Search(Task);

#[derive(Debug)]
enum Task {
    Reading(Box<Rounds>, Goal),
    Deletion(Deletion),
}

/// The use of the replies.
#[derive(Clone, Debug)]
enum Goal {
    /// The reply of a single command.
    Command,
    /// The elements of the reply to `EXEC`.
    Transaction,
    /// The next page of a cursor, whose holder had this version.
    Page(CursorRef, u64),
}

/// The replies of a search, of which each may still lack the id of a new cursor.
pub(crate) struct Replies {
    commands: Vec<Result<Finished, Vec<u8>>>,
    is_transaction: bool,
}

/// A page that the client gets once its cursor has advanced.
pub(crate) struct PageRead {
    pub(crate) cursor: CursorRef,
    /// The version of the cursor before the page.
    pub(crate) version: u64,
    /// The encoded advance that takes the cursor past the page; `None` after the last page.
    pub(crate) progress: Option<Vec<u8>>,
    /// The client's reply, with the cursor's id.
    pub(crate) reply: Vec<u8>,
}

impl Search {
    /// A single command.
    pub(crate) fn for_command(facts: &Facts, member: Member, is_resp3: bool) -> Self {
        Self::reading(facts, vec![Ok(member)], is_resp3, Goal::Command)
    }

    /// A transaction. Each of its commands is admitted, or has its error reply.
    pub(crate) fn for_transaction(
        facts: &Facts,
        members: Vec<Result<Member, Vec<u8>>>,
        is_resp3: bool,
    ) -> Self {
        Self::reading(facts, members, is_resp3, Goal::Transaction)
    }

    /// The next page of a cursor. Parses the aggregation again from the words that the cursor's
    /// holder has sent, and resumes it at the holder's position.
    pub(crate) fn for_page(
        facts: &Facts,
        cursor: CursorRef,
        page: &CursorPage,
        is_resp3: bool,
    ) -> Self {
        let options: Vec<&[u8]> = page.words.iter().skip(1).map(Vec::as_slice).collect();
        let member = Member::parse(facts, &cursor.index, Verb::Aggregate, &options);
        let member = member.and_then(|mut member| {
            member.gatherer.resume(&page.portion)?;
            Ok(member)
        });
        Self::reading(
            facts,
            vec![member.map_err(refusal)],
            is_resp3,
            Goal::Page(cursor, page.version),
        )
    }

    /// The deletion of all keys of an index, and then of the index, below feature level 6.
    pub(crate) fn for_deletion(index: &NamedIndex) -> Self {
        Self(Task::Deletion(Deletion::new(index)))
    }

    fn reading(
        facts: &Facts,
        members: Vec<Result<Member, Vec<u8>>>,
        is_resp3: bool,
        goal: Goal,
    ) -> Self {
        Self(Task::Reading(Box::new(Rounds::new(facts, members, is_resp3)), goal))
    }

    /// Takes the step that follows an event.
    pub(super) fn handle(&mut self, env: &mut Env<'_>, event: Event<'_>) -> Progress {
        let (step, goal) = match &mut self.0 {
            Task::Reading(rounds, goal) => (rounds.handle(env, event), goal),
            Task::Deletion(deletion) => return deletion.handle(env, event),
        };
        match step {
            Step::Waits => Progress::Waits,
            Step::Pauses(until) => Progress::Pauses(until),
            Step::Merges(job) => Progress::Merges(job),
            Step::Fails(error) => Progress::Done(error),
            Step::Replies(commands) => goal.reached(commands),
        }
    }

    /// The memory of the shards' replies that the search holds.
    pub(super) fn part_bytes(&self) -> usize {
        match &self.0 {
            Task::Reading(rounds, _) => rounds.part_bytes(),
            Task::Deletion(deletion) => deletion.part_bytes(),
        }
    }

    /// Whether this is the deletion of an index with its keys, and so a write.
    pub(crate) fn deletes_keys(&self) -> bool {
        matches!(self.0, Task::Deletion(_))
    }
}

impl Goal {
    /// Turns the commands' final replies into the search's outcome.
    fn reached(&self, mut commands: Vec<Result<Finished, Vec<u8>>>) -> Progress {
        let Self::Page(cursor, version) = self else {
            let is_transaction = matches!(self, Self::Transaction);
            return Progress::Replies(Replies { commands, is_transaction });
        };
        // The client of a page that has failed gets the error, and the cursor does not advance.
        let Some(Ok(Finished { reply, .. })) = commands.pop_if(|page| page.is_ok()) else {
            return Progress::Replies(Replies { commands, is_transaction: false });
        };
        let progress = match reply.sequel {
            Some(CursorUpdate::Advances(progress)) => Some(progress),
            _ => None,
        };
        let mut reply = reply.bytes;
        encode::integer(&mut reply, if progress.is_some() { cursor.id as i64 } else { 0 });
        let page = PageRead { cursor: cursor.clone(), version: *version, progress, reply };
        Progress::Page(Box::new(page))
    }
}

impl Replies {
    /// The client's reply. Opens a cursor of `user` for each aggregation that has more pages.
    pub(crate) fn finish(
        self,
        facts: &Facts,
        io: &mut Io,
        cursors: &mut Cursors,
        user: &[u8],
    ) -> Vec<u8> {
        let mut out = Vec::new();
        if self.is_transaction {
            encode::array_header(&mut out, self.commands.len());
        }
        for command in self.commands {
            let (Ok(reply) | Err(reply)) =
                command.and_then(|it| with_id(facts, io, cursors, user, it));
            // A single reply may be long, and needs no copy.
            if out.is_empty() {
                out = reply;
            } else {
                out.extend(reply);
            }
        }
        out
    }
}

/// A command's reply, with the id of its cursor if the client has asked for one.
fn with_id(
    facts: &Facts,
    io: &mut Io,
    cursors: &mut Cursors,
    user: &[u8],
    finished: Finished,
) -> Result<Vec<u8>, Vec<u8>> {
    let Finished { member, reply } = finished;
    let mut bytes = reply.bytes;
    let id = match reply.sequel {
        None => return Ok(bytes),
        Some(CursorUpdate::Opens(cursor)) => cursors.open(facts, io, user, member, cursor)?,
        Some(CursorUpdate::Advances(_) | CursorUpdate::Ends) => 0,
    };
    encode::integer(&mut bytes, id as i64);
    Ok(bytes)
}
