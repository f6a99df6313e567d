//! The searches of feature level 5, on a library of old pages and of the notes that others edit.

use flotilla_resp::Value;

use super::Workload;
use super::search::{self, NOTES};
use crate::soak::session::{Outcome, Session, Setback, claim, elements, number, text};

/// So many documents sort before the notes, more than shards load for an early page.
const OLD_PAGES: u64 = 500;
const CURSOR_COUNT: u64 = 200;
const DEFINITION: &str = "library PREFIX 2 note: page: SCHEMA edits NUMERIC side TAG SORTABLE \
    title TEXT area GEOSHAPE FLAT place VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";

pub(super) fn workloads() -> Vec<Workload> {
    vec![
        Workload::new("late pages", 5, |session, _| read_last_page(session)),
        Workload::new("groups", 5, |session, _| group_notes(session)),
        Workload::new("hybrid searches", 5, |session, _| fuse_rankings(session)),
        Workload::new("shapes", 5, |session, _| move_and_find_note(session)),
        Workload::new("transactions of searches", 3, |session, _| search_twice(session)),
    ]
}

/// The node that holds a cursor may fail, so this client gets errors at other nodes.
pub(super) fn forwarded_cursors() -> Workload {
    Workload::new("forwarded cursors", 10, |session, _| export(session))
}

/// Adds fields to the notes, and creates the old pages and the index. May be repeated.
pub(in crate::soak) fn prepare_library(session: &mut Session) -> Outcome {
    for note in 0..NOTES {
        let fields = format!("HSET note:{note} side {} title title{note} area", note % 2);
        session.run_with(&fields, &format!("POINT(5 {note})"), "")?;
    }
    let pages: Vec<_> =
        (1..=OLD_PAGES).map(|page| format!("HSET page:{page} edits -{page}")).collect();
    let commands: Vec<Vec<&str>> = pages.iter().map(|page| page.split(' ').collect()).collect();
    for reply in session.exchange(&commands)? {
        session.judge(reply)?;
    }
    search::create(session, DEFINITION)
}

/// The last page has each note once, and the fields of each row agree with the row's place.
fn read_last_page(session: &mut Session) -> Outcome {
    let options = format!("SORTBY edits LIMIT {OLD_PAGES} 99 RETURN 2 edits title");
    let reply = session.run(&format!("FT.SEARCH library * {options}"))?;
    let rows = elements(&reply).get(1..).unwrap_or_default();
    let mut keys = Vec::new();
    let mut edits = Vec::new();
    for [key, fields] in rows.as_chunks().0 {
        let title = text(field(fields, "title"));
        claim!(text(key) == title.replace("title", "note:"), "{key:?} has {fields:?}");
        keys.push(text(key).to_owned());
        edits.push(number(field(fields, "edits"))?);
    }
    keys.sort();
    claim!(keys == sorted_keys(0) && edits.is_sorted(), "the last page is {reply:?}");
    Ok(())
}

/// The groups count each note once, and have an acknowledged edit.
fn group_notes(session: &mut Session) -> Outcome {
    let note = session.random.below(NOTES);
    let edits = number(&session.run(&format!("HINCRBY note:{note} edits 1"))?)?;
    let stages = "GROUPBY 1 @side REDUCE COUNT 0 AS notes REDUCE MAX 1 @edits AS most";
    let reply = session.run(&format!("FT.AGGREGATE library @side:{{0|1}} {stages}"))?;
    let groups = elements(&reply).get(1..).unwrap_or_default();
    let sizes: Vec<i64> =
        groups.iter().map(|group| number(field(group, "notes"))).collect::<Outcome<_>>()?;
    claim!(sizes == [NOTES as i64 / 2; 2], "the groups are {reply:?}");
    let most = number(field(&groups[note as usize % 2], "most"))?;
    claim!(most >= edits, "note {note} has {edits} edits, but the groups are {reply:?}");
    Ok(())
}

/// Every note is among the nearest, and the note with the title leads both lists together.
fn fuse_rankings(session: &mut Session) -> Outcome {
    let note = session.random.below(NOTES);
    let vectors = format!("VSIM @place $here KNN 2 K {NOTES}");
    let options = "LIMIT 0 99 PARAMS 2 here aaa?aaa@";
    let reply =
        session.run(&format!("FT.HYBRID library SEARCH title{note} {vectors} {options}"))?;
    let mut keys = keys_of(elements(field(&reply, "results")));
    claim!(keys.first() == Some(&format!("note:{note}")), "title{note} finds {reply:?}");
    keys.sort();
    claim!(keys == sorted_keys(0), "title{note} finds {reply:?}");
    Ok(())
}

/// Each note moves along its own line. So a late write of an earlier step changes no match.
fn move_and_find_note(session: &mut Session) -> Outcome {
    let note = session.random.below(NOTES);
    let point = format!("POINT({} {note})", session.random.between(1, 9));
    session.run_with(&format!("HSET note:{note} area"), &point, "")?;
    let low = note as f64 - 0.5;
    let high = note as f64 + 0.5;
    let strip = format!("POLYGON((0 {low}, 10 {low}, 10 {high}, 0 {high}, 0 {low}))");
    let mut command = vec!["FT.SEARCH", "library", "@area:[WITHIN $strip]", "NOCONTENT"];
    command.extend(["PARAMS", "2", "strip", &strip, "DIALECT", "2"]);
    let reply = session.call(&command)?;
    let is_found = matches!(elements(&reply), [_, key] if text(key) == format!("note:{note}"));
    claim!(is_found, "the strip around note {note} has {reply:?}");
    Ok(())
}

/// Both searches of a transaction see one value of a counter that transfers keep raising.
fn search_twice(session: &mut Session) -> Outcome {
    let least = number(&session.run("HGET counts transaction")?)?;
    if least == 0 {
        return Err(Setback::Idle);
    }
    let replies = session.transaction(&[
        "FT.SEARCH bank @transaction>0 RETURN 1 transaction DIALECT 2",
        "FT.AGGREGATE bank * GROUPBY 0 REDUCE MAX 1 @transaction AS transaction",
    ])?;
    let mut counts = Vec::new();
    for reply in &replies {
        let last_row = elements(reply).last().unwrap_or(&Value::Null);
        counts.push(number(field(last_row, "transaction"))?);
    }
    let is_right = matches!(counts[..], [first, second] if first == second && first >= least);
    claim!(is_right, "after transaction {least}, one transaction finds {replies:?}");
    Ok(())
}

/// A cursor gives each document once, although each page is read at any node.
fn export(session: &mut Session) -> Outcome {
    let order = if session.random.chance(50) { "SORTBY 1 @edits MAX 999 " } else { "" };
    let cursor = format!("WITHCURSOR COUNT {CURSOR_COUNT}");
    let mut reply =
        session.run(&format!("FT.AGGREGATE library * LOAD 1 @__key {order}{cursor}"))?;
    let mut keys = Vec::new();
    while let [page, Value::Integer(id)] = elements(&reply) {
        let rows = elements(page).get(1..).unwrap_or_default();
        claim!(rows.len() as u64 <= CURSOR_COUNT, "a page has {} rows", rows.len());
        keys.extend(keys_of(rows));
        if *id == 0 {
            break;
        }
        session.close();
        reply = match session.run(&format!("FT.CURSOR READ library {id}")) {
            Err(Setback::Wrong(error)) if error.contains("Cursor not found") => {
                return Err(Setback::NotApplied(error));
            }
            other => other?,
        };
    }
    keys.sort();
    claim!(keys == sorted_keys(OLD_PAGES), "a cursor gives {} keys: {keys:?}", keys.len());
    Ok(())
}

/// The keys of all notes and of the first `pages` old pages.
fn sorted_keys(pages: u64) -> Vec<String> {
    let mut keys: Vec<_> = (0..NOTES).map(|note| format!("note:{note}")).collect();
    keys.extend((1..=pages).map(|page| format!("page:{page}")));
    keys.sort();
    keys
}

fn keys_of(rows: &[Value]) -> Vec<String> {
    rows.iter().map(|row| text(field(row, "__key")).to_owned()).collect()
}

/// The value of `name` in a list of names and values, or null.
fn field<'a>(list: &'a Value, name: &str) -> &'a Value {
    let pair = elements(list).as_chunks().0.iter().find(|[known, _]| text(known) == name);
    pair.map_or(&Value::Null, |[_, value]| value)
}
