//! Answers a [`Batch`] of queries from a replica's indexes. The answer to a query is the shard's
//! part, which the client's node merges with those of the other shards.
//!
//! The host, the replica's node, has confirmed the batch like any read. The host first tries the
//! batch on its event loop. That attempt changes nothing, and gives up if the batch is heavy or an
//! index is not current. A job then calls [`Machine::search`], which first reads the dirty keys
//! into the indexes. No entry is applied meanwhile, so writers can't starve a search, and all
//! queries read one state. Behind a long backlog of dirty keys the job declines, so that other
//! reads go on.
//!
//! An index that is still being built answers no search. After `FT.ALTER` the index of the old
//! definition answers the queries that name no added field.
//!
//! Invariant: a part comes from an index that holds exactly the keys which are live at the last
//! entry's timestamp.

use std::panic::{AssertUnwindSafe, catch_unwind};

use flotilla_resp::encode;
use flotilla_search::limits::QUERY_BYTES_MAX;
use flotilla_search::{Distances, Error, Fetch, Index, Inputs, Part, Request, Scan, Verb};

use super::query::{QueryResult, reply_with};
use super::{Allowance, Batch, NotReady, Query, WORK_PER_ELEMENT};
use crate::args::Args;
use crate::execute::charge;
use crate::live_documents::LiveDocuments;
use crate::machine::Machine;
use crate::rare::{is_simulated, may_panic};

const MALFORMED: &[u8] = b"-ERR the request for a shard's part of a search is malformed\r\n";
const FAILED: &[u8] = b"-ERR the indexes of a shard have failed by a bug, which the log of its \
    leader shows: drop the index, and create it again\r\n";
const NO_ROOM: &[u8] = b"-OOM the index is not built, since a node has no memory for it: raise \
    maxmemory, delete keys, or drop an index\r\n";

/// The work of copying a byte of a document into a reply, with the search for its fields.
const LOADING_WORK_PER_BYTE: u64 = 4;
/// The usual work of parsing a query and of its estimate.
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

/// The queries of a batch, after the search for their indexes.
pub(super) struct OpenBatch<'a> {
    pub(super) queries: Vec<Opened<'a>>,
}

/// A query that its index can answer, or the answer to any other query.
pub(super) enum Opened<'a> {
    Query(Box<OpenQuery<'a>>),
    Answered(QueryResult<Vec<u8>>),
}

/// A query with its complete index.
pub(super) struct OpenQuery<'a> {
    pub(super) query: Query<'a>,
    pub(super) request: Request,
    index: &'a Index,
    /// The progress of the build, if `index` is only its predecessor.
    built: Option<f64>,
}

/// Runs a step of a search, and turns a panic into an error for that search's client.
///
/// A search changes no index and no key, so a panic leaves nothing half done.
pub fn guarded<T>(step: impl FnOnce() -> T) -> Result<T, Error> {
    catch_unwind(AssertUnwindSafe(step)).map_err(|_| {
        assert!(!is_simulated(), "no search panics");
        Error::Panicked
    })
}

impl Machine {
    /// Answers a batch that [`Machine::try_read`] has found too heavy, in at most `bytes_max`
    /// bytes. Without `distances`, hands out a scan of vectors with more than `scan_work_max` work.
    ///
    /// The host must first check [`Machine::is_outdated_read`] in this state.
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
        // After a panic the search goes on, and reports that the indexes have failed.
        if self.contain_panic(Self::catch_up) == Some(false) {
            return Searched::Reply(NotReady::Busy.reply().to_vec());
        }
        let searched = guarded(|| {
            let batch = match self.open_batch(args) {
                Ok(batch) => batch,
                Err(reply) => return Searched::Reply(reply.to_vec()),
            };
            if distances.is_none()
                && let Some(scan) = batch.scan(scan_work_max)
            {
                return Searched::Scan(Box::new(scan));
            }
            let documents = LiveDocuments::new(&self.state.keyspace, self.clock_ms);
            let answers = batch.answers(&documents, distances, u64::MAX, bytes_max);
            Searched::Reply(reply_with(answers))
        });
        searched.unwrap_or_else(|error| Searched::Reply(error_reply(&error)))
    }

    /// Reads dirty keys for a search. Returns whether none is left.
    fn catch_up(&mut self) -> bool {
        let Some(indexes) = &mut self.indexes else { return true };
        let allowance = &mut Allowance::of_job(CATCH_UP_WORK);
        indexes.read_dirty_keys(&mut self.state.keyspace, self.clock_ms, allowance)
    }

    /// Answers a batch if its indexes are current, and the work is that of at most `elements`.
    /// Returns `None` if a job must answer.
    #[cold]
    pub(crate) fn try_search(&self, args: Args<'_>, elements: usize) -> Option<Vec<u8>> {
        let work_max = (elements as u64).saturating_mul(WORK_PER_ELEMENT);
        guarded(|| self.search_within(args, work_max)).unwrap_or_else(|it| Some(error_reply(&it)))
    }

    fn search_within(&self, args: Args<'_>, work_max: u64) -> Option<Vec<u8>> {
        // The event loop parses no more than the words of one search.
        if args.bytes().len() > QUERY_BYTES_MAX {
            return None;
        }
        let keyspace = &self.state.keyspace;
        let batch = match self.open_batch(args) {
            Ok(batch) => batch,
            Err(reply) => return Some(reply.to_vec()),
        };
        let mut work_left = work_max;
        for open in batch.open_queries() {
            if !self.indexes.as_ref()?.are_current(keyspace, self.clock_ms) {
                return None;
            }
            work_left = work_left.checked_sub(open.estimated_work())?;
        }
        let bytes_max = work_max / LOADING_WORK_PER_BYTE;
        let documents = LiveDocuments::new(keyspace, self.clock_ms).limited_to(bytes_max);
        let answers = batch.answers(&documents, None, work_max, bytes_max as usize);
        // An error may be that of the lower limits; the job finds out.
        let has_failed = |(opened, answer): (&Opened<'_>, &QueryResult<Vec<u8>>)| {
            matches!(opened, Opened::Query(_)) && answer.is_err()
        };
        if batch.queries.iter().zip(&answers).any(has_failed) || documents.has_exceeded_limit() {
            return None;
        }
        Some(reply_with(answers))
    }

    /// Parses the queries of a read, and finds their indexes. Fails with the shard's reply.
    pub(super) fn open_batch<'a>(&'a self, args: Args<'a>) -> Result<OpenBatch<'a>, &'static [u8]> {
        let Batch { queries, work_max } = Batch::decode(args).ok_or(MALFORMED)?;
        let mut opened = Vec::new();
        for query in queries {
            let mut next = self.open_query(query).map_err(NotReady::reply)?;
            if let Opened::Query(open) = &mut next {
                open.request.allow_work(work_max);
            }
            opened.push(next);
        }
        Ok(OpenBatch { queries: opened })
    }

    /// Parses a query for its index, if that is built, or for a predecessor that can answer.
    fn open_query<'a>(&'a self, query: Query<'a>) -> Result<Opened<'a>, NotReady> {
        let indexes = self.indexes.as_ref().ok_or(NotReady::UnknownIndex)?;
        if indexes.has_failed {
            return Ok(Opened::Answered(Err(FAILED.to_vec())));
        }
        let local = indexes.all.get(&query.index).ok_or(NotReady::UnknownIndex)?;
        let index = &local.index;
        if let Some(build) = &local.build {
            let done = build.done();
            if let Some(predecessor) = &build.predecessor
                && let Some(request) = Request::parse_before_alteration(
                    indexes.rules,
                    query.verb,
                    predecessor.definition(),
                    index.definition(),
                    &query.words,
                )
            {
                let open = OpenQuery { query, request, index: predecessor, built: Some(done) };
                return Ok(Opened::Query(Box::new(open)));
            }
            return match query.verb {
                Verb::Info if indexes.may_show_progress(query.index, build) => {
                    Ok(Opened::Answered(Ok(index.info_while_building(done))))
                }
                _ if build.is_paused(indexes.room) => Ok(Opened::Answered(Err(NO_ROOM.to_vec()))),
                _ => Err(NotReady::Busy),
            };
        }
        Ok(
            match Request::parse_under(indexes.rules, query.verb, index.definition(), &query.words)
            {
                Ok(request) => {
                    Opened::Query(Box::new(OpenQuery { query, request, index, built: None }))
                }
                Err(error) => Opened::Answered(Err(error_reply(&error))),
            },
        )
    }
}

impl OpenBatch<'_> {
    fn open_queries(&self) -> impl Iterator<Item = &OpenQuery<'_>> {
        self.queries.iter().filter_map(|opened| match opened {
            Opened::Query(open) => Some(&**open),
            Opened::Answered(_) => None,
        })
    }

    /// The most work of all queries together. A transaction holds its shard no longer than a single
    /// search with the highest `TIMEOUT` among its commands.
    fn work_max(&self) -> u64 {
        self.open_queries().map(|open| open.request.work_max()).max().unwrap_or(0)
    }

    /// The joined scans of all queries, if those have more than `scan_work_max` work together.
    fn scan(&self, scan_work_max: u64) -> Option<Scan> {
        let searching = || self.open_queries().filter(|open| open.query.fetch.evaluates_query());
        let estimates = searching().map(|open| open.index.estimate(&open.request).scan_work);
        if estimates.fold(0, u64::saturating_add) <= scan_work_max {
            return None;
        }
        let mut scans = searching().filter_map(|open| open.index.scan(&open.request));
        let mut joined = scans.next()?;
        for scan in scans {
            // The shard itself refuses the searches that the limit leaves out.
            if joined.work().saturating_add(scan.work()) > self.work_max() {
                break;
            }
            joined.append(scan);
        }
        Some(joined)
    }

    /// Answers all queries, which share the limits on work and bytes.
    fn answers(
        &self,
        documents: &LiveDocuments<'_>,
        distances: Option<&Distances>,
        work_max: u64,
        bytes_max: usize,
    ) -> Vec<QueryResult<Vec<u8>>> {
        let work_max = work_max.min(self.work_max());
        let mut work_left = work_max;
        let mut bytes_left = bytes_max;
        let mut answers = Vec::new();
        for opened in &self.queries {
            let open = match opened {
                Opened::Query(open) => open,
                Opened::Answered(answer) => {
                    answers.push(answer.clone());
                    continue;
                }
            };
            let request = open.request.limited_to(work_left);
            let (answer, work) = match open.part(&request, documents, distances, bytes_left) {
                Ok(part) => {
                    bytes_left = bytes_left.saturating_sub(part.bytes.len());
                    (Ok(part.bytes), part.work)
                }
                // The message names the limit of the whole batch, not the rest of that limit.
                Err(Error::OutOfWork(done)) => {
                    let limit = open.request.work_max().min(work_max);
                    (Err(Error::OutOfWork(limit)), done)
                }
                Err(Error::ResultTooLarge(_)) => {
                    (Err(Error::ResultTooLarge(bytes_max)), open.estimated_work())
                }
                Err(error) => (Err(error), open.estimated_work()),
            };
            work_left = work_left.saturating_sub(work);
            answers.push(answer.map_err(|error| error_reply(&error)));
        }
        answers
    }
}

impl OpenQuery<'_> {
    /// Answers the query. `request` is the query's own, with a lower limit on its work.
    fn part(
        &self,
        request: &Request,
        documents: &LiveDocuments<'_>,
        distances: Option<&Distances>,
        bytes_max: usize,
    ) -> Result<Part, Error> {
        may_panic();
        if let Some(done) = self.built
            && self.query.verb == Verb::Info
        {
            return Ok(Part { bytes: self.index.info_while_building(done), work: 0 });
        }
        charge(QUERY_WORK);
        let Query { fetch, statistics, .. } = &self.query;
        let inputs = Inputs {
            fetch: Some(fetch),
            statistics: *statistics,
            distances,
            bytes_max: Some(bytes_max),
        };
        let part = self.index.search(request, documents, inputs)?;
        charge(part.work);
        Ok(part)
    }

    /// A guess of all work for the query.
    fn estimated_work(&self) -> u64 {
        // The limits of the attempt are enough for a fetch whose work follows its page.
        let fetch = &self.query.fetch;
        if matches!(fetch, Fetch::Keys(_)) || self.request.is_later_page(fetch) {
            return 0;
        }
        let estimate = self.index.estimate(&self.request);
        estimate.work.saturating_add(estimate.scan_work)
    }
}

pub(super) fn error_reply(error: &Error) -> Vec<u8> {
    let mut reply = Vec::new();
    encode::error(&mut reply, error.reply_text());
    reply
}
