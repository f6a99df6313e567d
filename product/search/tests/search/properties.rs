//! Seeded properties. `SEARCH_SEEDS=1000` tries more seeds.

use std::ops::Range;

use flotilla_search::{Distances, Index, Inputs, Request, Scan, Verb};

use crate::generate::Generator;
use crate::laws::{self, Cluster, HASHES, Stored, definition, words};
use crate::scripts::shown;

#[test]
fn index_replies_as_the_matcher_does() {
    for seed in seeds(4) {
        let mut generator = Generator::new(seed);
        let cluster = generator.cluster(1);
        compare(&mut generator, &cluster, &|request| {
            cluster.expected(request, true).expect("a reply")
        });
    }
}

#[test]
fn five_shards_reply_as_one_does() {
    for seed in seeds(8) {
        let mut generator = Generator::new(seed);
        let five = generator.cluster(5);
        let one = five.rebuilt(five.shards[0].definition(), 1);
        compare(&mut generator, &five, &|request| one.reply(request, true).expect("a reply"));
    }
}

#[test]
fn history_changes_no_reply() {
    for seed in seeds(8) {
        let mut generator = Generator::new(seed);
        let old = generator.cluster(1);
        let new = old.rebuilt(old.shards[0].definition(), 1);
        compare(&mut generator, &old, &|request| new.reply(request, true).expect("a reply"));
    }
}

/// Long postings are bitmaps, and ids span pages. Small shards have neither.
#[test]
fn large_index_replies_as_small_shards_do() {
    let mut large = Cluster::new(&definition(HASHES), 1);
    for round in [0..2100, 1900..2000] {
        for n in round {
            let text = ["cat,run", "cats", "run,cut"][n % 3];
            let hash = format!("t {text} g all,{} n {}", ["x", "xy"][n % 2], n % 400);
            large.put(format!("a:{n}").as_bytes(), Stored::Hash(words(&hash)));
        }
        (2000..2100).chain(0..20).for_each(|n| large.remove(format!("a:{n}").as_bytes()));
    }
    let small = large.rebuilt(large.shards[0].definition(), 5);
    for query in [
        "cat",
        "@n:[30]@g:{x}@g:{all}",
        "@g:{all|x}",
        "@n:[30]@n:[0,99]",
        "-run@g:{x*}",
        "'run,cut'@n>9",
    ] {
        let request = large.request(Verb::Search, &words(&format!("i {query} DIALECT 2")));
        let request = request.expect("valid");
        let reply = shown(&large.reply(&request, false).expect("a reply"));
        assert!(reply.contains("a:"), "{query}");
        assert_eq!(reply, shown(&small.reply(&request, false).expect("a reply")));
    }
}

/// Some keys share more than their heads, numbers tie or are missing, and some documents pass the
/// range only by a later number. The tag is too rare for a walk through the keys.
#[test]
fn shortlist_changes_no_page() {
    let schema = "ON JSON PREFIX 2 key:a key:b SCHEMA $.g AS g TAG $.n AS n NUMERIC";
    for seed in seeds(3) {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut cluster = Cluster::new(&definition(schema), 1);
        for _ in 0..800 {
            let start = random.choice(["a", "a0123456789abcdef", "b", "b\0"]).expect("a choice");
            let key = format!("key:{start}{}", random.u16(..500));
            let tag = if random.u8(..25) == 0 { "rare" } else { "common" };
            let numbers: Vec<_> = (0..random.u8(..3)).map(|_| random.i8(-9..9)).collect();
            let text = format!(r#"{{"g":"{tag}","n":{numbers:?}}}"#).replace(' ', "");
            cluster.put(key.as_bytes(), Stored::Json(text.into()));
        }
        for query in ["@g:{rare}", "@g:{rare}@n:[-3,9]", "*"] {
            for order in ["", "SORTBY n", "SORTBY n DESC"] {
                let page = format!("LIMIT {} {}", random.u8(..4), random.u8(1..9));
                let line = format!("i {query} NOCONTENT {order} {page} DIALECT 2");
                let request = cluster.request(Verb::Search, &words(&line)).expect("valid");
                let reply = shown(&cluster.reply(&request, false).expect("a reply"));
                let expected = shown(&cluster.expected(&request, false).expect("a reply"));
                assert_eq!(reply, expected, "seed {seed}: {line}");
            }
        }
    }
}

/// Frequencies and lengths vary, and the matches are many times the page, so tiers are skipped.
#[test]
fn skipping_low_scores_changes_no_page() {
    let schema = "SCORE_FIELD m SCHEMA t TEXT NOSTEM u TEXT NOSTEM WEIGHT 0.3";
    for seed in seeds(3) {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut cluster = Cluster::new(&definition(schema), 1);
        for _ in 0..150 {
            let [t, u] = [12, 3].map(|length| {
                let length = if seed % 3 == 0 { length } else { random.usize(1..=length) };
                let word = |_| format!("w{}", random.u32(1..).trailing_zeros());
                (0..length).map(word).collect::<Vec<_>>().join(",")
            });
            let factor = if seed % 3 == 2 { random.u8(1..4) } else { 1 };
            let key = format!("k{}", random.u8(..120));
            cluster.put(key.as_bytes(), Stored::Hash(words(&format!("t {t} u {u} m {factor}"))));
        }
        for query in ["@t:w0", "w2", "w0,w1", "w0|w3|w6", "w*", "~w7", "w1|w0=>{$weight:40}"] {
            let scorer = random.choice(["BM25STD", "TFIDF"]).expect("a choice");
            let count = random.u8(1..4);
            let line = format!("i {query} SCORER {scorer} WITHSCORES NOCONTENT LIMIT 0 {count}");
            let request = cluster.request(Verb::Search, &words(&line)).expect("valid");
            let reply = shown(&cluster.reply(&request, false).expect("a reply"));
            let expected = shown(&cluster.expected(&request, false).expect("a reply"));
            assert_eq!(reply, expected, "seed {seed}: {line}");
        }
    }
}

/// The short documents fill the page first, and share their tier with the best one.
#[test]
fn longer_document_with_a_higher_frequency_is_not_skipped() {
    let mut cluster = Cluster::new(&definition("SCHEMA t TEXT"), 1);
    for n in 0..10 {
        cluster.put(format!("k{n}").as_bytes(), Stored::Hash(words("t go,go,go,w,x,y,z")));
    }
    cluster.put(b"longer", Stored::Hash(words("t go,go,go,go,w,x,y,z")));
    let request = cluster.request(Verb::Search, &words("i go NOCONTENT LIMIT 0 1")).expect("valid");
    assert_eq!(shown(&cluster.reply(&request, false).expect("a reply")), "[:11 longer]");
}

#[test]
fn writes_during_a_scan_are_seen() {
    for seed in seeds(4) {
        let mut generator = Generator::new(seed);
        let mut cluster = generator.cluster(1);
        let mut foreign = Vec::new();
        for _ in 0..40 {
            let (request, text) = request(&mut generator, &cluster);
            let Some(scan) = cluster.shards[0].scan(&request) else { continue };
            let mut twin = cluster.clone();
            generator.write(&mut twin, 4);
            generator.write(&mut cluster, 4);
            // The distances of a clone, and those of the request before.
            foreign.push(twin.shards[0].scan(&request).expect("a vector clause").run());
            let own = Distances::merge(scan.split(3).into_iter().map(Scan::run).collect());
            let part = |distances| {
                let inputs = Inputs { distances, ..Inputs::default() };
                cluster.shards[0].search(&request, &cluster, inputs).expect("a part").bytes
            };
            for distances in foreign.iter().chain([&own]) {
                assert!(part(Some(distances)) == part(None), "seed {seed}: {text}");
            }
            foreign = vec![own];
        }
    }
}

#[test]
fn removing_all_keys_in_steps_frees_all_bytes() {
    for seed in seeds(8) {
        let mut index = Generator::new(seed).cluster(1).shards.remove(0);
        let empty = Index::new(index.definition().clone(), 0).bytes();
        assert!(index.bytes() > empty + 100 * index.len());
        let mut cursor = Some(0);
        while let Some(from) = cursor {
            cursor = index.free(from, 0);
        }
        assert_eq!((index.len(), index.bytes()), (0, empty));
    }
}

#[test]
fn damaged_arguments_never_panic() {
    const SYNTAX: &[u8] = b"\n\n ()[]{}|-~@$%*\\\"':;=>,.!^09w\xff";
    for seed in seeds(10) {
        let mut generator = Generator::new(seed);
        for round in 0..50 {
            let valid = if round < 8 { words(generator.schema()) } else { generator.request().1 };
            let dialect = words(if round % 4 == 3 { "DIALECT 1" } else { "" });
            let mut bytes = [valid, dialect].concat().join(&b'\n');
            let random = &mut generator.random;
            let reach = random.usize(1..=bytes.len());
            let start = random.usize(..reach);
            let end = bytes.len().min(start + random.usize(..3));
            bytes.splice(
                start..end,
                (0..random.u8(..3)).map(|_| SYNTAX[random.usize(..SYNTAX.len())]),
            );
            laws::arguments(&bytes);
        }
    }
}

#[test]
fn damaged_parts_never_panic() {
    for seed in seeds(4) {
        let mut generator = Generator::new(seed);
        let cluster = generator.cluster(1);
        for _ in 0..50 {
            let (request, _) = request(&mut generator, &cluster);
            let search = |inputs: Inputs<'_>| cluster.shards[0].search(&request, &cluster, inputs);
            let mut part = search(Inputs::default()).expect("a part").bytes;
            let position = generator.random.usize(..part.len());
            part[position] = generator.random.u8(..);
            for damaged in [&part[..], &part[..position]] {
                let mut out = Vec::new();
                assert_eq!(request.merge(&[damaged; 2], false, &mut out).is_err(), out.is_empty());
                _ = search(Inputs { statistics: Some(damaged), ..Inputs::default() });
            }
        }
    }
}

fn compare(generator: &mut Generator, cluster: &Cluster, expected: &dyn Fn(&Request) -> Vec<u8>) {
    let mut with_rows = 0;
    for _ in 0..40 {
        let (request, text) = request(generator, cluster);
        let reply = shown(&cluster.reply(&request, true).expect(&text));
        assert_eq!(reply, shown(&expected(&request)), "{text}");
        with_rows += usize::from(reply.contains("values"));
    }
    assert!(with_rows >= 5, "too few requests find a document");
}

fn request(generator: &mut Generator, cluster: &Cluster) -> (Request, String) {
    let (verb, words) = generator.request();
    let text = format!("{verb:?} {}", words.join(&b' ').escape_ascii());
    (cluster.request(verb, &words).expect(&text), text)
}

pub(crate) fn seeds(default: u64) -> Range<u64> {
    0..std::env::var("SEARCH_SEEDS").map_or(default, |count| count.parse().expect("a count"))
}
