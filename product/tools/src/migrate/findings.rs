//! Names the keys that are not copied exactly, for `import`, `export` and `compare`.
//!
//! A *finding* is a warning, a difference, or something *unsupported*, which a cluster can't hold.
//! Every finding is printed at once and counted, but only the first ones stay in memory for
//! `--json`. [`Unsupported`] also remembers its keys, so that later passes leave them out.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::rc::Rc;

use anyhow::bail;
use clap::{Args, ValueEnum};
use flotilla_cli::progress::Progress;
use flotilla_rdb::shown;
use serde::Serialize;

use super::filter::hash_of;
use crate::selection::{Selection, selects};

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
            Progress::new().say(&format!("{label}: {}{reason}", place.map_or_default(label_of)));
        }
        self.count += 1;
        if self.first.len() < LISTED_MAX {
            let text = |key: &[u8]| key[..key.len().min(KEY_BYTES_MAX)].escape_ascii().to_string();
            let (database, key) = place.map(|(database, key)| (database, text(key))).unzip();
            self.first.push(Finding { database, key, reason: reason.to_owned() });
        }
    }
}

/// Whether a finding quotes the error for a missing permission.
pub(super) fn is_denied(reason: &str) -> bool {
    reason.contains("NOPERM")
}

/// The start of a finding about a key.
pub(super) fn label_of((database, key): DatabaseKey<'_>) -> String {
    format!("key {} in database {database}: ", shown(key))
}

/// A kind of unsupported things.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(super) enum Skip {
    /// Keys whose type, size or database a cluster lacks
    Keys,
    /// Commands that a cluster can't repeat, and the keys that they change
    Writes,
    /// Search indexes, or parts of them
    Indexes,
    /// Function libraries
    Functions,
    /// Other data of modules
    Modules,
    /// ACL users
    Users,
    /// The writes during a copy by SCAN
    Scan,
}

/// The flag `--skip-unsupported`
#[derive(Debug, Args)]
pub(super) struct Consent {
    /// Leave out what a cluster can't hold, instead of failing: these kinds, or else all. What the
    /// source hides for want of a permission is left out only if its kind is named
    #[arg(long = "skip-unsupported", value_name = "KIND,…", value_enum)]
    #[arg(num_args = 0.., require_equals = true, value_delimiter = ',')]
    kinds: Option<Vec<Skip>>,
}

impl Consent {
    /// Whether the flag was given, with any kinds.
    pub(super) fn is_given(&self) -> bool {
        self.kinds.is_some()
    }

    /// Whether things of a kind may be left out, which a source may have `denied` to the importer.
    pub(super) fn covers(&self, kind: Skip, is_denied: bool) -> bool {
        self.kinds.as_ref().is_some_and(|it| it.contains(&kind) || (it.is_empty() && !is_denied))
    }

    /// Fails, with advice, unless all that was found may be left out.
    pub(super) fn check(&self, found: &Unsupported) -> anyhow::Result<()> {
        let mut lacking =
            found.kinds.iter().filter(|(kind, is_denied)| !self.covers(*kind, *is_denied));
        if lacking.clone().next().is_none() {
            return Ok(());
        }
        let cure = if lacking.any(|(_, is_denied)| *is_denied) {
            "Give the source's user the missing permissions"
        } else {
            "Remove them from the source"
        };
        let kinds: BTreeSet<_> = found.kinds.iter().map(|(kind, _)| kind.name()).collect();
        bail!(
            "{} keys or other items, named above, are unsupported. {cure}, or pass \
             --skip-unsupported={}",
            found.findings.count,
            Vec::from_iter(kinds).join(",")
        )
    }
}

impl Skip {
    /// The kind's name in the flag.
    pub(super) fn name(self) -> String {
        self.to_possible_value().map_or_default(|value| value.get_name().to_owned())
    }
}

/// The keys, libraries and other things of a source that a cluster can't hold.
#[derive(Debug)]
pub(super) struct Unsupported {
    pub(super) findings: Findings,
    /// The number of findings of each type of keys, and of each other kind.
    pub(super) by_type: BTreeMap<String, u64>,
    /// The kinds of the findings, each with whether a missing permission is the cause.
    kinds: BTreeSet<(Skip, bool)>,
    /// A key outside this selection is no finding, but commands may make selected keys from it.
    selection: Rc<Selection>,
    /// The hashes of the keys with their databases, and of the libraries' code. With 64 bits, a
    /// collision is too unlikely to matter.
    hashes: HashSet<u64>,
    /// The databases of the keys.
    databases: BTreeSet<u64>,
}

impl Unsupported {
    pub(super) fn new(selection: Rc<Selection>) -> Self {
        Self {
            findings: Findings::new(Some("unsupported")),
            by_type: BTreeMap::new(),
            kinds: BTreeSet::new(),
            selection,
            hashes: HashSet::new(),
            databases: BTreeSet::new(),
        }
    }

    /// Adds something that is no key.
    pub(super) fn add(&mut self, kind: Skip, reason: &str) {
        self.kinds.insert((kind, is_denied(reason)));
        *self.by_type.entry(kind.name()).or_default() += 1;
        self.findings.add(None, reason);
    }

    /// Adds a key, unless it was added before. `group` names its type, or another cause.
    pub(super) fn add_key(
        &mut self,
        place: DatabaseKey<'_>,
        kind: Skip,
        group: &str,
        reason: &str,
    ) {
        if !self.hashes.insert(hash_of(place)) {
            return;
        }
        self.databases.insert(place.0);
        if selects(&self.selection, place) {
            self.kinds.insert((kind, false));
            *self.by_type.entry(group.to_owned()).or_default() += 1;
            self.findings.add(Some(place), reason);
        }
    }

    /// Adds a library that fails to load with `error`, unless it was added before.
    pub(super) fn add_library(&mut self, code: &[u8], error: &str) {
        if self.hashes.insert(hash_of(code)) {
            let head = shown(code.split(|&byte| byte == b'\n').next().unwrap_or_default());
            self.add(
                Skip::Functions,
                &format!("the function library {head} does not load: {error}"),
            );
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
