//! The keys and functions of all sources, verified before a cluster gets any of them.
//!
//! [`Dataset::verify`] reads every source to its end, so that a damaged file fails an import before
//! the first write. That pass also names the keys and libraries that a cluster can't hold.
//! [`Dataset::read`] then gives all others, as often as `import` or `compare` asks.
//!
//! A source is a snapshot in the RDB format, commands of an append-only file, or both. Commands are
//! replayed here (`replay.rs`), so such a source becomes two snapshots: the original one without
//! the keys that the commands touch, and the result of the replay. A later source replaces the keys
//! of an earlier one.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;
use std::rc::Rc;

use anyhow::{Context as _, ensure};
use flotilla_access::User;
use flotilla_cli::progress::{Progress, mib};
use flotilla_kv::command::resolve;
use flotilla_kv::keyspace::DATABASES;
use flotilla_kv::{ArgsBuf, Replay};
use flotilla_rdb::{JSON_TYPE, Key, Omission, Reader, Record};
use flotilla_server::wall_ms;

use super::buckets::Buckets;
use super::filter::KeyFilter;
use super::findings::{Findings, Skip, Unsupported};
use super::modules::Modules;
use super::replay::{BLESSING_IS_LOST, Log};
use super::source::{Source, SourceFile, Visit};
use crate::selection::{Selection, selects};

/// Verified snapshots.
pub(super) struct Dataset {
    snapshots: Vec<Snapshot>,
    /// The keys that [`Dataset::read`] gives.
    pub(super) selection: Rc<Selection>,
    /// The selected keys and the libraries that it leaves out.
    pub(super) unsupported: Unsupported,
    /// The details that a cluster does not keep.
    pub(super) warnings: Findings,
    /// The number of warnings that are about a key of several sources.
    pub(super) shared_keys: u64,
    /// The modules' data outside the keys.
    pub(super) modules: Modules,
    /// The code of the function libraries in all files.
    pub(super) libraries: BTreeSet<Vec<u8>>,
    /// The ACL users to copy.
    pub(super) users: Vec<User>,
    /// The number of commands that were replayed.
    pub(super) commands: u64,
    /// The uncompressed size of the snapshots.
    pub(super) bytes: u64,
}

/// A file with a snapshot.
struct Snapshot {
    file: SourceFile,
    /// `None` unless commands follow this snapshot. Otherwise the keys that those commands touch.
    /// The next snapshot, the result of the replay, has the final state of these keys and of all
    /// functions.
    superseded: Option<KeyFilter>,
}

impl Dataset {
    /// Reads all sources once, and replays their commands.
    pub(super) fn verify(
        sources: &[Source],
        selection: &Rc<Selection>,
        warnings: Findings,
        progress: &mut Progress,
    ) -> anyhow::Result<Self> {
        let unsupported = Unsupported::new(selection.clone());
        let mut dataset = Self {
            snapshots: vec![],
            selection: selection.clone(),
            libraries: BTreeSet::new(),
            users: Vec::new(),
            unsupported,
            warnings,
            shared_keys: 0,
            modules: Modules::default(),
            commands: 0,
            bytes: 0,
        };
        for source in sources {
            dataset.add(source, progress)?;
        }
        if sources.len() > 1 {
            progress.begin("looking for keys that are in several sources");
            dataset.name_shared_keys()?;
        }
        Ok(dataset)
    }

    /// Warns of each key that a later source replaces.
    fn name_shared_keys(&mut self) -> anyhow::Result<()> {
        let mut buckets = Buckets::for_bytes(self.bytes);
        let mut source = 0_usize;
        for snapshot in &self.snapshots {
            self.read_snapshot(snapshot, &mut |record, _| {
                let Record::Key(key) = record else { return Ok(()) };
                let mut words = ArgsBuf::from_slices(&[&source.to_le_bytes(), &key.name]);
                words.set_database(key.database as u8);
                buckets.push(buckets.of(&key.name), words.as_args())
            })?;
            // A superseded snapshot and the result of its commands are one source.
            source += usize::from(snapshot.superseded.is_none());
        }
        for bucket in buckets.into_buckets() {
            let mut sources = HashMap::new();
            bucket.read(|words| {
                let [source, key] = [0, 1].map(|at| words.get(at).unwrap_or_default());
                let earlier = sources.insert((words.database(), key.to_vec()), source.to_vec());
                // `SCAN` may return a key of one source twice.
                if earlier.is_some_and(|earlier| earlier != source) {
                    let reason = "several sources have this key; only the last value is kept";
                    self.warnings.add(Some((words.database().into(), key)), reason);
                    self.shared_keys += 1;
                }
            })?;
        }
        Ok(())
    }

    /// Verifies the files of one source, replays their commands, and adds the resulting snapshots.
    fn add(&mut self, source: &Source, progress: &mut Progress) -> anyhow::Result<()> {
        let mut log = Log::new();
        for (number, file) in source.iter().enumerate() {
            let mut commands = file.read(&mut |record, reader| {
                progress.show(|| format!("verifying {}: {}", file.name, mib(reader.offset())));
                self.check(file, record, reader)
            })?;
            let name = &file.name;
            if let Some(scanned) = &file.scanned {
                self.modules.has_scanned_server = true;
                if let Some(error) = &scanned.functions_refusal {
                    let loss =
                        format!("the functions of {name}, since FUNCTION DUMP fails: {error}");
                    self.unsupported.add(Skip::Functions, &loss);
                }
            }
            // The commands begin after the snapshot, so this is 0 for a file without one.
            let start = commands.offset();
            ensure!(number == 0 || start == 0, "{name} has a snapshot, but is not the first file");
            let is_rdb = Path::new(name).extension().is_some_and(|it| it == "rdb");
            ensure!(start > 0 || !is_rdb, "{name} has no data in the RDB format: copy it again");
            self.bytes += start;
            let is_torn = log.survey(&mut commands, progress).with_context(|| name.clone())?;
            if std::mem::take(&mut log.changes_indexes) {
                self.modules.add_logged_indexes(file);
            }
            // In an append-only directory, single files may well be empty.
            ensure!(source.len() > 1 || commands.offset() > 0, "{name} has no data");
            // A crash tears only the last file. In another one, commands from the middle would be
            // missing.
            if is_torn {
                let torn = format!("{name} ends within a command or a transaction");
                ensure!(
                    number + 1 == source.len(),
                    "{torn}, and is not the last file: copy it again"
                );
                self.warnings.add(None, &format!("{torn}, which is left out, as Redis does"));
            }
        }
        if log.blesses {
            self.warnings.add(None, BLESSING_IS_LOST);
        }
        let base = source[0].clone();
        if log.commands == 0 {
            self.snapshots.push(Snapshot { file: base, superseded: None });
            return Ok(());
        }
        self.commands += log.commands;
        let (file, superseded) = log.replay(source, &mut self.unsupported, progress)?;
        // Commands may have built values that a cluster takes only in part.
        let replayed = file.read(&mut |record, reader| self.check(&file, record, reader))?;
        self.bytes += replayed.offset();
        drop(replayed);
        self.snapshots.push(Snapshot { file: base, superseded: Some(superseded) });
        self.snapshots.push(Snapshot { file, superseded: None });
        Ok(())
    }

    /// Notes whatever a cluster would refuse or lose of one record.
    fn check(
        &mut self,
        file: &SourceFile,
        record: Record,
        reader: &mut Reader<'_>,
    ) -> anyhow::Result<()> {
        match record {
            Record::Key(key) => self.check_key(&key, reader)?,
            Record::Functions(code) => {
                // A trial load shows whether the cluster would take the library.
                let load = ArgsBuf::from_slices(&[b"FUNCTION", b"LOAD", &code]);
                let spec = resolve(load.as_args()).expect("the command exists");
                if let Some(error) = Replay::new(wall_ms()).apply(spec, load.as_args()) {
                    self.unsupported.add_library(&code, &String::from_utf8_lossy(error));
                }
                self.libraries.insert(code);
            }
            Record::ModuleData(name) => {
                self.modules.add_record(file, &name, reader.module_contents());
            }
        }
        Ok(())
    }

    /// Reads a key's value, and names the key if it is unsupported or loses a detail.
    fn check_key(&mut self, key: &Key, reader: &mut Reader<'_>) -> anyhow::Result<()> {
        let omission = reader.value(&mut |_| {})?;
        let place = (key.database, &key.name[..]);
        if key.database >= DATABASES.into() {
            let reason = format!("a cluster has {DATABASES} databases");
            self.unsupported.add_key(place, Skip::Keys, "key in a database above 15", &reason);
            return Ok(());
        }
        let Some(omission) = omission else { return Ok(()) };
        if !omission.keeps_contents() {
            self.unsupported.add_key(place, Skip::Keys, group(&omission), &reason(&omission));
        } else if selects(&self.selection, place) {
            self.warnings.add(Some(place), &reason(&omission));
            if omission == Omission::Metadata {
                self.modules.foreign.insert("the metadata of a module on keys".to_owned());
            }
        }
        Ok(())
    }

    /// Passes all selected and supported keys, and the libraries, to `visit`.
    pub(super) fn read(&self, visit: Visit<'_>) -> anyhow::Result<()> {
        self.snapshots.iter().try_for_each(|snapshot| self.read_snapshot(snapshot, visit))
    }

    /// Passes a snapshot's keys and libraries to `visit`, except the superseded and the unsupported
    /// ones.
    fn read_snapshot(&self, snapshot: &Snapshot, visit: Visit<'_>) -> anyhow::Result<()> {
        let Snapshot { file, superseded } = snapshot;
        file.read(&mut |record, reader| {
            let is_left_out = match &record {
                Record::Key(key) => {
                    !selects(&self.selection, (key.database, &key.name))
                        || superseded.as_ref().is_some_and(|keys| keys.contains(&key.name[..]))
                        || self.unsupported.has_key((key.database, &key.name))
                }
                Record::Functions(code) => {
                    superseded.is_some() || self.unsupported.has_library(code)
                }
                Record::ModuleData(_) => true,
            };
            if is_left_out { Ok(()) } else { visit(record, reader) }
        })?;
        Ok(())
    }

    /// The largest error of an expiry time, in milliseconds.
    pub(super) fn expiry_error_ms(&self) -> u64 {
        self.snapshots.iter().map(|snapshot| snapshot.file.expiry_error_ms).max().unwrap_or(0)
    }
}

/// The name under which the values with an omission are summed up.
fn group(omission: &Omission) -> &str {
    match omission {
        Omission::Module(name) => name,
        Omission::Type(name) => name,
        Omission::Array => "array",
        Omission::LongText | Omission::Metadata | Omission::Blessing => "too large value",
    }
}

/// The message for a value, or a part of one, that the reader has left out.
fn reason(omission: &Omission) -> String {
    match omission {
        Omission::Module(name) if name == JSON_TYPE => {
            "the JSON document is above 128 MiB or 127 levels, or in a format that is not that of \
             RedisJSON 2.0 to 8.8"
                .to_owned()
        }
        Omission::Module(name) if flotilla_kv::MODULE_TYPES.iter().any(|it| it.name == name) => {
            format!("the value of the type {name} is damaged, too large, or of an unknown version")
        }
        Omission::Module(name) => format!("the value has the module type {name}"),
        Omission::Array => "the value is an array".to_owned(),
        Omission::Type(name) => format!("the value is a {name}"),
        Omission::Blessing => BLESSING_IS_LOST.to_owned(),
        Omission::LongText => "a string, element or entry is larger than 512 MiB".to_owned(),
        Omission::Metadata => "the key loses the metadata of a module".to_owned(),
    }
}
