//! Large JSON documents under a search index, which several editors change by path.
//!
//! A *report* has sections with a fixed text, and ends with a total for each editor:
//!
//! ```text
//! {"sections":[{"marks":[],"text":"…"},{"marks":[4,6],"text":"…"},…],"totals":[1,0,1,0]}
//! ```
//!
//! An edit appends a *mark* to a section, and raises the editor's total and its field of `counts`.
//! A mark names its section and its editor. Edits commute, so a late one disturbs no check.

use flotilla_resp::Value;
use serde_json::{Value as Json, json};

use super::{Workload, search};
use crate::soak::ledger::Ledger;
use crate::soak::session::{Outcome, Session, Setback, claim, number, text};

/// Each name is a field of `counts` and of the index.
const EDITORS: [&str; 4] = ["operator", "editor_a", "editor_b", "editor_c"];
/// This editor is no workload.
const OPERATOR: usize = 0;
const REPORTS: usize = 4;
/// With these sizes a report has 64 KiB, or 16 pieces. An unoptimized node of level 4 scans all of
/// that a dozen times for each edit.
const SECTIONS: usize = 256;
const PHRASES_PER_SECTION: usize = 14;

/// The number of edits of each editor.
type Totals = [i64; EDITORS.len()];

pub(super) fn workloads(pauses: u32) -> Vec<Workload> {
    let workload = |editor: usize| {
        Workload::new(EDITORS[editor], pauses, move |session, ledger| edit(session, ledger, editor))
    };
    (0..EDITORS.len()).filter(|editor| *editor != OPERATOR).map(workload).collect()
}

/// Creates the reports and their index. May be repeated.
pub(in crate::soak) fn prepare(session: &mut Session) -> Outcome {
    for report in 0..REPORTS {
        let sections = (0..SECTIONS).map(|section| section_of(report, section, &[]));
        let document = report_of(sections.collect(), Totals::default());
        session.run_with(&format!("JSON.SET report:{report} $"), &document.to_string(), "NX")?;
    }
    let mut fields = vec!["$.sections[*].marks[*] AS marks NUMERIC".to_owned()];
    for (editor, name) in EDITORS.iter().enumerate() {
        fields.push(format!("$.totals[{editor}] AS {name} NUMERIC"));
    }
    let schema = fields.join(" ");
    search::create(session, &format!("reports ON JSON PREFIX 1 report: SCHEMA {schema}"))
}

/// Edits a report, which a search must then find by its new content, and not by its old content.
fn edit(session: &mut Session, ledger: &Ledger, editor: usize) -> Outcome {
    let name = EDITORS[editor];
    let key = format!("report:{}", session.random.position(REPORTS));
    let section = session.random.position(SECTIONS);
    let mark = section * EDITORS.len() + editor;
    let commands = [
        format!("HINCRBY counts {name} 1"),
        format!("JSON.NUMINCRBY {key} .totals[{editor}] 1"),
        format!("JSON.ARRAPPEND {key} $.sections[{section}].marks {mark}"),
    ];
    let mut replies = Vec::new();
    ledger.count(name, || {
        replies = session.transaction(&commands.each_ref().map(String::as_str))?;
        Ok(replies[0].clone())
    })?;
    let total = number(&replies[1])?;

    let query = format!("@{name}:[{total} +inf] @marks:[{mark} {mark}]");
    let found = search::search(session, "reports", &query)?;
    claim!(found.contains(&key), "after an edit of {key}, {query} finds only {found:?}");
    let query = format!("@{name}:[0 {}]", total - 1);
    let found = search::search(session, "reports", &query)?;
    claim!(!found.contains(&key), "after an edit of {key}, {query} still finds {found:?}");
    Ok(())
}

/// Makes one edit beside those of the workloads.
pub(in crate::soak) fn edit_as_operator(session: &mut Session, ledger: &Ledger) -> Outcome {
    edit(session, ledger, OPERATOR)
}

/// In a cluster without editors, the index has exactly the totals of each report.
pub(in crate::soak) fn check_index(session: &mut Session) -> Outcome {
    for report in 0..REPORTS {
        let key = format!("report:{report}");
        let totals = checked_totals(report, &session.run(&format!("JSON.GET {key}"))?)?;
        for (name, total) in EDITORS.into_iter().zip(totals) {
            let query = format!("@{name}:[{total} {total}]");
            let found = search::search(session, "reports", &query)?;
            claim!(found.contains(&key), "{query} finds {found:?}, but not {key}");
        }
    }
    Ok(())
}

/// The commands with which an audit reads all reports; none in a soak without editors.
pub(in crate::soak) fn reads(ledger: &Ledger) -> Vec<String> {
    let counts = ledger.counts();
    if !EDITORS.into_iter().any(|name| counts.contains_key(name)) {
        return Vec::new();
    }
    (0..REPORTS).map(|report| format!("JSON.GET report:{report}")).collect()
}

/// Checks the replies to [`reads`]: the reports have each edit once that `count` knows of.
pub(in crate::soak) fn check(replies: &[Value], count: impl Fn(&str) -> i64) -> Outcome {
    let mut all = Vec::new();
    for (report, reply) in replies.iter().enumerate() {
        all.push(checked_totals(report, reply)?);
    }
    for (editor, name) in EDITORS.into_iter().enumerate() {
        let edits: i64 = all.iter().map(|totals| totals[editor]).sum();
        claim!(edits == count(name), "the reports have {edits} of {} edits of {name}", count(name));
    }
    Ok(())
}

/// Checks that a report differs from a new one only by whole edits, and returns their numbers.
fn checked_totals(report: usize, reply: &Value) -> Outcome<Totals> {
    let wrong = |error: serde_json::Error| Setback::Wrong(format!("report {report}: {error}"));
    let document: Json = serde_json::from_str(text(reply)).map_err(wrong)?;
    let mut sections = Vec::new();
    let mut totals = Totals::default();
    for section in 0..SECTIONS {
        let found = &document["sections"][section];
        let marks: Vec<usize> = serde_json::from_value(found["marks"].clone()).map_err(wrong)?;
        let expected = section_of(report, section, &marks);
        let are_in_place = marks.iter().all(|mark| mark / EDITORS.len() == section);
        claim!(*found == expected && are_in_place, "section {report}/{section} is {found}");
        for mark in marks {
            totals[mark % EDITORS.len()] += 1;
        }
        sections.push(expected);
    }
    let noted = &document["totals"];
    claim!(*noted == json!(totals), "report {report} has {totals:?} marks, but the totals {noted}");
    claim!(document == report_of(sections, totals), "report {report} has parts that nobody wrote");
    Ok(totals)
}

/// The totals come last, so that their path must pass all sections.
fn report_of(sections: Vec<Json>, totals: Totals) -> Json {
    json!({ "sections": sections, "totals": totals })
}

/// Each section has its own text, with characters that would mislead a careless scan.
fn section_of(report: usize, section: usize, marks: &[usize]) -> Json {
    let phrase = format!(r#"{report}/{section}: "é" [{{,"#);
    json!({ "marks": marks, "text": phrase.repeat(PHRASES_PER_SECTION) })
}

#[test]
fn report_with_partial_edit_or_changed_text_is_wrong() {
    let sections = (0..SECTIONS).map(|section| section_of(0, section, &[]));
    let new = report_of(sections.collect(), Totals::default()).to_string();
    let is_right = |first_marks: &str, totals: &str, first_text: &str| {
        let document = new
            .replacen(r#""marks":[]"#, &format!(r#""marks":{first_marks}"#), 1)
            .replacen("[0,0,0,0]", totals, 1)
            .replacen("0/0", first_text, 1);
        checked_totals(0, &Value::Bulk(document.into_bytes())).is_ok()
    };
    assert!(is_right("[1,1]", "[0,2,0,0]", "0/0"));
    assert!(!is_right("[1]", "[0,2,0,0]", "0/0"));
    assert!(!is_right("[1,1]", "[0,1,0,0]", "0/0"));
    assert!(!is_right("[5]", "[0,1,0,0]", "0/0"));
    assert!(!is_right("[1]", "[0,1,0,0]", "0/1"));
}
