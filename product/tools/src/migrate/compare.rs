//! `flotilla compare`: compares the keys, values, expiry times and functions of a source and a
//! cluster.
//!
//! Both sides become snapshots, and each key becomes a fingerprint. The fingerprints are
//! partitioned by key, and matched one partition at a time.
//!
//! The cluster's side is an export (`export.rs`), so one parser reads both sides. A fingerprint
//! hashes a value's elements, and not their encoding, and depends on their order only in lists and
//! JSON arrays. The two snapshots are of different times, so writers must have stopped, unless
//! `--follow` compares the changed keys again (`follow/changes.rs`). Search indexes are not
//! compared.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::process::ExitCode;
use std::rc::Rc;

use anyhow::Context as _;
use clap::Args;
use flotilla_cli::progress::Progress;
use flotilla_json::Json;
use flotilla_kv::ArgsBuf;
use flotilla_rdb::{Key, Kind, Piece, Reader, Record, shown};
use flotilla_server::wall_ms;
use serde_json::json;

use super::buckets::Buckets;
use super::dataset::Dataset;
use super::export::{Cluster, Contents, Format};
use super::filter::hash_of;
use super::findings::{Consent, DatabaseKey, Findings, Unsupported, label_of};
use super::follow::{self, marker::MARKER};
use super::source::{Source, SourceFile, Sources};
use super::temporary_file;
use crate::selection::Selection;
use crate::status::look_at_founded;

/// The two sides, by their positions.
const SIDES: [&str; 2] = ["the source", "the cluster"];
const SOURCE: usize = 0;
const CLUSTER: usize = 1;

/// `flotilla compare`
#[derive(Debug, Args)]
pub struct Compare {
    #[command(flatten)]
    pub(super) from: Sources,
    #[command(flatten)]
    pub(super) cluster: Cluster,
    /// While `import --follow` runs: compare its keys now, though the source takes writes, and end
    /// just after the cut-over, with the keys that have changed last
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    skip: Consent,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// A key in a database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Place {
    pub(super) database: u64,
    pub(super) key: Vec<u8>,
}

/// The result of a comparison.
pub(super) struct Outcome {
    /// The keys that are equal in the snapshots.
    equal_keys: u64,
    /// With `--follow`, the keys that were compared after the cut-over.
    pub(super) last_keys: Option<u64>,
    pub(super) differences: Findings,
    /// The source's keys and libraries that a cluster can't hold, and that are not compared.
    pub(super) unsupported: Unsupported,
    /// The code of each side's libraries.
    pub(super) libraries: [BTreeSet<Vec<u8>>; 2],
    selection: Rc<Selection>,
}

/// The receiver of the keys that differ, each with the reason.
type Unequal<'a> = &'a mut dyn FnMut(Place, &'static str) -> anyhow::Result<()>;

/// The properties of a key that are compared.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Fingerprint {
    /// The type, as a number.
    kind: u64,
    /// The sum of the hashes of the value's elements.
    contents: u64,
    /// A hash of the expiry times of the hash fields.
    field_expiry: u64,
    /// 0 means never.
    expires_at_ms: u64,
}

/// The fingerprints and function libraries of both sides.
struct Comparison {
    /// Records of a key and of numbers: its side, its database and its fingerprint.
    buckets: Buckets,
    /// The code of each side's libraries.
    libraries: [BTreeSet<Vec<u8>>; 2],
    /// Keys and fields that expire until this time count as absent.
    now_ms: u64,
}

/// Runs the subcommand.
pub fn run(compare: &Compare) -> anyhow::Result<ExitCode> {
    let selection = Rc::new(compare.cluster.keys.read()?);
    // A wrong address must show before the long copy of the source.
    look_at_founded(&compare.cluster.contact.at, &compare.cluster.login.read()?)?;
    let mut outcome = if compare.follow {
        follow::changes::run(compare, &selection)?
    } else {
        compare.once(&selection)?
    };
    outcome.compare_libraries();
    Progress::new().clear();
    writeln!(std::io::stdout().lock(), "{}", outcome.summary(compare.json)?)?;
    if outcome.differences.count > 0 {
        return Ok(ExitCode::FAILURE);
    }
    let lack = "all other keys are equal, but the cluster lacks data of the source";
    compare.skip.check(&outcome.unsupported).context(lack).map(|()| ExitCode::SUCCESS)
}

impl Compare {
    /// Compares sources that take no writes.
    fn once(&self, selection: &Rc<Selection>) -> anyhow::Result<Outcome> {
        let progress = &mut Progress::new();
        let sources = self.from.open(progress)?;
        let mut differences = Findings::new(Some("difference"));
        let mut name = |place: Place, reason| {
            differences.add(Some(place.borrowed()), reason);
            Ok(())
        };
        let outcome = self.snapshots(&sources, selection, &mut name, progress)?;
        Ok(Outcome { differences, ..outcome })
    }

    /// Compares the selected keys of the sources with those that the cluster has now.
    pub(super) fn snapshots(
        &self,
        sources: &[Source],
        selection: &Rc<Selection>,
        unequal: Unequal<'_>,
        progress: &mut Progress,
    ) -> anyhow::Result<Outcome> {
        let file = temporary_file()?;
        // This format loses nothing.
        let contents = Contents { selection, format: Format::Redis88, allows_loss: false };
        let login = self.cluster.login.read()?;
        self.cluster.write(&login, contents, &file, &std::env::temp_dir(), progress)?;
        let now_ms = wall_ms();
        let bytes = file.metadata()?.len();
        // Warnings are about an import, and are not printed here.
        let dataset = Dataset::verify(sources, selection, Findings::new(None), progress)?;
        // The fingerprints of small keys take several times the keys' size.
        let buckets = Buckets::for_bytes(4 * bytes.max(dataset.bytes));
        let mut comparison = Comparison { buckets, libraries: Default::default(), now_ms };
        let mut add = |side, record: Record, reader: &mut Reader<'_>| {
            progress.show(|| format!("reading the keys of {}", SIDES[side]));
            match &record {
                // Such a key is named already, whatever the cluster has in its place.
                Record::Key(key) if dataset.unsupported.has_key((key.database, &key.name)) => {
                    Ok(())
                }
                _ => comparison.add(side, record, reader),
            }
        };
        dataset.read(&mut |record, reader| add(SOURCE, record, reader))?;
        SourceFile::new(SIDES[CLUSTER], file)
            .read(&mut |record, reader| add(CLUSTER, record, reader))?;
        let libraries = std::mem::take(&mut comparison.libraries);
        Ok(Outcome {
            equal_keys: comparison.finish(dataset.expiry_error_ms(), unequal)?,
            last_keys: None,
            differences: Findings::new(Some("difference")),
            unsupported: dataset.unsupported,
            libraries,
            selection: dataset.selection,
        })
    }
}

impl Outcome {
    /// Adds the libraries that only one side has. With a selection, the cluster may have more.
    fn compare_libraries(&mut self) {
        let sides = if self.selection.is_all() { &SIDES[..] } else { &SIDES[..=SOURCE] };
        for (side, name) in sides.iter().enumerate() {
            let alone = self.libraries[side].difference(&self.libraries[1 - side]);
            for code in alone.filter(|code| !self.unsupported.has_library(code)) {
                self.differences.add(None, &format!("only {name} has the library {}", shown(code)));
            }
        }
    }

    fn summary(&self, is_json: bool) -> anyhow::Result<String> {
        let Self { equal_keys, last_keys, differences, unsupported, .. } = self;
        if is_json {
            return Ok(serde_json::to_string_pretty(&json!({
                "equal_keys": equal_keys,
                "keys_after_cut_over": last_keys,
                "differences": differences,
                "unsupported": unsupported.findings,
            }))?);
        }
        let equal = match last_keys {
            None => format!("{equal_keys} keys are equal"),
            Some(last) => format!(
                "{equal_keys} keys were equal at first, all changes were compared, and {last} keys \
                 after the cut-over"
            ),
        };
        let unsupported = unsupported.findings.count;
        Ok(format!("{equal}; {} differences, {unsupported} unsupported", differences.count))
    }
}

impl Place {
    pub(super) fn borrowed(&self) -> DatabaseKey<'_> {
        (self.database, &self.key)
    }

    /// The start of a sentence about the key.
    pub(super) fn label(&self) -> String {
        label_of(self.borrowed())
    }
}

impl From<DatabaseKey<'_>> for Place {
    fn from((database, key): DatabaseKey<'_>) -> Self {
        Self { database, key: key.to_vec() }
    }
}

impl Comparison {
    /// Adds a key or a library of one side.
    fn add(&mut self, side: usize, record: Record, reader: &mut Reader<'_>) -> anyhow::Result<()> {
        match record {
            Record::Key(key) => {
                // A source that is a standby has this key. Imports and exports leave it out.
                if key.name == MARKER {
                    return Ok(());
                }
                let Some(it) = Fingerprint::of(&key, reader, self.now_ms)? else { return Ok(()) };
                let Fingerprint { kind, contents, field_expiry, expires_at_ms } = it;
                let numbers =
                    [side as u64, key.database, kind, contents, field_expiry, expires_at_ms];
                let numbers = numbers.map(u64::to_le_bytes);
                let record = ArgsBuf::from_slices(&[&key.name, numbers.as_flattened()]);
                self.buckets.push(self.buckets.of(&key.name), record.as_args())?;
            }
            Record::Functions(code) => _ = self.libraries[side].insert(code),
            Record::ModuleData(_) => {}
        }
        Ok(())
    }

    /// Returns the number of equal keys, and passes the others on. Expiry times may differ by
    /// `expiry_error_ms`.
    fn finish(self, expiry_error_ms: u64, unequal: Unequal<'_>) -> anyhow::Result<u64> {
        let mut equal = 0;
        for bucket in self.buckets.into_buckets() {
            let mut keys = BTreeMap::<_, [Option<Fingerprint>; 2]>::new();
            bucket.read(|record| {
                let [key, numbers] = [0, 1].map(|at| record.get(at).unwrap_or_default());
                let [side, database, kind, contents, field_expiry, expires_at_ms] =
                    std::array::from_fn(|at| u64::from_le_bytes(numbers.as_chunks().0[at]));
                keys.entry((database, key.to_vec())).or_default()[side as usize] =
                    Some(Fingerprint { kind, contents, field_expiry, expires_at_ms });
            })?;
            for ((database, key), sides) in keys {
                match difference(sides, expiry_error_ms) {
                    Some(reason) => unequal(Place { database, key }, reason)?,
                    None => equal += 1,
                }
            }
        }
        Ok(equal)
    }
}

/// The first difference between the source's and the cluster's version of a key; `None` if they are
/// equal.
pub(super) fn difference(
    sides: [Option<Fingerprint>; 2],
    expiry_error_ms: u64,
) -> Option<&'static str> {
    Some(match sides {
        [None, None] => return None,
        [_, None] => "the cluster lacks the key",
        [None, _] => "the source lacks the key",
        [Some(a), Some(b)] if a.kind != b.kind => "the types differ",
        [Some(a), Some(b)] if a.contents != b.contents => "the values differ",
        [Some(a), Some(b)] if a.field_expiry != b.field_expiry => "the fields' expiry times differ",
        [Some(a), Some(b)] if a.expires_at_ms.abs_diff(b.expires_at_ms) > expiry_error_ms => {
            "the expiry times differ"
        }
        _ => return None,
    })
}

impl Fingerprint {
    /// Reads a value; `None` if nothing is left of the key at `now_ms`. Of a stream, ignores the
    /// times and counters that depend on a server's version.
    pub(super) fn of(
        key: &Key,
        reader: &mut Reader<'_>,
        now_ms: u64,
    ) -> anyhow::Result<Option<Self>> {
        let is_live = |expires_at_ms: Option<u64>| expires_at_ms.is_none_or(|at| at > now_ms);
        let expires_at_ms = key.expires_at_ms.unwrap_or(0);
        let mut it = Self { kind: hash_of(key.kind), expires_at_ms, ..Self::default() };
        let mut count = 0_u64;
        let mut group = 0;
        let mut consumer = 0;
        reader.value(&mut |piece| {
            let hash = match piece {
                // In Redis, `PFCOUNT` stores its result in bytes 8 to 15 of a HyperLogLog, so these
                // are left out.
                Piece::Text([b'H', b'Y', b'L', b'L', rest @ ..])
                    if key.kind == Kind::String && rest.len() > 12 =>
                {
                    hash_of((&rest[..4], &rest[12..]))
                }
                Piece::Text(text) if key.kind == Kind::Other => hash_of_json(Json::new(text)),
                // Only in a list does an element's position count.
                Piece::Text(text) => hash_of((text, (key.kind == Kind::List).then_some(count))),
                // Adding zero turns -0 into 0.
                Piece::Scored(member, score) => hash_of((member, (score + 0.0).to_bits())),
                Piece::Field(_, at_ms) if !is_live(at_ms) => return,
                Piece::Field(texts, at_ms) => {
                    it.field_expiry ^= at_ms.map_or(0, |at_ms| hash_of((texts[0], at_ms)));
                    hash_of(texts)
                }
                Piece::Module(value) => value.contents_digest(),
                Piece::Entry(id, texts) => hash_of((id, texts)),
                Piece::Head(head) => hash_of(head.last_id),
                Piece::Group { name, last_id, .. } => {
                    group = hash_of((name, last_id));
                    group
                }
                Piece::Consumer { name, .. } => {
                    consumer = hash_of((group, name));
                    // Redis does not tell its replicas of a consumer that has got nothing.
                    return;
                }
                // Nor does Redis tell them that a consumer has read an entry again.
                Piece::Pending(delivery) => hash_of((consumer, delivery.id)),
                Piece::Released(delivery) => hash_of((group, delivery.id)),
                // The records of `XADD IDMP` expire, and most servers have none.
                Piece::Window { .. } | Piece::Record(..) | Piece::Messages { .. } => return,
            };
            it.contents = it.contents.wrapping_add(hash);
            count += 1;
        })?;
        if count == 0 || !is_live(key.expires_at_ms) {
            return Ok(None);
        }
        Ok(Some(it))
    }
}

/// Hashes a JSON value. Ignores the order of an object's members, which Redis changes when it
/// deletes one.
fn hash_of_json(value: Json<'_>) -> u64 {
    if !value.is_container() {
        return hash_of(value.text());
    }
    let elements = value.elements().map(hash_of_json).enumerate().map(hash_of);
    let members = value.members().map(|(name, value)| hash_of((name.text(), hash_of_json(value))));
    elements.chain(members).fold(hash_of(value.kind().name()), u64::wrapping_add)
}

#[cfg(test)]
mod tests {
    use flotilla_rdb::Writer;

    use super::*;

    /// Adds a snapshot in which each of these keys is the string `v`.
    fn add_strings(comparison: &mut Comparison, side: usize, keys: &[&[u8]]) {
        let mut writer = Writer::new(Vec::new(), 10);
        for key in keys {
            writer.key(0, key, None, b"\x00\x01v").expect("the value has a type");
        }
        let file = writer.finish().expect("the file is in memory");
        let mut reader = Reader::open(Box::new(file.as_slice())).expect("the file has a header");
        while let Some(record) = reader.next_record().expect("the file is whole") {
            comparison.add(side, record, &mut reader).expect("the disk has space");
        }
    }

    #[test]
    fn marker_of_a_standby_is_no_difference() {
        let buckets = Buckets::for_bytes(0);
        let mut comparison = Comparison { buckets, libraries: Default::default(), now_ms: 0 };
        add_strings(&mut comparison, SOURCE, &[MARKER, b"key"]);
        add_strings(&mut comparison, CLUSTER, &[b"key"]);
        let equal = comparison.finish(0, &mut |place, _| anyhow::bail!("{place:?} differs"));
        assert_eq!(equal.expect("no key differs"), 1);
    }
}
