//! The plan of a search: its estimated cost, and the vector scan that can run outside the shard.
//!
//! The caller (`kv/indexes/searching.rs`) uses an [`Estimate`] to keep heavy searches off the event
//! loop. A long comparison of vectors then takes three steps, so that writes can go on:
//!
//! 1. [`Index::scan`] evaluates the search's filter without computing distances, and takes a
//!    copy-on-write snapshot of the candidates' vectors.
//! 2. Other threads [run](Scan::run) the scan, which gives [`Distances`].
//! 3. [`Index::search`] evaluates the filter again, and computes only the distances that the scan
//!    has not seen (`vectors/mod.rs`).
//!
//! So a scan only fills a cache, and the search reads one state of the shard, whatever was written
//! meanwhile. No estimate and no scan changes a result.

use roaring::RoaringBitmap;

use super::Index;
use super::aggregate::aggregation_work;
use super::column::Column;
use super::rank::HIT_WORK;
use super::scoring::SCORED_WORK;
use super::select::{CELL_WORK, QueryEvaluation};
use super::vectors::{Goal, Measured, Snapshot};
use crate::error::Result;
use crate::query::QueryVector;
use crate::request::{Action, Order, Request, Search};
use crate::work::{BYTE, LOOKUP, Work};

/// An estimate gives up after this much work, and assumes that every document matches.
const ESTIMATE_WORK_MAX: u64 = 300_000;
/// The number of matches from which an estimate takes the size of documents.
const SAMPLES: usize = 16;

/// A guess of the work of a search.
#[derive(Clone, Copy, Debug, Default)]
pub struct Estimate {
    /// The work that needs the index.
    pub work: u64,
    /// The further work that a [`Scan`] can do on another thread.
    pub scan_work: u64,
}

/// The vectors that searches will compare. A scan does not borrow its indexes, so it can run on
/// another thread while those change.
#[derive(Debug)]
pub struct Scan(Vec<Snapshot>);

/// The result of a [`Scan`], for [`super::Inputs::distances`]. The default knows no distances.
#[derive(Debug, Default)]
pub struct Distances(pub(super) Vec<Measured>);

impl Scan {
    /// Adds the scan of another search, which may be of another index. Each search finds its own
    /// share in the joint result.
    pub fn append(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Cuts the scan into `count` parts of equal size, for as many threads.
    /// [`Distances::merge`] joins their results.
    pub fn split(mut self, count: usize) -> Vec<Self> {
        let mut parts = Vec::new();
        // Each part takes an equal share of the rest: first 1/count, and at last a half.
        for shares in (2..=count as u64).rev() {
            parts.push(Self(self.0.iter_mut().map(|it| it.split_off(shares)).collect()));
        }
        parts.push(self);
        parts
    }

    /// Measures the distances.
    pub fn run(self) -> Distances {
        self.run_while(&|| true).expect("nothing stops the scan")
    }

    /// Measures the distances, or returns `None` as soon as `is_wanted` gives false.
    pub fn run_while(self, is_wanted: &dyn Fn() -> bool) -> Option<Distances> {
        let measured = self.0.into_iter().map(|snapshot| snapshot.measure(is_wanted));
        Some(Distances(measured.collect::<Option<_>>()?))
    }

    /// The work of [`Self::run`].
    pub fn work(&self) -> u64 {
        self.0.iter().map(Snapshot::work).sum()
    }
}

impl Distances {
    /// Joins the results of some parts of one [split](Scan::split) scan, in any order. A search
    /// measures the vectors of a missing part itself.
    pub fn merge(parts: Vec<Self>) -> Self {
        let mut parts = parts.into_iter();
        let mut whole = parts.next().unwrap_or_default();
        for part in parts {
            for (measured, other) in whole.0.iter_mut().zip(part.0) {
                measured.merge(other);
            }
        }
        whole
    }
}

/// The outcome of a filter whose vector clauses exclude nothing.
struct Plan {
    /// A superset of the search's matches.
    matches: RoaringBitmap,
    /// The position of each probe in the query, with the documents whose vectors it must compare.
    scans: Vec<(usize, RoaringBitmap)>,
}

impl Index {
    /// Lets a few short vectors take all the paths of a million: blocks of four, codes at any
    /// dimension, and an assertion for each bound. For tests of an index that is still empty.
    pub fn use_tiny_vector_blocks(&mut self) {
        for column in &mut self.columns {
            if let Column::Vectors(vectors) = column {
                vectors.use_tiny_layout();
            }
        }
    }

    /// Guesses the work of [`Self::search`], within about 0.3 ms.
    pub fn estimate(&self, request: &Request) -> Estimate {
        match &request.action {
            // The search will fail at once.
            _ if self.check_definition(request).is_err() => Estimate::default(),
            Action::Search(search) => self.estimate_search(search),
            Action::Hybrid(hybrid) => {
                let [text, vectors] = hybrid.lists.each_ref().map(|it| self.estimate_search(it));
                // Only the second list compares vectors.
                Estimate { work: text.work.saturating_add(vectors.work), ..vectors }
            }
            Action::TagValues { field } => {
                Estimate { work: self.columns[*field].bytes() as u64, scan_work: 0 }
            }
            Action::Info { .. } => Estimate { work: LOOKUP, scan_work: 0 },
        }
    }

    /// Evaluates the filter, and returns a scan of the vectors of its candidates.
    ///
    /// Returns `None` if the request compares no vectors. Also returns `None` if the request is for
    /// another definition or needs too much work: [`Self::search`] then gives the error.
    pub fn scan(&self, request: &Request) -> Option<Scan> {
        self.check_definition(request).ok()?;
        // Only the last search of a request can compare vectors: `FT.HYBRID` has its text's list
        // first.
        let search = request.searches().last().filter(|search| !search.query.probes.is_empty())?;
        let mut work = Work::up_to(request.work_max());
        let plan = QueryEvaluation::new(self, &search.query, &mut work).ok()?.plan().ok()?;
        // A scan may keep only the nearest if `KNN` is the only vector clause. After a
        // `VECTOR_RANGE`, any planned candidate may turn out to be the nearest match.
        let count = match search.query.nearest {
            Some(nearest) if plan.scans.len() == 1 => nearest.count,
            _ => usize::MAX,
        };
        let mut snapshots = Vec::new();
        for (position, candidates) in plan.scans {
            let probe = &search.query.probes[position];
            let scan_work = self.scan_work(probe, &candidates);
            work.spend(1, scan_work).ok()?;
            let goal = Goal { count, radius: probe.radius };
            let vectors = self.columns[probe.field].vectors();
            snapshots.push(vectors.snapshot(candidates, &probe.vector, goal, scan_work));
        }
        Some(Scan(snapshots))
    }

    /// Plans the search, and takes the work of that plan as the work of the filter. Adds guesses
    /// for the scans and the rows.
    fn estimate_search(&self, search: &Search) -> Estimate {
        let probes = &search.query.probes;
        let mut work = Work::up_to(ESTIMATE_WORK_MAX);
        let plan = self.plan_with_ranking(search, &mut work);
        let mut estimate = Estimate { work: work.done(), scan_work: 0 };
        let plan = plan.unwrap_or_else(|_| {
            // At worst, each clause reads all that the index holds beside its vectors.
            let bytes = self.bytes as u64 - self.summary().vector_bytes;
            let clauses = search.query.filter.leaves().max(search.query.terms.len());
            estimate.work += bytes * clauses as u64;
            let scans = (0..probes.len()).map(|probe| (probe, self.live.clone())).collect();
            Plan { matches: self.live.clone(), scans }
        });
        for (probe, candidates) in &plan.scans {
            estimate.scan_work += self.scan_work(&probes[*probe], candidates);
        }
        estimate.work = estimate.work.saturating_add(self.rows_work(search, &plan.matches));
        estimate
    }

    /// Plans the search, and also takes the steps between filtering and ranking, to count their
    /// work.
    fn plan_with_ranking(&self, search: &Search, work: &mut Work) -> Result<Plan> {
        let mut evaluation = QueryEvaluation::new(self, &search.query, work)?;
        let mut plan = evaluation.plan()?;
        if search.is_scored() {
            evaluation.statistics()?;
        }
        plan.matches = evaluation.contenders(search, plan.matches)?;
        Ok(plan)
    }

    /// Guesses the work of ranking `matches`, and of loading the best.
    fn rows_work(&self, search: &Search, matches: &RoaringBitmap) -> u64 {
        let samples = || matches.iter().take(SAMPLES).map(|id| &self.entries[id]);
        let bytes = samples().map(|entry| entry.document_bytes).max().unwrap_or(0);
        let read_work = CELL_WORK + u64::from(bytes) * BYTE;
        let hits = matches.len().min(search.query.nearest.map_or(u64::MAX, |it| it.count as u64));
        if let Some(pipeline) = &search.pipeline {
            return aggregation_work(&self.definition.schema, pipeline, hits, read_work);
        }
        let mut hit_work = HIT_WORK;
        if search.is_scored() {
            hit_work += search.query.terms.len() as u64 * SCORED_WORK;
        }
        if let Order::Field(field) = search.order
            && !self.definition.schema.fields[field].keeps_sort_values()
        {
            hit_work += read_work;
        }
        let load_work = if search.loads.reads_documents() { read_work } else { LOOKUP };
        let row_work = load_work * (1 + search.loads.named.len() as u64);
        let rows = hits.min(search.rows_per_shard() as u64);
        hits.saturating_mul(hit_work).saturating_add(rows.saturating_mul(row_work))
    }

    /// The work of scanning `candidates` that have the average number of vectors.
    pub(super) fn scan_work(&self, probe: &QueryVector, candidates: &RoaringBitmap) -> u64 {
        let all = self.columns[probe.field].vectors().count() as u64;
        let vectors = (all * candidates.len()).div_ceil(self.live.len().max(1));
        probe.vector.space.scan_work(vectors)
    }
}

impl QueryEvaluation<'_> {
    /// Evaluates the filter, and notes the candidates of each vector clause.
    fn plan(&mut self) -> Result<Plan> {
        self.planned = Some(Vec::new());
        let matches = self.filtered()?;
        let mut scans = self.planned.take().unwrap_or_default();
        scans.extend(self.query.nearest.map(|nearest| (nearest.probe, matches.clone())));
        Ok(Plan { matches, scans })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Definition, Document, Verb};

    const MATCHES: u64 = 20;
    /// The work of reading one of the documents, which have 100 bytes.
    const READ_WORK: u64 = CELL_WORK + 100 * BYTE;

    fn words(text: &str) -> Vec<&[u8]> {
        text.split(' ').map(str::as_bytes).collect()
    }

    /// The estimate for the rows of a request, if all documents match.
    fn rows_work(verb: Verb, arguments: &str) -> u64 {
        let definition = Definition::parse(&words("SCHEMA t TEXT g TAG n NUMERIC")).expect("valid");
        let text = format!("i {arguments}");
        let request = Request::parse(verb, &definition, &words(&text)).expect("valid");
        let mut index = Index::new(definition, 0);
        for key in 0..MATCHES {
            index.put(&key.to_be_bytes(), Document::Hash(&[(b"a", &[b'1'; 99])]));
        }
        let Action::Search(search) = &request.action else { panic!("{arguments} is no search") };
        index.rows_work(search, &index.live)
    }

    #[test]
    fn estimate_of_a_search_ranks_all_matches_and_loads_only_the_page() {
        for (arguments, further_work) in [
            ("* NOCONTENT LIMIT 0 5", 5 * LOOKUP),
            ("* LIMIT 0 5", 5 * READ_WORK),
            ("* LIMIT 0 50", MATCHES * READ_WORK),
            ("* RETURN 2 a b LIMIT 0 5", 5 * 3 * READ_WORK),
            // Only the numeric field has sort values.
            ("* NOCONTENT SORTBY n LIMIT 0 5", 5 * LOOKUP),
            ("* NOCONTENT SORTBY g LIMIT 0 5", 5 * LOOKUP + MATCHES * READ_WORK),
            ("cat|dog VERBATIM NOCONTENT LIMIT 0 5", 5 * LOOKUP + MATCHES * 2 * SCORED_WORK),
        ] {
            let expected = MATCHES * HIT_WORK + further_work;
            assert_eq!(rows_work(Verb::Search, arguments), expected, "{arguments}");
        }
    }

    #[test]
    fn estimate_of_an_aggregation_reads_all_matches_only_for_a_step_before_the_limit() {
        let work = |arguments| rows_work(Verb::Aggregate, arguments);
        let bare = work("* LIMIT 0 5");
        assert_eq!(bare, MATCHES * LOOKUP);
        assert_eq!(work("* LOAD 1 @a LIMIT 0 5"), bare + 5 * READ_WORK);
        assert_eq!(work("* LOAD 1 @a FILTER @a>0 LIMIT 0 5"), bare + MATCHES * READ_WORK);
    }
}
