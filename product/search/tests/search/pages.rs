//! Rounds: late pages, writes between two rounds, cursors, and the lists of `FT.HYBRID`.

use std::cell::Cell;

use flotilla_resp::{Value, parse_value};
use flotilla_search::{
    CursorUpdate, Document, Documents, Format, Gathered, Gatherer, Inputs, Reply, Request, Verb,
};

use crate::generate::Generator;
use crate::laws::{Cluster, HASHES, Stored, definition, slices, words};
use crate::properties::seeds;
use crate::scripts::shown;

const LATE_PAGES: [(Verb, &str); 3] = [
    (Verb::Search, "i * SORTBY n DESC LIMIT 150 5"),
    (Verb::Search, "i cat LIMIT 150 5"),
    (Verb::Aggregate, "i * LOAD * SORTBY 2 @n DESC LIMIT 150 5"),
];

#[test]
fn late_page_reads_only_its_own_documents() {
    for shards in [1, 4] {
        let cluster = numbered(200, shards);
        for (verb, text) in LATE_PAGES {
            let request = cluster.request(verb, &words(text)).expect(text);
            let documents = Counting { cluster: &cluster, reads: Cell::new(0) };
            let mut gatherer = cluster.gatherer(&request);
            let reply = loop {
                match round(&gatherer, &documents.parts(&gatherer)) {
                    Gathered::Reply(reply) => break reply.bytes,
                    Gathered::Again(next) => gatherer = *next,
                }
            };
            assert_eq!(shown(&reply), shown(&cluster.expected(&request, false).expect(text)));
            assert_eq!(documents.reads.get(), 5, "{text}");
        }
    }
}

#[test]
fn page_shows_the_state_of_its_last_round() {
    for (verb, text) in LATE_PAGES {
        let mut cluster = numbered(200, 3);
        let request = cluster.request(verb, &words(text)).expect(text);
        let mut gatherer = cluster.gatherer(&request);
        let mut rounds = 0;
        let reply = loop {
            // The new documents come first in each order, and so push the page back.
            for number in 1000 + 20 * rounds..1020 + 20 * rounds {
                let document = Stored::Hash(words(&format!("t cat n {number}")));
                cluster.put(format!("a:!{number}").as_bytes(), document);
            }
            rounds += 1;
            assert!(rounds <= 5, "writers starve {text}");
            match round(&gatherer, &cluster.parts(&gatherer).expect(text)) {
                Gathered::Reply(reply) => break reply.bytes,
                Gathered::Again(next) => gatherer = *next,
            }
        };
        assert!(rounds >= 3, "the writes have not moved the page of {text}");
        assert_eq!(shown(&reply), shown(&cluster.expected(&request, false).expect(text)));
    }
}

#[test]
fn all_pages_of_a_cursor_equal_one_reply() {
    const AGGREGATIONS: [&str; 7] = [
        "* LOAD 1 @__key",
        "cat|run ADDSCORES LOAD *",
        "* LOAD 2 @t @n FILTER exists(@g)",
        "* LOAD 1 @t SORTBY 2 @n DESC MAX 99",
        "cat|run ADDSCORES LOAD 1 @t SORTBY 2 @__score DESC LIMIT 2 9",
        "* GROUPBY 2 @g @n REDUCE TOLIST 1 @t",
        "*=>[KNN$k@v$v] LOAD * SORTBY 1 @n PARAMS 4 k 9 v V:1,1 DIALECT 2",
    ];
    for seed in seeds(8) {
        let cluster = Generator::new(seed).cluster(1 + seed / 2 % 4);
        for text in AGGREGATIONS {
            let whole = cluster.request(Verb::Aggregate, &words(&format!("i {text}"))).expect(text);
            let expected = rows_of(&cluster.expected(&whole, false).expect(text));
            let count = 1 + seed as usize % 3;
            let paged = words(&format!("i {text} WITHCURSOR COUNT {count}"));
            let pages = pages(&cluster, &cluster.request(Verb::Aggregate, &paged).expect(text));
            let (last, earlier) = pages.split_last().expect("a cursor has a page");
            assert!(last.len() <= count && earlier.iter().all(|page| page.len() == count));
            assert_eq!(pages.concat(), expected, "seed {seed}: {text}");
        }
    }
}

#[test]
fn later_page_of_a_cursor_costs_the_same_in_a_larger_index() {
    for query in ["@n:[0,+inf]", "\"cat,cat\"|cat", "cat ADDSCORES"] {
        let [small, large] = [2_000, 20_000].map(|documents| {
            let cluster = numbered(documents, 1);
            let request = loading(&cluster, query, "WITHCURSOR COUNT 5");
            let first = cluster.rounds(cluster.gatherer(&request), false).expect("a page");
            let Some(CursorUpdate::Opens(cursor)) = first.sequel else { panic!("no cursor") };
            let mut gatherer = cluster.gatherer(&request);
            gatherer.resume(&cursor.portion(5)).expect("the portion is whole");
            let inputs = Inputs { fetch: Some(&gatherer.fetch(0)), ..Inputs::default() };
            cluster.shards[0].search(&request, &cluster, inputs).expect("a part").work
        });
        assert!(large < 2 * small, "{query}: {small} and {large}");
    }
}

#[test]
fn pages_of_a_cursor_over_many_matches_have_the_rows_of_one_reply() {
    let cluster = numbered(600, 2);
    for query in ["@n:[100,500]", "cat ADDSCORES", "-@n:[3,590]"] {
        let request = |options| loading(&cluster, query, options);
        let whole = cluster.expected(&request("TIMEOUT 0"), false).expect("a reply");
        assert_eq!(pages(&cluster, &request("WITHCURSOR COUNT 2")).concat(), rows_of(&whole));
    }
}

#[test]
fn cursor_holds_no_value_that_only_the_reply_shows() {
    let mut cluster = numbered(0, 2);
    for number in 0..50 {
        let document = format!("n {number} padding {}", "x".repeat(10_000));
        cluster.put(format!("a:{number}").as_bytes(), Stored::Hash(words(&document)));
    }
    for (stages, bytes_max) in [("", 10), ("SORTBY 1 @n MAX 50", 50 * 100)] {
        let arguments = words(&format!("i * LOAD * {stages} WITHCURSOR COUNT 2"));
        let request = cluster.request(Verb::Aggregate, &arguments).expect("valid");
        let reply = cluster.rounds(cluster.gatherer(&request), false).expect("a page");
        let Some(CursorUpdate::Opens(cursor)) = reply.sequel else { panic!("more pages follow") };
        assert!(cursor.bytes() < bytes_max, "{stages}: {}", cursor.bytes());
    }
}

#[test]
fn hybrid_search_replies_as_the_matcher_does_on_any_number_of_shards() {
    for seed in seeds(8) {
        let mut generator = Generator::new(seed);
        let cluster = generator.cluster(1 + seed / 2 % 4);
        let mut fused = 0;
        for _ in 0..40 {
            let arguments = generator.hybrid();
            let text = arguments.join(&b' ').escape_ascii().to_string();
            let request = cluster.request(Verb::Hybrid, &arguments).expect(&text);
            let reply = shown(&cluster.reply(&request, true).expect(&text));
            assert_eq!(reply, shown(&cluster.expected(&request, true).expect(&text)), "{text}");
            fused += usize::from(reply.contains("{x ") && reply.contains(" y "));
        }
        assert!(fused >= 3, "too few replies have rows of both lists");
    }
}

#[test]
fn damaged_parts_of_any_round_never_panic() {
    for seed in seeds(8) {
        let mut generator = Generator::new(seed);
        let cluster = generator.cluster(2);
        for _ in 0..50 {
            let (verb, arguments) = generator.request();
            let mut gatherer = cluster.gatherer(&cluster.request(verb, &arguments).expect("valid"));
            loop {
                let parts = cluster.parts(&gatherer).expect("parts");
                let mut damaged = parts[0].clone();
                if let Some(position) = generator.random.choice(0..damaged.len()) {
                    damaged[position] = generator.random.u8(..);
                    for part in [&damaged[..], &damaged[..position]] {
                        _ = gatherer.gather(&[part, &parts[1]], Format::default(), u64::MAX);
                    }
                }
                let Gathered::Again(next) = round(&gatherer, &parts) else { break };
                gatherer = *next;
            }
        }
    }
}

/// The documents of a cluster, with the number of their reads.
struct Counting<'a> {
    cluster: &'a Cluster,
    reads: Cell<usize>,
}

impl Counting<'_> {
    fn parts(&self, gatherer: &Gatherer) -> Vec<Vec<u8>> {
        let mut parts = Vec::new();
        for (position, shard) in self.cluster.shards.iter().enumerate() {
            let fetch = Some(&gatherer.fetch(position));
            let inputs = Inputs { fetch, statistics: gatherer.statistics(), ..Inputs::default() };
            parts.push(shard.search(gatherer.request(), self, inputs).expect("a part").bytes);
        }
        parts
    }
}

impl Documents for Counting<'_> {
    fn read(&self, key: &[u8], visit: &mut dyn FnMut(Document<'_>)) {
        self.reads.update(|reads| reads + 1);
        self.cluster.read(key, visit);
    }
}

fn round(gatherer: &Gatherer, parts: &[Vec<u8>]) -> Gathered {
    gatherer.gather(&slices(parts), Format::default(), u64::MAX).expect("the parts are whole")
}

/// The rows of each page of a cursor.
fn pages(cluster: &Cluster, request: &Request) -> Vec<Vec<Value>> {
    let mut gatherer = cluster.gatherer(request);
    let count = gatherer.cursor_options().expect("the request has a cursor").count;
    let mut cursor = None;
    let mut pages = Vec::new();
    loop {
        let Reply { bytes, sequel } = cluster.rounds(gatherer, false).expect("a page");
        pages.push(rows_of(bytes.strip_prefix(b"*2\r\n").expect("a page comes with an id")));
        let rest = match sequel.expect("a page has a sequel") {
            CursorUpdate::Ends => return pages,
            CursorUpdate::Opens(opened) => cursor.insert(opened),
            CursorUpdate::Advances(progress) => {
                let rest = cursor.as_mut().expect("the first page has opened the cursor");
                rest.advance(&progress).expect("the progress fits");
                rest
            }
        };
        gatherer = cluster.gatherer(request);
        gatherer.resume(&rest.portion(count)).expect("the portion is whole");
    }
}

/// The rows after the total of an aggregation.
fn rows_of(reply: &[u8]) -> Vec<Value> {
    let Ok(Some((Value::Array(mut elements), _))) = parse_value(reply) else { panic!("no array") };
    elements.split_off(1)
}

/// An aggregation that loads `n`. A comma in the query stands for a space.
fn loading(cluster: &Cluster, query: &str, options: &str) -> Request {
    let mut words = words(&format!("i {query} LOAD 1 n {options}"));
    words[1] = words[1].iter().map(|it| if *it == b',' { b' ' } else { *it }).collect();
    cluster.request(Verb::Aggregate, &words).expect("the query is valid")
}

fn numbered(documents: usize, shards: u64) -> Cluster {
    let mut cluster = Cluster::new(&definition(HASHES), shards);
    for number in 0..documents {
        let document = Stored::Hash(words(&format!("t cat n {number}")));
        cluster.put(format!("a:{number}").as_bytes(), document);
    }
    cluster
}
