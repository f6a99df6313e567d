//! `cargo bench -p flotilla-search --bench nearest -- [COUNT] [FILE] [TYPE:METRIC …]`: the CPU time
//! of building an index of vectors, and of finding the ten nearest on one thread.
//!
//! `FILE` has vectors of 768 little-endian floats, of which the first 20 are the queries. Without a
//! file the vectors are random. `nearest_in_faiss.py` measures the same search in faiss.
#![expect(clippy::print_stdout, reason = "the figures are the output")]

use std::fs::{self, File};
use std::hint::black_box;
use std::io::Read;
use std::path::Path;
use std::time::Duration;
use std::{env, thread};

use flotilla_search::{Definition, Distances, Document, Documents, Index, Inputs, Request, Verb};
use half::f16;

const DIMENSIONS: usize = 768;
const QUERIES: usize = 20;
/// The vectors that are made at a time, outside the measured time.
const BATCH: usize = 1000;

fn main() {
    let arguments: Vec<_> = env::args().skip(1).collect();
    let count = arguments.iter().find_map(|it| it.parse().ok()).unwrap_or(100_000);
    let file = arguments.iter().map(Path::new).find(|it| it.is_file());
    let mut spaces: Vec<_> = arguments.iter().filter_map(|it| it.split_once(':')).collect();
    if spaces.is_empty() {
        spaces = vec![("FLOAT32", "L2"), ("FLOAT32", "COSINE"), ("FLOAT16", "COSINE")];
    }
    for (element, metric) in spaces {
        let mut source = Source {
            file: file.map(|path| File::open(path).expect("the file is readable")),
            random: fastrand::Rng::with_seed(1),
            is_half: element == "FLOAT16",
        };
        let queries = source.vectors(QUERIES);
        let schema = format!(
            "SCHEMA v VECTOR FLAT 6 TYPE {element} DIM {DIMENSIONS} DISTANCE_METRIC {metric}"
        );
        let (index, build) = build(&schema, count, &mut source);
        let (whole, inside) = search(&index, &queries);
        println!(
            "{count} x {DIMENSIONS} {element} {metric}: a search {whole:.1?}, {inside:.2?} of it \
             in the shard; the build {build:.1?}, {} bytes a vector",
            index.bytes() / count
        );
    }
}

/// The vectors of a file, or else uniformly random ones.
struct Source {
    file: Option<File>,
    random: fastrand::Rng,
    is_half: bool,
}

impl Source {
    fn vectors(&mut self, count: usize) -> Vec<Vec<u8>> {
        (0..count).map(|_| self.vector()).collect()
    }

    fn vector(&mut self) -> Vec<u8> {
        let mut floats = [[0; 4]; DIMENSIONS];
        match &mut self.file {
            Some(file) => file.read_exact(floats.as_flattened_mut()).expect("enough vectors"),
            None => floats.fill_with(|| self.random.f32().to_le_bytes()),
        }
        if self.is_half {
            let halves = floats.map(|it| f16::from_f32(f32::from_le_bytes(it)).to_le_bytes());
            return halves.as_flattened().to_vec();
        }
        floats.as_flattened().to_vec()
    }
}

fn build(schema: &str, count: usize, source: &mut Source) -> (Index, Duration) {
    let words: Vec<_> = schema.split(' ').map(str::as_bytes).collect();
    let mut index = Index::new(Definition::parse(&words).expect("the schema is valid"), 1);
    let mut time = Duration::ZERO;
    while index.len() < count {
        let vectors = source.vectors(BATCH.min(count - index.len()));
        timed(&mut time, || {
            for vector in &vectors {
                let key = format!("doc:{}", index.len());
                index.put(key.as_bytes(), Document::Hash(&[(b"v", vector)]));
            }
        });
    }
    (index, time)
}

/// Returns the mean time of a search, and of its steps that need the shard.
fn search(index: &Index, queries: &[Vec<u8>]) -> (Duration, Duration) {
    let mut outside = Duration::ZERO;
    let mut inside = Duration::ZERO;
    for query in queries {
        let words = ["i", "*=>[KNN 10 @v $v]", "NOCONTENT", "DIALECT", "2", "PARAMS", "2", "v"];
        let words = [&words.map(str::as_bytes)[..], &[query]].concat();
        let request = Request::parse(Verb::Search, index.definition(), &words).expect("valid");
        let scan = timed(&mut inside, || {
            black_box(index.estimate(&request));
            index.scan(&request).expect("the scan is within the limit on work")
        });
        let distances = timed(&mut outside, || scan.run());
        timed(&mut inside, || finish(index, &request, &distances));
    }
    let count = queries.len() as u32;
    ((outside + inside) / count, inside / count)
}

fn finish(index: &Index, request: &Request, distances: &Distances) {
    let inputs = Inputs { distances: Some(distances), ..Inputs::default() };
    let part = index.search(request, &NoContent, inputs).expect("the search is within its limits");
    black_box(part);
}

struct NoContent;

impl Documents for NoContent {
    fn read(&self, _: &[u8], _: &mut dyn FnMut(Document<'_>)) {
        unreachable!("the searches return only keys");
    }
}

/// Adds the CPU time of `step` to `sum`.
fn timed<T>(sum: &mut Duration, step: impl FnOnce() -> T) -> T {
    let start = cpu_time();
    let result = step();
    *sum += cpu_time().saturating_sub(start);
    result
}

/// The thread's time in user and kernel mode. Linux updates that figure when the thread yields.
fn cpu_time() -> Duration {
    thread::yield_now();
    let stat = fs::read_to_string("/proc/thread-self/schedstat").expect("the system is Linux");
    let nanoseconds = stat.split(' ').next().and_then(|it| it.parse().ok());
    Duration::from_nanos(nanoseconds.expect("the first figure is the time"))
}
