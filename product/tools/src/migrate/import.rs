//! `flotilla import`: copies the keys, functions and indexes of Redis or Valkey into a cluster.
//!
//! An import first reads all sources to their end (`Import::verify`). If a file is damaged, a key
//! is unsupported, or the data can't fit, nothing is written. Then the keys go to the cluster as
//! ordinary commands (`load.rs`), and last the search indexes. That copy is not atomic: after an
//! interruption, `--replace` repeats it. `--follow` uses the same two steps for its snapshots
//! (`follow/mod.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use flotilla_cli::login::NodeLogin;
use flotilla_cli::progress::{Progress, mib};
use flotilla_rdb::{Key, Kind, Piece, Reader, Record};
use flotilla_server::wall_ms;
use serde_json::json;

use super::dataset::Dataset;
use super::evictions::Evictions;
use super::filter::hash_of;
use super::findings::Findings;
use super::follow;
use super::live::Live;
use super::load::Loader;
use super::serialized::{Serialized, type_name};
use super::source::{Source, SourceFile, Sources};
use crate::arguments::Contact;
use crate::indexes::Names;
use crate::indexes::source::Found;
use crate::indexes::target::Copier;
use crate::restore::{Pipe, key_count};
use crate::status::{look_at_founded, table};

/// The approximate bytes of a node's memory for a key, and for an element, besides their texts.
const KEY_BYTES: usize = 8;
const ELEMENT_BYTES: usize = 12;

/// `flotilla import`
#[derive(Debug, Args)]
pub struct Import {
    #[command(flatten)]
    pub(super) from: Sources,
    #[command(flatten)]
    contact: Contact,
    #[command(flatten)]
    login: NodeLogin,
    /// Verify the sources, name the keys that would not fit, and estimate the memory; needs no
    /// cluster
    #[arg(long)]
    check: bool,
    /// Import into a cluster that has keys, as after an interrupted import. Keys of the sources
    /// replace keys of the same name, also those of an earlier source; other keys stay. With
    /// --follow: trust the source, also if it has lost writes or a replica of it was promoted
    #[arg(long)]
    pub(super) replace: bool,
    /// Leave out the keys, search indexes and data of modules that a cluster can't hold, instead
    /// of importing nothing. With --cut-over: exit with 0 although writes were skipped
    #[arg(long)]
    pub(super) skip_unsupported: bool,
    /// After the copy of a running server, apply its later writes until --cut-over. Meanwhile the
    /// cluster refuses other writes. An interrupted import resumes when it is started again
    #[arg(long, conflicts_with = "check")]
    follow: bool,
    /// End --follow, from another terminal: wait until the source's writers have stopped and the
    /// lag is zero, then let the cluster take writes
    #[arg(long, conflicts_with_all = ["sources", "check", "replace", "follow"])]
    cut_over: bool,
    /// Cut over at once, as when the source is lost
    #[arg(long, requires = "cut_over", conflicts_with = "sources")]
    pub(super) force: bool,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

/// The cluster that gets the data.
pub(super) struct Target {
    loader: Loader,
    evictions: Evictions,
    pub(super) pipe: Pipe,
    /// Whether the import is one with `--follow`.
    follows: bool,
}

/// The totals of an import.
#[derive(Default)]
struct Totals {
    /// The number of keys of each type.
    kinds: BTreeMap<Kind, u64>,
    expired_keys: u64,
    /// The hashes of the libraries, which every master of a Redis Cluster has.
    libraries: BTreeSet<u64>,
    /// The estimated memory of one copy. Only a pass without a cluster computes it.
    memory_bytes: u64,
}

/// Runs the subcommand.
pub fn run(import: &Import) -> anyhow::Result<ExitCode> {
    if import.cut_over {
        follow::cut_over::run(import)
    } else if import.follow {
        follow::run(import)
    } else {
        import.copy_once()
    }
}

impl Import {
    /// Copies the sources as they are now.
    pub(super) fn copy_once(&self) -> anyhow::Result<ExitCode> {
        let mut progress = Progress::new();
        // A cluster that is not ready must be known before a long copy, and may change during it.
        let target = || (!self.check).then(|| Target::connect(self)).transpose();
        target()?;
        let sources = self.from.open(&mut progress)?;
        let ask_servers = &|candidates: &Names| self.from.indexes(candidates);
        let dataset = self.verify(&sources, ask_servers, &mut progress)?;
        self.copy(&dataset, target()?, &mut progress)
            .context("the import is incomplete; repeat it with --replace")?;
        if !self.check && !dataset.modules.indexes.is_empty() {
            self.copy_indexes(&dataset, &mut progress)?;
        }
        Ok(if self.accepts(&dataset) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    /// Creates the sources' search indexes and aliases, and waits for their builds.
    fn copy_indexes(&self, dataset: &Dataset, progress: &mut Progress) -> anyhow::Result<()> {
        let pipe = &mut Target::reserved(self, 0, false)?.pipe;
        let outcome = Copier::REPLACING.copy_and_build(&dataset.modules.indexes, pipe, progress);
        outcome.say_created(progress);
        match outcome.check() {
            Err(error) if self.skip_unsupported => progress.say(&format!("unsupported: {error}")),
            checked => checked.context("the keys are imported, but not all search indexes")?,
        }
        Ok(())
    }

    /// Reads the sources, and fails if they must not be imported. Without `--check`, also makes
    /// sure that they fit, which may split the cluster's shards. `ask_servers` gets the names that
    /// may be aliases, and returns the indexes of the running servers.
    pub(super) fn verify(
        &self,
        sources: &[Source],
        ask_servers: &dyn Fn(&Names) -> anyhow::Result<Vec<Found>>,
        progress: &mut Progress,
    ) -> anyhow::Result<Dataset> {
        let mut dataset = Dataset::verify(sources, Findings::new(Some("warning")), progress)?;
        let answers = ask_servers(&dataset.modules.candidates)?;
        dataset.modules.add_answers(answers, &mut dataset.warnings);
        for loss in &dataset.modules.unsupported {
            dataset.unsupported.findings.add(None, loss);
        }
        ensure!(
            dataset.shared_keys == 0 || self.replace,
            "{} keys, named above, are in several sources, so nothing is imported. To keep the \
             last source's values, pass --replace",
            dataset.shared_keys
        );
        let has_changed =
            |file: &&SourceFile| file.scanned.as_ref().is_some_and(|it| it.has_changed);
        if let Some(file) = sources.iter().flatten().find(has_changed) {
            ensure!(
                self.check || self.skip_unsupported,
                "nothing was imported: {} has taken writes during the scan, so keys may be missing \
                 or of different times. Stop the writers, or pass --skip-unsupported",
                file.name
            );
        }
        ensure!(
            self.accepts(&dataset) || self.check,
            "nothing was imported: {} keys or other items, named above, are unsupported. Remove \
             them from the source, or pass --skip-unsupported",
            dataset.unsupported.findings.count
        );
        if !self.check {
            let totals = copy(&dataset, None, wall_ms(), progress)?;
            // The estimate may be a quarter too high, and must not refuse data that fits. So the
            // check takes four fifths.
            let bytes = totals.memory_bytes / 5 * 4;
            // Only a plain import knows the cluster to be empty and idle, and may split it.
            let shards_min = if self.follow || self.replace { None } else { Some(1) };
            crate::capacity::prepare(
                &self.contact.at,
                &self.login.read()?,
                bytes,
                shards_min,
                progress,
            )?;
        }
        Ok(dataset)
    }

    /// Writes a dataset to the cluster, or else only measures it, and prints the totals.
    pub(super) fn copy(
        &self,
        dataset: &Dataset,
        target: Option<Target>,
        progress: &mut Progress,
    ) -> anyhow::Result<()> {
        // With `--follow`, expired keys are copied too: the stream may extend an expiry that has
        // passed by now.
        let now_ms = if target.as_ref().is_some_and(|it| it.follows) { 0 } else { wall_ms() };
        let totals = copy(dataset, target, now_ms, progress);
        progress.clear();
        print(self, dataset, &totals?)
    }

    /// A node of the cluster, as a server that can be copied.
    pub(super) fn node(&self) -> anyhow::Result<Live> {
        let login = self.login.read()?;
        let view = look_at_founded(&self.contact.at, &login)?;
        let node = view.nodes.iter().find(|node| node.up && node.ready);
        Ok(Live::with_login(node.context("no node is ready")?.address.clone(), login))
    }

    /// Whether the user wants the import with what the dataset leaves out.
    fn accepts(&self, dataset: &Dataset) -> bool {
        dataset.unsupported.findings.count == 0 || self.skip_unsupported
    }
}

impl Target {
    /// Connects as the importer with this token, or with 0 as any client. Reserves nothing itself:
    /// `follow/marker.rs` makes the cluster refuse all writes without the token.
    /// `is_empty` says that the cluster has none of the keys to come.
    pub(super) fn reserved(import: &Import, token: u64, is_empty: bool) -> anyhow::Result<Self> {
        let login = import.login.read()?;
        let view = look_at_founded(&import.contact.at, &login)?;
        let addresses = view.nodes.iter().map(|node| node.address.clone()).collect();
        let first = view.nodes.iter().position(|node| node.up).unwrap_or(0);
        let pipe = Pipe::new(addresses, login.clone(), first).with_token(token);
        let loader = Loader::new(&view, &login, None, is_empty, token);
        Ok(Self { loader, evictions: Evictions::watch(&view, &login), pipe, follows: token > 0 })
    }

    /// Connects as any client. Fails if the cluster has keys, unless `--replace` is given.
    fn connect(import: &Import) -> anyhow::Result<Self> {
        let mut target = Self::reserved(import, 0, !import.replace)?;
        let keys = if import.replace { 0 } else { key_count(&mut target.pipe)? };
        ensure!(
            keys == 0,
            "the cluster holds {keys} keys. To add to them, or to repeat an interrupted import, \
             pass --replace, which overwrites keys of the same name"
        );
        Ok(target)
    }

    /// Loads a function library, in place of one of the same name.
    fn library(&mut self, code: &[u8]) -> anyhow::Result<()> {
        match self.pipe.ask(&[b"FUNCTION", b"LOAD", b"REPLACE", code])?.as_error() {
            Some(error) => bail!("the cluster rejected a function library: {error}"),
            None => Ok(()),
        }
    }
}

/// Writes or measures the functions, and the keys that have not expired at `now_ms`.
fn copy(
    dataset: &Dataset,
    mut target: Option<Target>,
    now_ms: u64,
    progress: &mut Progress,
) -> anyhow::Result<Totals> {
    let mut totals = Totals::default();
    let mut bytes = 0;
    let mut offset = 0_u64;
    dataset.read(&mut |record, reader| {
        // Each file's offsets begin at 0 again.
        bytes += reader.offset().saturating_sub(offset);
        offset = reader.offset();
        progress
            .show(|| format!("{} keys, {} of {}", totals.keys(), mib(bytes), mib(dataset.bytes)));
        match record {
            // A source that itself follows a server has this key, which would replace the cluster's
            // own.
            Record::Key(key) if key.name == follow::marker::MARKER => {}
            Record::Key(key) if key.expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms) => {
                totals.expired_keys += 1;
            }
            Record::Key(key) => {
                *totals.kinds.entry(key.kind).or_default() += 1;
                match &mut target {
                    Some(target) => target.loader.key(&key, Serialized::File(reader))?,
                    None => totals.memory_bytes += memory_bytes(&key, reader)? as u64,
                }
            }
            Record::Functions(code) => {
                totals.libraries.insert(hash_of(&code));
                target.as_mut().map_or(Ok(()), |target| target.library(&code))?;
            }
            Record::ModuleData(_) => {}
        }
        Ok(())
    })?;
    if let Some(mut target) = target {
        target.loader.finish()?;
        target.evictions.check()?;
    }
    Ok(totals)
}

/// Estimates the memory that a key takes in a replica. A sorted set stores its members twice.
fn memory_bytes(key: &Key, reader: &mut Reader<'_>) -> anyhow::Result<usize> {
    let mut bytes = KEY_BYTES + key.name.len();
    reader.value(&mut |piece| {
        let copies = if matches!(piece, Piece::Scored(..)) { 2 } else { 1 };
        bytes += copies * (ELEMENT_BYTES + piece.text_bytes());
    })?;
    Ok(bytes)
}

impl Totals {
    fn keys(&self) -> u64 {
        self.kinds.values().sum()
    }
}

fn print(import: &Import, dataset: &Dataset, totals: &Totals) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    let kinds = totals.kinds.iter().map(|(kind, count)| (type_name(*kind), *count));
    let keys = totals.keys();
    let unsupported = &dataset.unsupported.findings;
    if import.json {
        let summary = json!({
            "keys": keys,
            "types": kinds.collect::<BTreeMap<_, _>>(),
            "expired_keys": totals.expired_keys,
            "function_libraries": totals.libraries.len(),
            "replayed_commands": dataset.commands,
            "memory_bytes": import.check.then_some(totals.memory_bytes),
            "unsupported": unsupported,
            "warnings": dataset.warnings,
        });
        return Ok(writeln!(out, "{}", serde_json::to_string_pretty(&summary)?)?);
    }
    let mut table = table(["type", "keys"]);
    table.add_rows(kinds.map(|(name, count)| [name.to_owned(), count.to_string()]));
    writeln!(
        out,
        "{table}\n\n{} {keys} keys and {} function libraries; {} expired keys, {} unsupported, {} \
         warnings",
        if import.check { "would import" } else { "imported" },
        totals.libraries.len(),
        totals.expired_keys,
        unsupported.count,
        dataset.warnings.count
    )?;
    if import.check {
        writeln!(out, "one copy of the data takes about {} of memory", mib(totals.memory_bytes))?;
    }
    Ok(())
}
