//! The modules of Redis whose commands are built in, and the settings of the one for search.

use flotilla_resp::encode;
use flotilla_search::limits::{ROWS_MAX, WORK_MAX, WORK_PER_MS};
use flotilla_shard::Gate;

use crate::clients::connection::{Client, Protocol};

/// The names and versions in Redis Stack 7.4, by which libraries choose their commands.
const MODULES: &[(&str, i64)] = &[("search", 21_005), ("ReJSON", 20_803)];

/// The only pattern that `FT.CONFIG GET` takes.
const ALL_OPTIONS: &[u8] = b"*";

/// The name and version of each module of a cluster at this feature level.
pub(super) fn at_level(level: u8) -> &'static [(&'static str, i64)] {
    if Gate::Modules.is_open(level) { MODULES } else { &[] }
}

/// `MODULE LIST`, and the same list in `HELLO`.
pub(super) fn list(level: u8, out: &mut Vec<u8>) {
    encode::array_header(out, at_level(level).len());
    for (name, version) in at_level(level) {
        encode::map_header(out, 4);
        encode::bulk(out, "name");
        encode::bulk(out, name);
        encode::bulk(out, "ver");
        encode::integer(out, *version);
        encode::bulk(out, "path");
        encode::bulk(out, "");
        encode::bulk(out, "args");
        encode::array_header(out, 0);
    }
}

/// `FT.CONFIG GET option` and `FT.CONFIG SET option value`.
pub(super) fn search_config(client: &Client, out: &mut Vec<u8>) {
    let args = client.args();
    let is_resp3 = client.protocol() == Protocol::Resp3;
    let option = args.get(2).unwrap_or_default();
    let mut settings = search_settings();
    settings
        .retain(|(name, _)| option == ALL_OPTIONS || option.eq_ignore_ascii_case(name.as_bytes()));
    let Some(wanted) = args.get(3) else { return list_settings(&settings, is_resp3, out) };
    match &settings[..] {
        [(_, value)] if wanted.eq_ignore_ascii_case(value.as_bytes()) => encode::ok(out),
        [(name, value)] => {
            let remedy = "a query may have its own DIALECT, LIMIT and TIMEOUT";
            encode::error(out, format!("ERR {name} is always {value}; {remedy}"));
        }
        _ => encode::error(out, "ERR Invalid option: FT.CONFIG GET * lists the options"),
    }
}

fn search_settings() -> Vec<(&'static str, String)> {
    vec![
        ("DEFAULT_DIALECT", "1".to_owned()),
        ("DEFAULT_SCORER", "BM25STD".to_owned()),
        ("MAXAGGREGATERESULTS", ROWS_MAX.to_string()),
        ("MAXSEARCHRESULTS", ROWS_MAX.to_string()),
        ("ON_TIMEOUT", "fail".to_owned()),
        ("TIMEOUT", (WORK_MAX / WORK_PER_MS).to_string()),
    ]
}

/// Writes a map in RESP3, and a list of pairs in RESP2.
fn list_settings(settings: &[(&str, String)], is_resp3: bool, out: &mut Vec<u8>) {
    if is_resp3 {
        encode::map_header(out, settings.len());
    } else {
        encode::array_header(out, settings.len());
    }
    for (name, value) in settings {
        if !is_resp3 {
            encode::array_header(out, 2);
        }
        encode::bulk(out, name);
        encode::bulk(out, value);
    }
}
