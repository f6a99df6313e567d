//! Counted work, and the limits.

use std::panic::{RefUnwindSafe, UnwindSafe};

use flotilla_search::limits::{CLAUSES_MAX, QUERY_BYTES_MAX, QUERY_DEPTH_MAX};
use flotilla_search::{Distances, Document, Index, Inputs, Request, Scan, Verb, matches};

use crate::laws::{Cluster, HASHES, Stored, definition, words};
use crate::scripts::shown;

const fn can_cross_threads<T: Send + Sync + UnwindSafe + RefUnwindSafe + 'static>() {}
const _: () = can_cross_threads::<(Index, Request, Scan, Distances)>();

#[test]
fn selective_search_costs_no_more_in_a_larger_index() {
    let [small, large] = [300, 3000].map(|documents| {
        let cluster = numbered(documents);
        let request = search(&cluster, "@n:[0,inf]@g:{all}@g:{7}");
        let work =
            cluster.shards[0].search(&request, &cluster, Inputs::default()).expect("a part").work;
        assert!((work / 3..work * 3).contains(&cluster.shards[0].estimate(&request).work));
        work
    });
    assert!(large < small * 5 / 4, "{small} and {large}");
}

#[test]
fn limits_fail_a_search_instead_of_shortening_it() {
    let cluster = numbered(3000);
    let count = cluster.reply(&search(&cluster, "@g:{1*} LIMIT 0 0"), false);
    assert_eq!(shown(&count.expect("a reply")), "[:1111]");
    let error = |arguments, bytes_max| {
        let inputs = Inputs { bytes_max, ..Inputs::default() };
        let part = cluster.shards[0].search(&search(&cluster, arguments), &cluster, inputs);
        part.expect_err("a limit is passed").to_string()
    };
    assert!(error("* LIMIT 0 3000 TIMEOUT 1", None).contains("more than about 1 ms"));
    assert!(error("*", Some(100)).contains("larger than 100 bytes"));
}

#[test]
fn scan_takes_the_distances_out_of_the_search() {
    // A page holds one such vector, and 5,001 elements leave a rest beside the lanes.
    let schema = "SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 5001 DISTANCE_METRIC L2";
    let vector = |n: u8| f32::from(n).to_le_bytes().repeat(5001);
    let hash = |n| Stored::Hash(vec![b"v".to_vec(), vector(n)]);
    let mut cluster = Cluster::new(&definition(schema), 1);
    (0..16).for_each(|n| cluster.put(&[b'a' + n], hash(n)));
    let query = vec!["i".into(), "*=>[KNN 2 @v $v AS d]".into()];
    let arguments = [query, words("RETURN 1 d DIALECT 2 PARAMS 2 v"), vec![vector(0)]].concat();
    let request = cluster.request(Verb::Search, &arguments).expect("valid");
    let scan = cluster.shards[0].scan(&request).expect("a vector clause");
    let scan_work = scan.work();
    assert_eq!(cluster.shards[0].estimate(&request).scan_work, scan_work);

    (0..2).for_each(|n| cluster.remove(&[b'a' + n]));
    cluster.put(b"new", hash(1));
    let distances = scan.run();
    let inputs = Inputs { distances: Some(&distances), ..Inputs::default() };
    let part = cluster.shards[0].search(&request, &cluster, inputs).expect("a part");
    let mut reply = Vec::new();
    request.merge(&[&part.bytes], false, &mut reply).expect("a reply");
    assert_eq!(shown(&reply), "[:2 new [d 5001] c [d 20004]]");
    assert!(part.work < scan_work / 3);
}

#[test]
fn huge_requests_are_refused_by_their_limit() {
    let cluster = numbered(1);
    let value = "x".repeat(QUERY_BYTES_MAX / 4);
    for (arguments, limit) in [
        ("(".repeat(10_000), "levels of nesting"),
        ("-@t:".repeat(10_000), "levels of nesting"),
        (format!("* FILTER {}", "!(2^abs(".repeat(1000)), "levels of nesting"),
        (format!("{}x VERBATIM", "x|".repeat(CLAUSES_MAX)), "clauses"),
        (value.repeat(4), "bytes in the search"),
        (format!("@c:{{$p|$p|$p|$p}} DIALECT 2 PARAMS 2 p {value}"), "bytes in the query"),
    ] {
        let request = cluster.request(Verb::Aggregate, &words(&format!("i {arguments}")));
        assert!(request.expect_err(limit).to_string().contains(limit));
    }
}

#[test]
fn deepest_query_fits_the_stack() {
    let cluster = numbered(1);
    let depth = QUERY_DEPTH_MAX - 1;
    let request = search(&cluster, &format!("{}@n:[0]{}", "(x|*".repeat(depth), ")".repeat(depth)));
    assert_eq!(cluster.reply(&request, false), cluster.expected(&request, false));
    assert!(matches(&request, b"a:0", Document::Hash(&[(b"n", b"0")])));
    assert!(!matches(&request, b"a:0", Document::Hash(&[(b"n", b"1")])));
}

#[test]
fn missing_fields_count_as_memory() {
    let [plain, tracked] = ["SCHEMA g TAG", "SCHEMA g TAG INDEXMISSING"].map(|schema| {
        let mut index = Index::new(definition(schema), 0);
        index.put(b"a", Document::Hash(&[]));
        index.bytes()
    });
    assert!(tracked > plain);
}

#[test]
fn new_words_cost_more_than_known_words() {
    let mut index = Index::new(definition("SCHEMA t TEXT"), 0);
    let document = Document::Hash(&[(b"t", b"0 1 2 3 4 5 6 7 8 9")]);
    assert!(index.put(b"first", document) > 3 * index.put(b"second", document));
    assert!(3 * index.remove(b"second") < index.remove(b"first"));
}

#[test]
fn removal_costs_a_lookup_for_each_word_and_more_if_the_words_may_leave_the_index() {
    let [short, long] = ["0 1 2", "0 1 2 3 4 5 6"].map(|text| {
        let mut index = Index::new(definition("SCHEMA t TEXT"), 0);
        for key in [b"a", b"b"] {
            index.put(key, Document::Hash(&[(b"t", text.as_bytes())]));
        }
        [index.removal_work_max(b"a"), index.remove(b"a"), index.remove(b"b")]
    });
    let [estimate, shared, last] = [0, 1, 2].map(|case| long[case] - short[case]);
    assert_eq!(shared, 4 * 100);
    assert_eq!(last, shared + 4 * 2500);
    assert_eq!(estimate, last);
}

#[test]
fn nulls_count_as_work() {
    let mut index = Index::new(definition("ON JSON SCHEMA $ TAG"), 0);
    let text = format!("[{}null]", "null,".repeat(1000));
    assert!(index.put(b"a", Document::Json(text.as_bytes())) > 2 * text.len() as u64);
}

#[test]
fn scoring_costs_more_for_a_pattern_with_many_words() {
    let mut cluster = Cluster::new(&definition(HASHES), 1);
    let forms: Vec<_> = (0..16).map(|n| format!("x{n}")).collect();
    let text = "y ".repeat(5000) + &forms.join(" ");
    cluster.put(b"a:1", Stored::Hash(vec!["t".into(), text.into()]));
    let [one, many] = ["x0* NOCONTENT", "x* NOCONTENT"].map(|query| {
        let request = search(&cluster, query);
        cluster.shards[0].search(&request, &cluster, Inputs::default()).expect("a part").work
    });
    assert!(many > 3 * one, "{one} and {many}");
}

#[test]
fn short_page_skips_the_scores_of_most_matches() {
    let mut cluster = Cluster::new(&definition("SCHEMA t TEXT"), 1);
    for n in 0..3000 {
        let text = if n % 100 == 0 { "cat,cat,cat" } else { "cat,eats,fish" };
        cluster.put(format!("a:{n}").as_bytes(), Stored::Hash(words(&format!("t {text}"))));
    }
    let [short, long] = ["cat NOCONTENT LIMIT 0 30", "cat NOCONTENT LIMIT 0 31"].map(|query| {
        let request = search(&cluster, query);
        cluster.shards[0].search(&request, &cluster, Inputs::default()).expect("a part").work
    });
    assert!(10 * short < long, "{short} and {long}");
}

#[test]
fn rare_words_of_a_pattern_do_not_stop_the_skipping() {
    let mut cluster = Cluster::new(&definition("SCHEMA t TEXT"), 1);
    for n in 0..3000 {
        let text = match n % 300 {
            0 => "cat,cat,cat".to_owned(),
            1 => format!("cat{n},eats,fish"),
            _ => "cat,eats,fish".to_owned(),
        };
        cluster.put(format!("a:{n}").as_bytes(), Stored::Hash(words(&format!("t {text}"))));
    }
    let [short, long] = ["ca* NOCONTENT LIMIT 0 10", "ca* NOCONTENT LIMIT 0 11"].map(|query| {
        let request = search(&cluster, query);
        cluster.shards[0].search(&request, &cluster, Inputs::default()).expect("a part").work
    });
    assert!(5 * short < long, "{short} and {long}");
}

#[test]
fn short_page_skips_the_scores_of_long_documents() {
    let mut cluster = Cluster::new(&definition("SCHEMA t TEXT"), 1);
    for n in 0..3000 {
        let text = if n % 10 == 0 { "cat,eats" } else { "cat,eats,fish" };
        cluster.put(format!("a:{n}").as_bytes(), Stored::Hash(words(&format!("t {text}"))));
    }
    let [cat, fish] = ["cat NOCONTENT", "fish NOCONTENT"].map(|query| {
        let request = search(&cluster, query);
        cluster.shards[0].search(&request, &cluster, Inputs::default()).expect("a part").work
    });
    // All matches of `fish` are tied, so each needs its score.
    assert!(4 * cat < fish, "{cat} and {fish}");
}

#[test]
fn lowered_limit_stops_a_search_and_a_merge() {
    let cluster = numbered(10);
    let arguments = words(&format!("i * SORTBY 1 @n FILTER {}1", "1+".repeat(1000)));
    let request = cluster.request(Verb::Aggregate, &arguments).expect("valid");
    let search = |request| cluster.shards[0].search(&request, &cluster, Inputs::default());
    assert!(search(request.limited_to(500)).is_err());
    let part = search(request.limited_to(100_000)).expect("a part").bytes;
    assert!(request.limited_to(100_000).merge(&[&part], false, &mut Vec::new()).is_err());
    assert!(request.merge(&[&part], false, &mut Vec::new()).is_ok());
}

fn numbered(documents: usize) -> Cluster {
    let mut cluster = Cluster::new(&definition(HASHES), 1);
    for n in 0..documents {
        cluster.put(format!("a:{n}").as_bytes(), Stored::Hash(words(&format!("g all,{n} n {n}"))));
    }
    cluster
}

fn search(cluster: &Cluster, arguments: &str) -> Request {
    cluster.request(Verb::Search, &words(&format!("i {arguments} DIALECT 2"))).expect("valid")
}
