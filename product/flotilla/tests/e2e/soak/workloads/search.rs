//! Searches: over the hashes that the other workloads change, and for a document just written.

use std::collections::BTreeSet;

use super::Workload;
use crate::soak::session::{Outcome, Session, Setback, claim, elements, number, text};

/// So many notes exist at all times, in all shards.
pub(super) const NOTES: u64 = 12;

pub(super) fn workloads() -> Vec<Workload> {
    vec![Workload::new("searches", 3, |session, _| search_hashes(session))]
}

/// Searches the indexes of the notes and of the bank, in ways that feature level 4 has.
pub(in crate::soak) fn search_hashes(session: &mut Session) -> Outcome {
    find_new_note(session)?;
    export_notes(session)?;
    find_counts(session)
}

pub(super) fn prepare(session: &mut Session) -> Outcome {
    // Releases before 0.4.0 have no search, and their upgrade runs without this workload.
    if elements(&session.run("MODULE LIST")?).is_empty() {
        return Ok(());
    }
    for note in 0..NOTES {
        session.run(&format!("HSET note:{note} edits 0 place aaa?aa{}@", note % 10))?;
    }
    for definition in [
        "notes PREFIX 1 note: SCHEMA edits NUMERIC \
         place VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2",
        "purses PREFIX 1 program:purse: SCHEMA coins NUMERIC SORTABLE",
        "bank PREFIX 3 account: counts leases SCHEMA balance NUMERIC transaction NUMERIC",
    ] {
        create(session, definition)?;
    }
    Ok(())
}

/// Creates an index, unless an earlier attempt has done so.
pub(super) fn create(session: &mut Session, definition: &str) -> Outcome {
    match session.run(&format!("FT.CREATE {definition}")) {
        Err(Setback::Wrong(text)) if text.contains("Index already exists") => Ok(()),
        other => other.map(drop),
    }
}

/// An acknowledged write is found at once, and no move of keys loses or doubles a note.
fn find_new_note(session: &mut Session) -> Outcome {
    let key = format!("note:{}", session.random.below(NOTES));
    let edits = number(&session.run(&format!("HINCRBY {key} edits 1"))?)?;
    let found = search(session, "notes", &format!("@edits:[{edits} +inf]"))?;
    claim!(found.contains(&key), "{key} has {edits} edits, but a search finds only {found:?}");
    let all = search(session, "notes", "*=>[KNN 99 @place $here]")?;
    claim!(all.len() as u64 == NOTES, "the {NOTES} notes are not {all:?}");
    Ok(())
}

/// The pages of a cursor have each note once, whatever moves meanwhile.
fn export_notes(session: &mut Session) -> Outcome {
    let order = if session.random.below(2) == 0 { "" } else { " SORTBY 1 @edits MAX 99" };
    let first = format!("FT.AGGREGATE notes * LOAD 2 __key place{order} WITHCURSOR COUNT 5");
    let mut reply = session.run(&first)?;
    let mut keys = Vec::new();
    loop {
        let rows = elements(&elements(&reply)[0]).iter().skip(1);
        keys.extend(rows.map(|row| text(&elements(row)[1]).to_owned()));
        let cursor = number(&elements(&reply)[1])?;
        if cursor == 0 {
            break;
        }
        reply = session.run(&format!("FT.CURSOR READ notes {cursor}"))?;
    }
    let distinct: BTreeSet<_> = keys.iter().collect();
    let is_whole = keys.len() as u64 == NOTES && distinct.len() == keys.len();
    claim!(is_whole, "the pages of a cursor have {keys:?}, not the {NOTES} notes");
    Ok(())
}

/// The index has each transaction over shards that a read has seen.
fn find_counts(session: &mut Session) -> Outcome {
    let count = number(&session.run("HGET counts transaction")?)?;
    let found = search(session, "bank", &format!("@transaction:[{count} +inf]"))?;
    claim!(count == 0 || found == ["counts"], "the index lacks transaction {count}: {found:?}");
    Ok(())
}

/// The keys that match a query.
pub(super) fn search(session: &mut Session, index: &str, query: &str) -> Outcome<Vec<String>> {
    let options = "NOCONTENT LIMIT 0 99 PARAMS 2 here aaa?aaa@ DIALECT 2";
    let reply = session.run_with(&format!("FT.SEARCH {index}"), query, options)?;
    Ok(elements(&reply).iter().skip(1).map(|key| text(key).to_owned()).collect())
}
