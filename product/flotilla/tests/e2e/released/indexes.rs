//! The search indexes in the data of 0.4.0 and 0.5.0, as `tests/fixtures/README.md` describes them.

use crate::support::Network;

/// Asserts that a cluster has the indexes and aliases of exactly these ages, the oldest first, from
/// the fixture of this feature level.
pub(super) fn assert_ages(network: &Network, port: u16, level: u8, ages: &[&str]) {
    let has_plots = level >= 5;
    let indexes_per_age = if has_plots { 3 } else { 2 };
    let listed = network.redis(port, &["FT._LIST"]);
    assert_eq!(listed.lines().count(), indexes_per_age * ages.len(), "{listed}");
    for age in ages {
        assert_items(network, port, age);
        assert_pages(network, port, age);
        if has_plots {
            assert_plots(network, port, age);
        }
        let deleted = network.redis(port, &["FT.INFO", &format!("{age}-deleted")]);
        assert!(!deleted.contains("index_name"), "{deleted}");
    }
    let last = ages.last().expect("there is an age");
    assert_eq!(info(network, port, "items", "index_name"), format!("{last}-items"));
}

fn assert_items(network: &Network, port: u16, age: &str) {
    let index = &format!("{age}-items");
    assert_eq!(info(network, port, index, "num_docs"), "120");
    assert_eq!(info(network, port, index, "hash_indexing_failures"), "1");
    assert_eq!(count(network, port, index, "@price:[15 19.5]"), 4);
    let thirteenth = "@name:runs @color:{green} @place:[13.13 52.5 10 m] @price:[19.5 19.5]";
    assert_eq!(count(network, port, index, thirteenth), 1);

    let sum = format!("FT.AGGREGATE {index} * GROUPBY 0 REDUCE SUM 1 @price");
    let sum = network.redis(port, &sum.split(' ').collect::<Vec<_>>());
    assert_eq!(sum.lines().last(), Some("10710"), "{sum}");

    // The bytes of "AAAA" are the float 12.08, and those of "AAA?" 0.75. So [10, 1] lies nearest.
    let nearest = "*=>[KNN 1 @look $v]";
    let search = ["FT.SEARCH", index, nearest, "NOCONTENT", "PARAMS", "2", "v", "AAAAAAA?"];
    let found = network.redis(port, &[&search[..], &["DIALECT", "2"]].concat());
    assert_eq!(found, format!("1\ndoc:{age}:item:21"));
}

fn assert_pages(network: &Network, port: u16, age: &str) {
    let alias = &format!("{age}-alias");
    assert_eq!(info(network, port, alias, "index_name"), format!("{age}-pages"));
    assert_eq!(count(network, port, alias, "*"), 60);
    assert_eq!(count(network, port, alias, "ismissing(@n)"), 6);
    // Page 13 has the title "ein Haus" and the tags "A;b".
    assert_eq!(count(network, port, alias, "@n:[13 13] @tags:{A} @title:Hauses"), 1);
    assert_eq!(count(network, port, alias, "@n:[13 13] @tags:{a}"), 0);
}

fn assert_plots(network: &Network, port: u16, age: &str) {
    let index = &format!("five-{age}");
    assert_eq!(count(network, port, index, "@owner:Jon"), 10);
    assert_eq!(count(network, port, index, "@use:pasture"), 10);

    let search = ["FT.SEARCH", index, "@area:[CONTAINS $point]", "NOCONTENT", "DIALECT", "3"];
    let point = ["PARAMS", "2", "point", "POINT(7.5 0.5)"];
    let found = network.redis(port, &[&search[..], &point].concat());
    assert_eq!(found, format!("1\ndoc:five:{age}:plot:7"));
}

/// The number of documents that match a query.
fn count(network: &Network, port: u16, index: &str, query: &str) -> usize {
    let search = ["FT.SEARCH", index, query, "LIMIT", "0", "0", "DIALECT", "2"];
    let total = network.redis(port, &search);
    total.parse().expect(&total)
}

/// One entry of `FT.INFO`.
fn info(network: &Network, port: u16, index: &str, entry: &str) -> String {
    let info = network.redis(port, &["FT.INFO", index]);
    info.lines().skip_while(|line| *line != entry).nth(1).expect(&info).to_owned()
}
