//! `cargo bench -p flotilla-search`: the CPU time of one index, without a node.
//!
//! Arguments after `--` choose among `selective`, `indexing`, `groups` and `work`.
#![expect(clippy::print_stdout, reason = "the figures are the output")]

use std::hint::black_box;
use std::time::Duration;
use std::{env, fs};

use fastrand::Rng;
use flotilla_search::{Definition, Document, Documents, Index, Inputs, Request, Verb};

/// Aggregations that need no documents.
const STAGES: [&str; 10] = [
    "GROUPBY 1 @g REDUCE COUNT 0",
    "GROUPBY 1 @g REDUCE COUNT 0 REDUCE AVG 1 @n",
    "GROUPBY 1 @n REDUCE STDDEV 1 @n",
    "GROUPBY 0 REDUCE COUNT_DISTINCT 1 @n",
    "FILTER @n*2>9 SORTBY 2 @n DESC MAX 10",
    "APPLY month(@n*1000) AS x GROUPBY 1 @x",
    "APPLY timefmt(@n*1000,'%F') AS x GROUPBY 1 @x",
    "FILTER parsetime('2024-02-29T13:05:09Z','%FT%TZ')<@n",
    "FILTER format('%s:%s',@g,@n/7)=='x'",
    "APPLY split(@g,'1') AS x GROUPBY 1 @x",
];

fn main() {
    let chosen: Vec<_> = env::args().skip(1).filter(|it| it != "--bench").collect();
    let is_chosen = |name: &str| chosen.is_empty() || chosen.iter().any(|it| it == name);
    let random = || Rng::with_seed(1);
    if is_chosen("selective") {
        selective(10_000, &mut random());
        selective(1_000_000, &mut random());
    }
    if is_chosen("indexing") {
        indexing(&mut random());
    }
    if is_chosen("groups") {
        groups(50_000, &STAGES, &mut random());
    }
    // This one needs 4 GB, and so runs only by its name.
    if chosen.iter().any(|it| it == "ten-million") {
        groups(10_000_000, &STAGES[..2], &mut random());
    }
    if is_chosen("work") {
        work_of_writes(&mut random());
        work_of_searches(&mut random());
    }
}

/// Each search finds five of a random user's ten documents. Two of its clauses are unselective.
fn selective(documents: usize, random: &mut Rng) {
    let users = documents / 10;
    let mut index = index("user TAG state TAG time NUMERIC");
    for n in 0..documents {
        let user = (n % users).to_string();
        let state = ["open", "done"][n / users % 2];
        let time = n.to_string();
        let pairs = [("user", user.as_str()), ("state", state), ("time", &time)];
        let pairs = pairs.map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        index.put(format!("doc:{n}").as_bytes(), Document::Hash(&pairs));
    }
    let each = cpu_per_round(200_000, || {
        let query = format!("@state:{{open}} @time:[0 inf] @user:{{{}}}", random.usize(..users));
        search(&index, &request(&index, &query), Inputs::default());
    });
    println!("selective search among {documents}: {each:.1?}, {} MiB", index.bytes() >> 20);
}

fn indexing(random: &mut Rng) {
    let texts = texts(100_000, random);
    let mut index = index("body TEXT id TAG id AS number NUMERIC");
    let mut work = 0;
    let all = cpu_per_round(1, || {
        for (n, text) in texts.iter().enumerate() {
            let id = n.to_string().into_bytes();
            work += index.put(&id, Document::Hash(&[(b"body", text.as_bytes()), (b"id", &id)]));
        }
    });
    let counted = Duration::from_nanos(work);
    println!(
        "indexing 100,000 x 1 kB: {all:.1?}, {counted:.1?} counted, {} MiB",
        index.bytes() >> 20
    );
}

/// Compares counted work with time, for one document whose words are all new.
fn work_of_writes(random: &mut Rng) {
    let words: Vec<_> = (0..150_000).map(|_| word(random) + "s").collect();
    let text = words.join(",");
    for field in ["f TEXT", "f TAG"] {
        let mut index = index(field);
        let document = Document::Hash(&[(b"f", text.as_bytes())]);
        compare(&format!("put new words, {field}"), 1, || index.put(b"key", document));
        compare(&format!("remove them, {field}"), 1, || index.remove(b"key"));
    }
}

/// Compares counted work with time, for each kind of clause.
fn work_of_searches(random: &mut Rng) {
    let mut index = index(
        "t TEXT g TAG SORTABLE n NUMERIC p GEO v VECTOR FLAT 6 TYPE INT8 DIM 4 DISTANCE_METRIC L2",
    );
    for text in texts(30_000, random) {
        let tag = word(random);
        let number = random.u32(1000..10_000).to_string();
        let place = format!("{},{}", random.f32(), random.f32());
        let pairs = [("t", &text), ("g", &tag), ("n", &number), ("p", &place), ("v", &number)];
        let pairs = pairs.map(|(name, value)| (name.as_bytes(), value.as_bytes()));
        index.put(word(random).as_bytes(), Document::Hash(&pairs));
    }
    for arguments in [
        "a*",
        "*e*",
        "*e*;LIMIT;0;0",
        "%%%flotilla%%%",
        "a* b*;SLOP;0;LIMIT;0;0",
        "@g:{*e*}",
        "@n:[0 inf]",
        "@p:[0 0 100 km]",
        "*;SORTBY;g",
        "*;LIMIT;0;30000",
        "*=>[KNN 10 @v $v];PARAMS;2;v;5555",
    ] {
        let line = format!("i;{arguments};NOCONTENT;DIALECT;2");
        let words: Vec<_> = line.split(';').map(str::as_bytes).collect();
        let request = Request::parse(Verb::Search, index.definition(), &words).expect("valid");
        let part = || index.search(&request, &NoContent, Inputs::default());
        let work = part().expect("the search is within its limits").work;
        // Enough rounds for a clock that ticks every 10 ms.
        let rounds = 100_000_000_u64.div_ceil(work) as u32;
        compare(arguments, rounds, || part().expect("the search succeeded before").work);
    }
}

/// Compares counted work with time, for aggregations of all documents.
fn groups(documents: usize, pipelines: &[&str], random: &mut Rng) {
    let mut index = index("g TAG SORTABLE n NUMERIC");
    for key in 0..documents {
        let tag = format!("c{}", random.u8(..20));
        let number = random.u32(..100_000).to_string();
        let pairs = [(&b"g"[..], tag.as_bytes()), (b"n", number.as_bytes())];
        index.put(&key.to_be_bytes(), Document::Hash(&pairs));
    }
    println!("aggregations of {documents} documents:");
    for stages in pipelines {
        let line = format!("i * TIMEOUT 0 {stages}");
        let words: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        let mut request =
            Request::parse(Verb::Aggregate, index.definition(), &words).expect("valid");
        request.allow_work(u64::MAX);
        let rounds = 1_000_000_usize.div_ceil(documents) as u32;
        compare(stages, rounds, || {
            index.search(&request, &NoContent, Inputs::default()).expect("within the limits").work
        });
    }
}

fn compare(name: &str, rounds: u32, mut round: impl FnMut() -> u64) {
    let mut work = 0;
    let time = cpu_per_round(rounds, || work = round());
    println!("{name}: {time:.1?}, {:.2} ns a unit", time.as_nanos() as f64 / work as f64);
}

/// Texts of 1 kB that draw from 50,000 words by Zipf's law.
fn texts(count: usize, random: &mut Rng) -> Vec<String> {
    let words: Vec<_> = (0..50_000).map(|_| word(random) + " ").collect();
    let mut texts = vec![String::new(); count];
    for text in &mut texts {
        while text.len() < 1000 {
            text.push_str(&words[(words.len() as f64).powf(random.f64()) as usize - 1]);
        }
    }
    texts
}

fn word(random: &mut Rng) -> String {
    (0..random.u8(3..10)).map(|_| random.lowercase()).collect()
}

fn index(fields: &str) -> Index {
    let words: Vec<_> =
        ["SCHEMA"].into_iter().chain(fields.split(' ')).map(str::as_bytes).collect();
    Index::new(Definition::parse(&words).expect("the schema is valid"), 1)
}

fn request(index: &Index, query: &str) -> Request {
    let words = ["i", query, "NOCONTENT", "DIALECT", "2"].map(str::as_bytes);
    Request::parse(Verb::Search, index.definition(), &words).expect("the query is valid")
}

fn search(index: &Index, request: &Request, inputs: Inputs<'_>) {
    black_box(index.estimate(request));
    let part = index.search(request, &NoContent, inputs).expect("the search is within its limits");
    let mut reply = Vec::new();
    request.merge(&[&part.bytes], false, &mut reply).expect("the part is whole");
    assert!(reply.starts_with(b"*6\r\n"), "five rows");
}

struct NoContent;

impl Documents for NoContent {
    fn read(&self, _: &[u8], _: &mut dyn FnMut(Document<'_>)) {
        unreachable!("the searches return only keys");
    }
}

fn cpu_per_round(rounds: u32, mut round: impl FnMut()) -> Duration {
    let start = cpu_time();
    (0..rounds).for_each(|_| round());
    cpu_time().saturating_sub(start) / rounds
}

/// The thread's time in user and kernel mode, which Linux reports in hundredths of a second.
fn cpu_time() -> Duration {
    let stat = fs::read_to_string("/proc/thread-self/stat").expect("the system is Linux");
    let ticks = stat.split(' ').skip(13).take(2).map(|it| it.parse::<u64>().expect("a count"));
    Duration::from_millis(10 * ticks.sum::<u64>())
}
