//! Large documents and large shapes of queries.

use std::f64::consts::TAU;

use flotilla_search::{Document, Excess, Index, Inputs, Request, Rules, Verb};

use crate::laws::{Cluster, Stored, definition, words};
use crate::scripts::shown;

const SQUARE: &str = "POLYGON((-50 -50, 50 -50, 50 50, -50 50))";

#[test]
fn polygon_with_many_vertices_is_found() {
    for (surface, polygon) in [("FLAT", star(150_000, 0.5)), ("SPHERICAL", star(15_000, 1.0))] {
        let cluster = with_value(&format!("SCHEMA v GEOSHAPE {surface}"), polygon);
        assert_eq!(related(&cluster, "CONTAINS", "POINT(0 0)"), "[:1 a]", "{surface}");
        assert_eq!(related(&cluster, "WITHIN", SQUARE), "[:1 a]", "{surface}");
    }
}

#[test]
fn polygon_with_many_holes_is_found() {
    let hole = |n: u32| {
        let [x, y] = [n % 50, n / 50];
        format!(",({x} {y}, {x}.5 {y}, {x} {y}.5)")
    };
    let holes: String = (0..2_500).map(hole).collect();
    let polygon = format!("POLYGON((-1 -1, 50 -1, 50 50, -1 50){holes})");
    let cluster = with_value("SCHEMA v GEOSHAPE FLAT", polygon);
    assert_eq!(related(&cluster, "CONTAINS", "POINT(7.8 7.8)"), "[:1 a]");
    assert_eq!(related(&cluster, "CONTAINS", "POINT(7.1 7.1)"), "[:0]");
}

#[test]
fn query_with_many_vertices_tests_many_documents() {
    let mut cluster = Cluster::new(&definition("SCHEMA v GEOSHAPE FLAT"), 1);
    for n in 0..2_000 {
        // The first half lies within the radius of 40.
        let x = if n < 1_000 { 20.0 } else { 30.0 } + f64::from(n) / 1e3;
        let shape = format!("POLYGON(({x} {x}, {x} {y}, {y} {x}))", y = x + 1.0);
        cluster.put(n.to_string().as_bytes(), Stored::Hash(vec!["v".into(), shape.into()]));
    }
    let request = relation(&cluster, "WITHIN", &star(50_000, 1.0), "LIMIT 0 0");
    assert_eq!(shown(&cluster.reply(&request, false).expect("a reply")), "[:1000]");
}

/// The event loop parses each query, and tries it with little work.
#[test]
fn shape_of_a_query_is_read_by_the_search_and_counts_as_its_work() {
    let cluster = with_value("SCHEMA v GEOSHAPE FLAT", "POINT(0 0)".to_owned());
    let index = &cluster.shards[0];
    let request = relation(&cluster, "WITHIN", &star(10_000, 1.0), "");
    let inline_work = 1_000_000;
    assert!(index.estimate(&request).work > inline_work);
    assert!(index.search(&request.limited_to(inline_work), &cluster, Inputs::default()).is_err());
    assert!(index.search(&request, &cluster, Inputs::default()).is_ok());
}

#[test]
fn text_with_many_distinct_words_is_found() {
    let text: Vec<_> = (0..400_000).map(|n| n.to_string()).collect();
    let cluster = with_value("SCHEMA v TEXT NOSTEM", text.join(" "));
    assert_eq!(found(&cluster, "399999"), "[:1 a]");
}

#[test]
fn document_with_many_tags_is_found() {
    let cluster = with_value("SCHEMA v TAG", ",".repeat(2_000_000) + "last");
    assert_eq!(found(&cluster, "@v:{last}"), "[:1 a]");
}

#[test]
fn path_with_many_matches_is_indexed() {
    let mut cluster = Cluster::new(&definition("ON JSON SCHEMA $[*] AS v NUMERIC"), 1);
    cluster.put(b"a", Stored::Json(format!("[{}7]", "null,".repeat(1_000_000)).into()));
    assert_eq!(found(&cluster, "@v:[7]"), "[:1 a]");
}

#[test]
fn path_of_exponential_cost_fails_searches_until_its_document_is_gone() {
    let path = format!("${}", "..*".repeat(12));
    let mut cluster = Cluster::new(&definition(&format!("ON JSON SCHEMA {path} AS v TAG")), 1);
    cluster.put(b"deep", Stored::Json(("[".repeat(100) + &"]".repeat(100)).into()));
    assert!(found(&cluster, "*").contains("the key `deep` can't be indexed"));
    cluster.remove(b"deep");
    assert_eq!(found(&cluster, "*"), "[:0]");
}

#[test]
fn level_5_leaves_out_the_documents_that_release_0_5_0_does() {
    let mut index = Index::new(definition("SCHEMA v GEOSHAPE"), 0);
    index.set_rules(Rules::Level5);
    for (key, shape) in [
        ("large", &star(15_000, 1.0)[..]),
        ("polar", "POLYGON((0 80, 120 80, -120 80))"),
        ("small", &star(500, 1.0)[..]),
        ("wide", "POINT(200 0)"),
    ] {
        index.put(key.as_bytes(), Document::Hash(&[(b"v", shape.as_bytes())]));
    }
    let failed: Vec<_> = index.failed_keys().collect();
    assert_eq!(failed, ["large", "polar", "wide"].map(str::as_bytes));
}

#[test]
fn reading_stops_at_the_limit_on_memory_before_that_on_work() {
    let tags = "x,".repeat(100_000);
    let arcs = format!("POLYGON(({}))", "0 60,170 60,".repeat(1_000));
    for (kind, value) in [("TAG", tags), ("GEOSHAPE", arcs)] {
        let mut index = Index::new(definition(&format!("SCHEMA v {kind}")), 0);
        let document = Document::Hash(&[(b"v", value.as_bytes())]);
        assert_eq!(index.put_within(b"a", document, 20_000_000, 1 << 20), Err(Excess::Memory));
    }
}

#[test]
fn dropped_index_frees_one_document_in_many_steps() {
    let text: Vec<_> = (0..1_000).map(|n| n.to_string()).collect();
    let mut index = with_value("SCHEMA v TEXT", text.join(" ")).shards.remove(0);
    let steps = std::iter::successors(Some(0), |&cursor| index.free(cursor, 10_000)).count();
    assert!(steps > 10, "{steps}");
    assert!(index.is_empty());
}

/// A polygon with the radius 40, which every second vertex has only by the share `inner`.
fn star(vertices: u32, inner: f64) -> String {
    let vertex = |n: u32| {
        let radius = if n.is_multiple_of(2) { 40.0 } else { 40.0 * inner };
        let (y, x) = libm::sincos(TAU * f64::from(n) / f64::from(vertices));
        format!("{} {}", radius * x, radius * y)
    };
    format!("POLYGON(({}))", (0..vertices).map(vertex).collect::<Vec<_>>().join(","))
}

/// An index with the hash `a`, which has this value in its field `v`.
fn with_value(schema: &str, value: String) -> Cluster {
    let mut cluster = Cluster::new(&definition(schema), 1);
    cluster.put(b"a", Stored::Hash(vec!["v".into(), value.into()]));
    cluster
}

fn relation(cluster: &Cluster, relation: &str, shape: &str, options: &str) -> Request {
    let query = vec!["i".into(), format!("@v:[{relation} $s]").into()];
    let options = words(&format!("{options} NOCONTENT DIALECT 2 PARAMS 2 s"));
    cluster.request(Verb::Search, &[query, options, vec![shape.into()]].concat()).expect("valid")
}

fn related(cluster: &Cluster, name: &str, shape: &str) -> String {
    shown(&cluster.reply(&relation(cluster, name, shape, ""), false).expect("a reply"))
}

/// The reply to a query, or its error.
fn found(cluster: &Cluster, query: &str) -> String {
    let request = cluster.request(Verb::Search, &words(&format!("i {query} NOCONTENT DIALECT 2")));
    let reply = cluster.reply(&request.expect("valid"), false);
    reply.map_or_else(|error| error.to_string(), |reply| shown(&reply))
}
