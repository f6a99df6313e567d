//! Names the keys that are not copied exactly, for `import`, `export` and `compare`.
//!
//! A *finding* is a warning, a difference, or something *unsupported*, which a cluster can't hold.
//! Every finding is printed at once and counted, but only the first ones stay in memory for
//! `--json`. [`Unsupported`] also remembers its keys, so that later passes leave them out.

use std::collections::{BTreeSet, HashSet};

use flotilla_cli::progress::Progress;
use flotilla_rdb::shown;
use serde::Serialize;

use super::filter::hash_of;

/// The number of findings of a kind that the JSON output lists.
const LISTED_MAX: usize = 1_000;
/// The JSON output has so many bytes of a key.
const KEY_BYTES_MAX: usize = 1 << 10;

/// A key's database, and the key.
pub(super) type DatabaseKey<'a> = (u64, &'a [u8]);

/// The findings of one kind.
#[derive(Debug, Serialize)]
pub(super) struct Findings {
    /// The word before each printed finding; `None` prints nothing.
    #[serde(skip)]
    label: Option<&'static str>,
    pub(super) count: u64,
    /// The first [`LISTED_MAX`] findings.
    first: Vec<Finding>,
}

#[derive(Debug, Serialize)]
struct Finding {
    database: Option<u64>,
    /// The key, with escapes for the bytes that are not printable ASCII.
    key: Option<String>,
    reason: String,
}

impl Findings {
    pub(super) fn new(label: Option<&'static str>) -> Self {
        Self { label, count: 0, first: Vec::new() }
    }

    /// Adds a finding about a key, or about something else.
    pub(super) fn add(&mut self, place: Option<DatabaseKey<'_>>, reason: &str) {
        if let Some(label) = self.label {
            let name = |(database, key)| format!("key {} in database {database}: ", shown(key));
            Progress::new().say(&format!("{label}: {}{reason}", place.map_or_default(name)));
        }
        self.count += 1;
        if self.first.len() < LISTED_MAX {
            let text = |key: &[u8]| key[..key.len().min(KEY_BYTES_MAX)].escape_ascii().to_string();
            let (database, key) = place.map(|(database, key)| (database, text(key))).unzip();
            self.first.push(Finding { database, key, reason: reason.to_owned() });
        }
    }
}

/// The keys and libraries of a source that a cluster can't hold.
#[derive(Debug)]
pub(super) struct Unsupported {
    pub(super) findings: Findings,
    /// The hashes of the keys with their databases, and of the libraries' code. With 64 bits, a
    /// collision is too unlikely to matter.
    hashes: HashSet<u64>,
    /// The databases of the keys.
    databases: BTreeSet<u64>,
}

impl Unsupported {
    pub(super) fn new() -> Self {
        let findings = Findings::new(Some("unsupported"));
        Self { findings, hashes: HashSet::new(), databases: BTreeSet::new() }
    }

    /// Adds a key, unless it was added before.
    pub(super) fn add_key(&mut self, place: DatabaseKey<'_>, reason: &str) {
        if self.hashes.insert(hash_of(place)) {
            self.databases.insert(place.0);
            self.findings.add(Some(place), reason);
        }
    }

    /// Adds a library that fails to load with `error`, unless it was added before.
    pub(super) fn add_library(&mut self, code: &[u8], error: &str) {
        if self.hashes.insert(hash_of(code)) {
            let head = shown(code.split(|&byte| byte == b'\n').next().unwrap_or_default());
            self.findings.add(None, &format!("the function library {head} does not load: {error}"));
        }
    }

    pub(super) fn has_keys(&self) -> bool {
        !self.databases.is_empty()
    }

    pub(super) fn has_keys_in(&self, database: u64) -> bool {
        self.databases.contains(&database)
    }

    pub(super) fn has_key(&self, place: DatabaseKey<'_>) -> bool {
        // Most imports have nothing unsupported, and need no hash for each key.
        self.has_keys() && self.hashes.contains(&hash_of(place))
    }

    pub(super) fn has_library(&self, code: &[u8]) -> bool {
        self.hashes.contains(&hash_of(code))
    }
}
