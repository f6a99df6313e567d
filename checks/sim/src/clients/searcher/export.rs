//! The export of the searcher's documents through a cursor, while those documents change.
//!
//! All pages together must hold each lasting document exactly once, and no other one twice.

use std::collections::BTreeSet;

use flotilla_resp::Value;

use super::documents::Documents;
use crate::random::Random;

/// Aggregations whose first property is the key. The first has a position as its cursor, and the
/// other cursors hold rows.
const STAGES: [&str; 3] = [
    "LOAD 2 __key w",
    "LOAD 2 __key w SORTBY 2 @n DESC MAX 100",
    "LOAD 1 __key GROUPBY 1 @__key REDUCE COUNT 0",
];

/// An export that is under way.
#[derive(Debug)]
pub(super) struct Export {
    /// The index and the id, as `FT.CURSOR` names them.
    index: String,
    id: i64,
    /// The keys that have existed since before the first page.
    lasting: BTreeSet<String>,
    seen: BTreeSet<String>,
    /// Whether a command may have taken a page that has not arrived.
    pub(super) is_reading: bool,
}

impl Export {
    /// Returns a new export, with the command for its first page.
    pub(super) fn begin(documents: &Documents, random: &mut Random) -> (Self, String) {
        let index = documents.index();
        let stages = random.pick(&STAGES);
        let count = 1 + random.below(3);
        let command = format!("FT.AGGREGATE {index} * {stages} WITHCURSOR COUNT {count}");
        let lasting = documents.fields.keys().cloned().collect();
        (Self { index, id: 0, lasting, seen: BTreeSet::new(), is_reading: true }, command)
    }

    /// Notes the keys that a write has removed.
    pub(super) fn follow(&mut self, documents: &Documents) {
        self.lasting.retain(|key| documents.fields.contains_key(key));
    }

    /// Checks a page. Returns whether that page was the last.
    pub(super) fn on_page(&mut self, reply: &Value) -> Result<bool, String> {
        let malformed = || format!("a cursor's page is {reply:?}");
        let Value::Array(pair) = reply else { return Err(malformed()) };
        let [Value::Array(page), Value::Integer(id)] = &pair[..] else { return Err(malformed()) };
        for row in &page[1..] {
            let key = super::property(row, "__key").ok_or_else(malformed)?;
            if !self.seen.insert(key.clone()) {
                return Err(format!("a cursor returns {key} twice"));
            }
        }
        self.id = *id;
        self.is_reading = false;
        match self.lasting.difference(&self.seen).next() {
            Some(key) if *id == 0 => Err(format!("no page of a cursor has {key}")),
            _ => Ok(*id == 0),
        }
    }

    /// Whether the first page has named a cursor.
    pub(super) fn has_cursor(&self) -> bool {
        self.id != 0
    }

    /// The command `FT.CURSOR` with this subcommand.
    pub(super) fn command(&self, verb: &str) -> String {
        format!("FT.CURSOR {verb} {} {}", self.index, self.id)
    }
}
