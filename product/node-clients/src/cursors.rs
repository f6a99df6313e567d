//! Drives `FT.CURSOR`: asks the node that holds the cursor, and makes the page here (P39).
//!
//! A cursor lives only in the memory of its holder, the node that the cursor's id names. But a
//! client may read the cursor at any node. A read takes three steps:
//!
//! 1. This node *peeks*: the holder describes the next page, and changes nothing.
//! 2. This node makes the page, as a search (`indexes.rs`).
//! 3. This node asks the holder to *advance* the cursor from the version that it has seen. Only
//!    then does the client get the page.
//!
//! So a read that fails before step 3 skips no row, and two clients never get the same page. The
//! holder's side is in `search/cursors.rs`. Each question carries the user's name and the index,
//! which the holder compares with the cursor's.

use flotilla_kv::command::{CursorVerb, Spec};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::WaitingClient;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{
    Control, CursorAction, CursorAnswer, CursorPage, CursorQuestion,
};
use flotilla_raft::Time;
use flotilla_resp::encode;
use flotilla_shard::NodeId;

use crate::connection::{Protocol, Start, Wait};
use crate::indexes::lacks_capacity_for_search;
use crate::search::{PageRead, Question, Search, admit_cursor, holder_of};
use crate::{Backend, Clients};

/// Libraries compare the whole texts of these two errors.
const NOT_FOUND: &[u8] = b"-Cursor not found\r\n";
const NOT_FOUND_FOR_DELETION: &[u8] = b"-Cursor does not exist\r\n";
const OVERTAKEN: &[u8] =
    b"-ERR another client has read this page of the cursor meanwhile: read the cursor again\r\n";
const TOO_LARGE: &[u8] = b"-ERR the cursor's next row is too large for another node: read the \
    cursor at the node of its FT.AGGREGATE\r\n";
const UNREACHABLE: &[u8] = b"-CLUSTERDOWN the node that holds the cursor does not answer; the \
    command was not applied\r\n";
const UNCONFIRMED: &[u8] = b"-UNCERTAIN the node that holds the cursor does not answer, and may \
    have skipped a page or deleted the cursor: begin the aggregation again\r\n";

impl Clients {
    /// Starts `FT.CURSOR READ` or `FT.CURSOR DEL`.
    pub(super) fn start_cursor_command(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        spec: &'static Spec,
        verb: CursorVerb,
    ) -> Start {
        if lacks_capacity_for_search(facts, backend.requests) {
            return Start::Wait(Wait::Capacity);
        }
        let Some(caller) = self.connections.get_mut(conn) else { return Start::Done };
        let (cursor, count) =
            match admit_cursor(backend.shards.indexing.catalog(), &mut caller.client, spec) {
                Ok(Some(admitted)) => admitted,
                Ok(None) => return self.reply_locally(conn, not_found(verb == CursorVerb::Delete)),
                Err(error) => return self.reply_locally(conn, &error),
            };
        let places = vec![caller.client.defer_with_command()];
        let is_write = false;
        let client = caller.client.wait_for(conn, places, is_write);
        let (action, reply) = match verb {
            CursorVerb::Read => (CursorAction::Peek { count }, None),
            CursorVerb::Delete => (CursorAction::Delete, Some(encode::OK.to_vec())),
        };
        self.ask_holder(facts, io, backend, Question { client, cursor, reply }, action);
        Start::Done
    }

    /// Advances a cursor past the page that is ready. The client gets that page afterwards.
    pub(super) fn advance_cursor(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        client: WaitingClient,
        page: PageRead,
    ) {
        let PageRead { cursor, version, progress, reply } = page;
        let question = Question { client, cursor, reply: Some(reply) };
        self.ask_holder(facts, io, backend, question, CursorAction::Advance { version, progress });
    }

    /// Answers another node's question about a cursor of this node.
    pub fn on_cursor_question(
        &mut self,
        io: &mut Io,
        node: NodeId,
        number: u64,
        question: CursorQuestion,
        now: Time,
    ) {
        let is_remote = true;
        let answer = self.searches.cursors.answer(question, is_remote, now);
        io.queue_control(node, &Control::CursorAnswer(number, answer));
    }

    /// Handles another node's reply to the question with this number, unless that has timed out.
    pub fn on_cursor_answer(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        number: u64,
        answer: CursorAnswer,
    ) {
        if let Some(question) = self.searches.questions.take(number) {
            self.continue_cursor_command(facts, io, backend, question, answer);
        }
    }

    /// Ends the idle cursors, and the commands whose question has timed out.
    pub(super) fn expire_cursors(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        now: Time,
    ) {
        self.searches.cursors.expire(now);
        while let Some(question) = self.searches.questions.take_overdue(now) {
            // A question with a prepared reply advances or deletes the cursor, and may have
            // arrived.
            let error = if question.reply.is_some() { UNCONFIRMED } else { UNREACHABLE };
            self.answer_waiting(facts, io, backend, &question.client, &[error]);
        }
    }

    /// Sends a question to the cursor's holder, which may be this node.
    fn ask_holder(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        question: Question,
        action: CursorAction,
    ) {
        let message = CursorQuestion {
            id: question.cursor.id,
            user: question.client.user.name().to_vec(),
            index: question.cursor.index.id.0,
            action,
        };
        match holder_of(message.id) {
            Some(node) if node == facts.me => {
                let is_remote = false;
                let answer = self.searches.cursors.answer(message, is_remote, facts.last_now.time);
                self.continue_cursor_command(facts, io, backend, question, answer);
            }
            Some(node) if io.peers.is_linked(node) => {
                let number = self.searches.questions.add(question, facts.request_deadline());
                io.queue_control(node, &Control::CursorQuestion(number, message));
            }
            Some(node) if io.peers.map.contains_key(&node) => {
                self.answer_waiting(facts, io, backend, &question.client, &[UNREACHABLE]);
            }
            // The id names no node of the cluster.
            _ => self.continue_cursor_command(facts, io, backend, question, CursorAnswer::NotFound),
        }
    }

    /// Takes the next step after the holder's reply: makes the page, or answers the client.
    fn continue_cursor_command(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        question: Question,
        answer: CursorAnswer,
    ) {
        let reply = match answer {
            CursorAnswer::Page(page) => {
                return self.begin_page(facts, io, backend, question, &page);
            }
            CursorAnswer::Done => question.reply.as_deref().unwrap_or(NOT_FOUND),
            // Only a deletion has prepared the reply `OK`.
            CursorAnswer::NotFound => not_found(question.reply.as_deref() == Some(encode::OK)),
            CursorAnswer::Overtaken => OVERTAKEN,
            CursorAnswer::TooLarge => TOO_LARGE,
        };
        self.answer_waiting(facts, io, backend, &question.client, &[reply]);
    }

    /// Begins the rounds for the page that the holder has described.
    fn begin_page(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        question: Question,
        page: &CursorPage,
    ) {
        let Question { client, cursor, .. } = question;
        let Some(caller) = self.connections.get(client.conn) else { return };
        let is_resp3 = caller.client.protocol() == Protocol::Resp3;
        self.run_search(
            facts,
            io,
            backend,
            client,
            Search::for_page(facts, cursor, page, is_resp3),
        );
    }
}

fn not_found(is_deletion: bool) -> &'static [u8] {
    if is_deletion { NOT_FOUND_FOR_DELETION } else { NOT_FOUND }
}
