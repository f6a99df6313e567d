//! Answers a [`Query`] from a replica's index.
//!
//! A host first tries the query on its event loop. That attempt changes nothing, and gives up if
//! the query is heavy or the index is not current. A job then calls [`Machine::search`], which
//! brings the index up to date first. No entry is applied meanwhile, so writers can't starve a
//! search. Behind a long backlog of dirty keys the job declines, so that other reads go on.

use flotilla_resp::encode;
use flotilla_search::{Distances, Error, Index, Inputs, Request, Scan, Verb};

use super::live_documents::LiveDocuments;
use super::{Allowance, NotReady, Query, Round, WORK_PER_ELEMENT};
use crate::args::Args;
use crate::execute::charge;
use crate::machine::Machine;

const MALFORMED: &[u8] = b"-ERR the request for a shard's part of a search is malformed\r\n";
const FAILED: &[u8] = b"-ERR the indexes of a shard have failed by a bug, which the log of its \
    leader shows: drop the index, and create it again\r\n";
const NO_ROOM: &[u8] = b"-OOM the index is not built, since a node has no memory for it: raise \
    maxmemory, delete keys, or drop an index\r\n";

/// The work of copying a byte of a document into a reply, with the search for its fields.
const LOADING_WORK_PER_BYTE: u64 = 4;
/// The usual work of parsing a query, of its estimate, and of its statistics.
const QUERY_WORK: u64 = 10_000;
/// The most work on dirty keys before a search, about 50 ms. One turn's writes seldom cause more.
const CATCH_UP_WORK: u64 = 50_000_000;

/// The outcome of [`Machine::search`].
#[derive(Debug)]
pub enum Searched {
    /// The shard's reply.
    Reply(Vec<u8>),
    /// The host runs this scan while the shard goes on, and searches again with the distances.
    Scan(Box<Scan>),
}

/// A query with its complete index.
pub(super) struct OpenQuery<'a> {
    pub(super) query: Query<'a>,
    pub(super) request: Request,
    index: &'a Index,
    /// The progress of the build, if `index` is only its predecessor.
    built: Option<f64>,
}

impl Machine {
    /// Answers a query that [`Machine::try_read`] has found too heavy, in at most `bytes_max`
    /// bytes. Without `distances`, hands out a scan of vectors with more than `scan_work_max` work.
    #[doc(hidden)]
    pub fn search(
        &mut self,
        args: Args<'_>,
        distances: Option<&Distances>,
        scan_work_max: u64,
        bytes_max: usize,
    ) -> Searched {
        if let Some(indexes) = &mut self.indexes {
            indexes.mark_expired(&mut self.state.keyspace, self.clock_ms);
        }
        if self.contain_panic(Self::catch_up) == Some(false) {
            return Searched::Reply(NotReady::Busy.reply().to_vec());
        }
        let open = match self.open_query(args) {
            Ok(open) => open,
            Err(reply) => return Searched::Reply(reply),
        };
        if distances.is_none()
            && open.query.round != Round::Statistics
            && open.index.estimate(&open.request).scan_work > scan_work_max
            && let Some(scan) = open.index.scan(&open.request)
        {
            return Searched::Scan(Box::new(scan));
        }
        let documents = LiveDocuments::new(&self.state.keyspace, self.clock_ms);
        let reply = open.reply(&documents, distances, bytes_max);
        Searched::Reply(reply.unwrap_or_else(|error| error_reply(&error)))
    }

    /// Reads dirty keys for a search. Returns whether none is left.
    fn catch_up(&mut self) -> bool {
        let Some(indexes) = &mut self.indexes else { return true };
        let allowance = &mut Allowance::of_job(CATCH_UP_WORK);
        indexes.read_dirty_keys(&mut self.state.keyspace, self.clock_ms, allowance)
    }

    /// Answers a query if its index is current, and the work is that of at most `elements`.
    #[cold]
    pub(crate) fn try_search(&self, args: Args<'_>, elements: usize) -> Option<Vec<u8>> {
        let keyspace = &self.state.keyspace;
        let mut open = match self.open_query(args) {
            Ok(open) => open,
            Err(reply) => return Some(reply),
        };
        if !self.indexes.as_ref()?.are_current(keyspace, self.clock_ms) {
            return None;
        }
        let work_max = (elements as u64).saturating_mul(WORK_PER_ELEMENT);
        let estimate = open.index.estimate(&open.request);
        if estimate.work.saturating_add(estimate.scan_work) > work_max {
            return None;
        }
        let bytes_max = work_max / LOADING_WORK_PER_BYTE;
        let documents = LiveDocuments::new(keyspace, self.clock_ms).limited_to(bytes_max);
        open.request = open.request.limited_to(work_max);
        // An error may be that of the lower limit; the job finds out.
        let reply = open.reply(&documents, None, bytes_max as usize).ok()?;
        if documents.has_hidden_keys() {
            return None;
        }
        Some(reply)
    }

    /// Parses a query and finds its index. Fails with the reply, unless the index is built or its
    /// predecessor can answer.
    pub(super) fn open_query<'a>(&'a self, args: Args<'a>) -> Result<OpenQuery<'a>, Vec<u8>> {
        let query = Query::decode(args).ok_or(MALFORMED)?;
        let indexes = self.indexes.as_ref().ok_or(NotReady::UnknownIndex.reply())?;
        if indexes.has_failed {
            return Err(FAILED.to_vec());
        }
        let local = indexes.all.get(&query.index).ok_or(NotReady::UnknownIndex.reply())?;
        let index = &local.index;
        if let Some(build) = &local.build {
            let done = build.done();
            if let Some(predecessor) = &build.predecessor
                && let Some(request) = Request::parse_before_alteration(
                    query.verb,
                    predecessor.definition(),
                    index.definition(),
                    &query.words,
                )
            {
                return Ok(OpenQuery { query, request, index: predecessor, built: Some(done) });
            }
            return Err(match query.verb {
                Verb::Info if indexes.may_show_progress(query.index, build) => {
                    bulk_reply(&index.info_while_building(done))
                }
                _ if build.is_paused(indexes.room) => NO_ROOM.to_vec(),
                _ => NotReady::Busy.reply().to_vec(),
            });
        }
        match Request::parse(query.verb, index.definition(), &query.words) {
            Ok(request) => Ok(OpenQuery { query, request, index, built: None }),
            Err(error) => Err(error_reply(&error)),
        }
    }
}

impl OpenQuery<'_> {
    fn reply(
        &self,
        documents: &LiveDocuments<'_>,
        distances: Option<&Distances>,
        bytes_max: usize,
    ) -> Result<Vec<u8>, Error> {
        if let Some(done) = self.built
            && self.query.verb == Verb::Info
        {
            return Ok(bulk_reply(&self.index.info_while_building(done)));
        }
        charge(QUERY_WORK);
        let bytes = match self.query.round {
            Round::Statistics => self.index.statistics(&self.request)?,
            Round::Part(statistics) => {
                let inputs = Inputs { statistics, distances, bytes_max: Some(bytes_max) };
                let part = self.index.search(&self.request, documents, inputs)?;
                charge(part.work);
                part.bytes
            }
        };
        Ok(bulk_reply(&bytes))
    }
}

fn bulk_reply(bytes: &[u8]) -> Vec<u8> {
    let mut reply = Vec::new();
    encode::bulk(&mut reply, bytes);
    reply
}

pub(super) fn error_reply(error: &Error) -> Vec<u8> {
    let mut reply = Vec::new();
    encode::error(&mut reply, error.reply_text());
    reply
}
