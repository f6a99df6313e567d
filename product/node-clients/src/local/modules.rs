//! `MODULE LIST` and `FT.CONFIG`: the modules of Redis whose commands are built in, and the
//! settings of the one for search.
//!
//! Flotilla loads no module. But libraries ask for the list before they use such commands, so a
//! cluster lists the modules. Libraries also set options of search at their start. No such option
//! can change here, so `FT.CONFIG SET` succeeds only with the value that is in force.

use flotilla_resp::encode;
use flotilla_search::limits::{ROWS_MAX, WORK_MAX, WORK_PER_MS};

use crate::connection::{Client, Protocol};

/// The names and versions in Redis Stack 7.4, by which libraries choose their commands.
pub(super) const MODULES: &[(&str, i64)] =
    &[("search", 21_005), ("ReJSON", 20_803), ("bf", 20_802), ("timeseries", 11_202)];

/// The only pattern that `FT.CONFIG` takes.
const ALL_OPTIONS: &[u8] = b"*";

/// `MODULE LIST`, and the same list in `HELLO`.
pub(super) fn list(out: &mut Vec<u8>) {
    encode::array_header(out, MODULES.len());
    for (name, version) in MODULES {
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

/// `FT.CONFIG GET option`, `FT.CONFIG HELP option` and `FT.CONFIG SET option value`.
pub(super) fn search_config(client: &Client, out: &mut Vec<u8>) {
    let args = client.args();
    let option = args.get(2).unwrap_or_default();
    let mut settings = search_settings();
    settings.retain(|it| option == ALL_OPTIONS || option.eq_ignore_ascii_case(it.name.as_bytes()));
    let is = |verb: &[u8]| args.get(1).is_some_and(|word| word.eq_ignore_ascii_case(verb));
    if is(b"SET") {
        confirm_setting(&settings, args.get(3).unwrap_or_default(), out);
    } else {
        list_settings(&settings, is(b"HELP"), client.protocol(), out);
    }
}

/// A setting of Redis's search that has a meaning here. The others tune Redis's own structures.
struct Setting {
    name: &'static str,
    value: String,
    description: &'static str,
}

/// The settings, in Redis's order.
fn search_settings() -> Vec<Setting> {
    let setting = |name, value: &dyn ToString, description| Setting {
        name,
        value: value.to_string(),
        description,
    };
    vec![
        setting("MINPREFIX", &1, "The fewest letters of a prefix"),
        setting("MAXSEARCHRESULTS", &ROWS_MAX, "The most rows of FT.SEARCH"),
        setting("MAXAGGREGATERESULTS", &ROWS_MAX, "The most rows of FT.AGGREGATE"),
        setting("MAXEXPANSIONS", &"unlimited", "The most words that a pattern stands for"),
        setting("MAXPREFIXEXPANSIONS", &"unlimited", "The most words that a prefix stands for"),
        setting("TIMEOUT", &(WORK_MAX / WORK_PER_MS), "The work of a query, in milliseconds"),
        setting("ON_TIMEOUT", &"fail", "The outcome of a query that needs more work"),
        setting("DEFAULT_DIALECT", &1, "The dialect of a query without DIALECT"),
        setting("DEFAULT_SCORER", &"BM25STD", "The scorer of a query without SCORER"),
    ]
}

/// Answers `FT.CONFIG SET`, which accepts only the value that a setting has anyway. `settings` are
/// those that the option names: one, or none or all for an invalid name.
fn confirm_setting(settings: &[Setting], wanted: &[u8], out: &mut Vec<u8>) {
    match settings {
        [setting] if wanted.eq_ignore_ascii_case(setting.value.as_bytes()) => encode::ok(out),
        [Setting { name, value, .. }] => {
            let remedy = "a query may have its own DIALECT, LIMIT and TIMEOUT";
            encode::error(out, format!("ERR {name} is always {value}; {remedy}"));
        }
        _ => encode::error(out, "ERR Invalid option: FT.CONFIG GET * lists the options"),
    }
}

/// Writes a map in RESP3, and an array for each setting in RESP2.
fn list_settings(settings: &[Setting], with_help: bool, protocol: Protocol, out: &mut Vec<u8>) {
    let is_resp3 = protocol == Protocol::Resp3;
    if is_resp3 {
        encode::map_header(out, settings.len());
    } else {
        encode::array_header(out, settings.len());
    }
    for Setting { name, value, description } in settings {
        if !is_resp3 {
            encode::array_header(out, if with_help { 5 } else { 2 });
        }
        encode::bulk(out, name);
        if with_help {
            if is_resp3 {
                encode::map_header(out, 2);
            }
            encode::bulk(out, "Description");
            encode::bulk(out, description);
            encode::bulk(out, "Value");
        }
        encode::bulk(out, value);
    }
}
