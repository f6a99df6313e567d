//! `flotilla import`: copies the keys, functions and indexes of Redis or Valkey into a cluster.
//!
//! An import first reads all sources to their end (`Import::verify`). If a file is damaged, a key
//! is unsupported, or the data can't fit, nothing is written. Then the keys go to the cluster as
//! ordinary commands (`load.rs`), and last the search indexes. That copy is not atomic: after an
//! interruption, `--replace` repeats it. `--follow` uses the same two steps for its snapshots
//! (`follow/mod.rs`).
//!
//! With `--match` or `--db`, the cluster may serve other keys, and none of those is touched.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::rc::Rc;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use flotilla_access::User;
use flotilla_cli::login::NodeLogin;
use flotilla_cli::progress::{Progress, mib};
use flotilla_rdb::{Key, Reader, Record};
use flotilla_server::wall_ms;

use super::dataset::Dataset;
use super::estimate::{Estimate, Scale};
use super::evictions::Evictions;
use super::filter::hash_of;
use super::findings::{Consent, Findings, Skip, Unsupported};
use super::live::Live;
use super::load::Loader;
use super::neighbours::{is_name_taken, libraries_in, present_keys};
use super::report::{self, Check, Totals};
use super::serialized::Serialized;
use super::source::{Source, Sources};
use super::{follow, users};
use crate::arguments::Contact;
use crate::capacity;
use crate::indexes::Names;
use crate::indexes::source::Found;
use crate::indexes::target::{Copier, names_outside};
use crate::restore::Pipe;
use crate::selection::{Selection, SelectionFlags};
use crate::status::look_at_founded;

/// An estimate may be too high, and must not refuse data that fits. So only this part of it must
/// fit, in percent.
const CERTAIN_PERCENT: u64 = 90;

/// `flotilla import`
#[derive(Debug, Args)]
pub struct Import {
    #[command(flatten)]
    pub(super) from: Sources,
    #[command(flatten)]
    contact: Contact,
    #[command(flatten)]
    login: NodeLogin,
    #[command(flatten)]
    pub(super) keys: SelectionFlags,
    /// Also copy the ACL users of a running source: those named, or else all but default. Users
    /// that the cluster has stay as they are
    #[arg(long, value_name = "NAMES", num_args = 0.., require_equals = true, value_delimiter = ',')]
    users: Option<Vec<String>>,
    /// Verify the sources, sum up what is unsupported, predict the memory, and name the commands of
    /// a running source's clients that a cluster lacks; needs no cluster
    #[arg(long)]
    check: bool,
    /// Import into a cluster that has selected keys, as after an interrupted import. Keys of the
    /// sources replace keys of the same name, also those of an earlier source; other keys stay.
    /// With --follow: trust the source, also if it has lost writes or a replica of it was promoted,
    /// and delete the selected keys that it lacks
    #[arg(long)]
    pub(super) replace: bool,
    #[command(flatten)]
    pub(super) skip: Consent,
    /// After the copy of a running server, apply its later writes until --cut-over. Meanwhile the
    /// cluster refuses other writes of the selected keys. An interrupted import resumes when it is
    /// started again
    #[arg(long, conflicts_with = "check")]
    follow: bool,
    /// End --follow, from another terminal: wait until the source's writers have stopped and the
    /// lag is zero, then let the cluster take writes
    #[arg(long, conflicts_with_all = ["sources", "check", "replace", "follow"])]
    #[arg(conflicts_with_all = ["patterns", "db", "users"])]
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
    /// `None` if the cluster evicts none of the selected keys.
    evictions: Option<Evictions>,
    pipe: Pipe,
    /// Whether the import is one with `--follow`.
    follows: bool,
}

/// The receiver of a pass over a dataset.
enum Sink<'a> {
    Cluster(&'a mut Target),
    Scale(&'a mut Scale),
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
    /// Copies or checks the sources as they are now.
    pub(super) fn copy_once(&self) -> anyhow::Result<ExitCode> {
        let selection = Rc::new(self.keys.read()?);
        let mut progress = Progress::new();
        // A cluster that is not ready must be known before a long copy, and may change during it.
        if !self.check {
            Target::connect(self, &selection)?;
        }
        let sources = self.from.open(&mut progress)?;
        let ask_servers = &|candidates: &Names| self.from.indexes(candidates);
        let mut dataset = self.verify(&sources, &selection, ask_servers, &mut progress)?;
        if self.check {
            return self.report_check(&mut dataset, &mut progress);
        }
        self.make_room(&dataset, !self.replace, &mut progress)?;
        self.copy(&dataset, Target::connect(self, &selection)?, &mut progress)
            .context("the import is incomplete; repeat it with --replace")?;
        if !dataset.modules.indexes.is_empty() {
            self.copy_indexes(&dataset, &mut progress)?;
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Creates the sources' search indexes and aliases, and waits for their builds.
    fn copy_indexes(&self, dataset: &Dataset, progress: &mut Progress) -> anyhow::Result<()> {
        let pipe = &mut self.pipe(0)?;
        let outcome = Copier::REPLACING.copy_and_build(&dataset.modules.indexes, pipe, progress);
        outcome.say_created(progress);
        let mut refused = Unsupported::new(dataset.selection.clone());
        outcome.failed.iter().for_each(|loss| refused.add(Skip::Indexes, loss));
        self.skip.check(&refused).context("the keys are imported, but not all search indexes")
    }

    /// Reads the sources, and fails if they must not be imported. `ask_servers` gets the names that
    /// may be aliases, and returns the indexes of the running servers.
    pub(super) fn verify(
        &self,
        sources: &[Source],
        selection: &Rc<Selection>,
        ask_servers: &dyn Fn(&Names) -> anyhow::Result<Vec<Found>>,
        progress: &mut Progress,
    ) -> anyhow::Result<Dataset> {
        let warnings = Findings::new(Some("warning"));
        let mut dataset = Dataset::verify(sources, selection, warnings, progress)?;
        let answers = ask_servers(&dataset.modules.candidates)?;
        dataset.modules.add_answers(answers, &mut dataset.warnings);
        dataset.modules.select(selection, &mut dataset.warnings);
        if !self.check && !selection.is_all() {
            self.spare_neighbours(&mut dataset)?;
        }
        let Dataset { modules, unsupported, .. } = &mut dataset;
        modules.unsupported.iter().for_each(|loss| unsupported.add(Skip::Indexes, loss));
        modules.foreign.iter().for_each(|loss| unsupported.add(Skip::Modules, loss));
        dataset.users = self.read_users(unsupported)?;
        ensure!(
            dataset.shared_keys == 0 || self.replace,
            "{} keys, named above, are in several sources, so nothing is imported. To keep the \
             last source's values, pass --replace",
            dataset.shared_keys
        );
        if self.check {
            return Ok(dataset);
        }
        for file in sources.iter().flatten() {
            let has_changed = file.scanned.as_ref().is_some_and(|it| it.has_changed);
            ensure!(
                !has_changed || self.skip.covers(Skip::Scan, false),
                "nothing was imported: {} has taken writes during the scan, so keys may be missing \
                 or of different times. Stop the writers, or pass --skip-unsupported=scan",
                file.name
            );
        }
        self.skip.check(&dataset.unsupported).context("nothing was imported")?;
        Ok(dataset)
    }

    /// Leaves out the libraries and indexes whose names the cluster's other workloads use.
    fn spare_neighbours(&self, dataset: &mut Dataset) -> anyhow::Result<()> {
        let pipe = &mut self.pipe(0)?;
        let present = libraries_in(&pipe.ask(&[b"FUNCTION", b"DUMP"])?)?;
        for code in dataset.libraries.iter().filter(|code| is_name_taken(code, &present)) {
            dataset.unsupported.add_library(code, "the cluster has other code under this name");
        }
        let modules = &mut dataset.modules;
        if !modules.indexes.is_empty() {
            let losses = modules.indexes.yield_to(&names_outside(&dataset.selection, pipe)?);
            modules.unsupported.extend(losses);
        }
        Ok(())
    }

    /// The users that `--users` asks for.
    pub(super) fn read_users(&self, unsupported: &mut Unsupported) -> anyhow::Result<Vec<User>> {
        let Some(names) = &self.users else { return Ok(Vec::new()) };
        let [server] = &self.from.servers()?[..] else {
            bail!("--users needs exactly one redis:// or rediss:// source: files have no users")
        };
        users::pick(server.users()?, names, unsupported)
    }

    /// Fails unless the dataset fits into the cluster, and may split its shards for that. `is_new`
    /// says that the cluster has none of the selected keys.
    pub(super) fn make_room(
        &self,
        dataset: &Dataset,
        is_new: bool,
        progress: &mut Progress,
    ) -> anyhow::Result<()> {
        let (_, estimate) = measure(dataset, progress)?;
        let certain = |bytes: u64| bytes / 100 * CERTAIN_PERCENT;
        let at = &self.contact.at;
        let login = self.login.read()?;
        // Only a plain import of all keys knows the cluster to be empty and idle, and may split it.
        let is_alone = is_new && !self.follow && dataset.selection.is_all();
        capacity::prepare(at, &login, certain(estimate.bytes()), is_alone.then_some(1), progress)?;
        let databases =
            estimate.databases.keys().map(|it| (*it, certain(estimate.of_database(*it))));
        let addition = is_new.then(|| certain(estimate.bytes()));
        capacity::check_beside_others(at, &login, &databases.collect(), addition)
    }

    /// Prints the result of `--check`.
    fn report_check(
        &self,
        dataset: &mut Dataset,
        progress: &mut Progress,
    ) -> anyhow::Result<ExitCode> {
        let (totals, memory) = measure(dataset, progress)?;
        let mut missing_commands = BTreeMap::new();
        for server in self.from.servers()? {
            if let Err(error) = server.count_missing_commands(&mut missing_commands) {
                let warning =
                    format!("the commands of the source's clients are unknown: {error:#}");
                dataset.warnings.add(None, &warning);
            }
        }
        progress.clear();
        self.print(dataset, &totals, Some(&Check { memory, missing_commands }))?;
        self.skip.check(&dataset.unsupported).map(|()| ExitCode::SUCCESS)
    }

    /// Writes a dataset to the cluster, and prints the totals.
    pub(super) fn copy(
        &self,
        dataset: &Dataset,
        mut target: Target,
        progress: &mut Progress,
    ) -> anyhow::Result<()> {
        // With `--follow`, expired keys are copied too: the stream may extend an expiry that has
        // passed by now.
        let now_ms = if target.follows { 0 } else { wall_ms() };
        let totals = pass(dataset, &mut Sink::Cluster(&mut target), now_ms, progress);
        progress.clear();
        let totals = totals?;
        target.loader.finish()?;
        target.evictions.map_or(Ok(()), |evictions| evictions.check())?;
        users::copy(&dataset.users, &mut target.pipe, progress)?;
        self.print(dataset, &totals, None)
    }

    fn print(
        &self,
        dataset: &Dataset,
        totals: &Totals,
        check: Option<&Check>,
    ) -> anyhow::Result<()> {
        let print = if self.json { report::print_json } else { report::print };
        print(dataset, totals, check)
    }

    /// A connection to the cluster, as the importer with this token, or with 0 as any client.
    /// Reserves nothing itself: `follow/marker.rs` makes the cluster demand the token.
    pub(super) fn pipe(&self, token: u64) -> anyhow::Result<Pipe> {
        let login = self.login.read()?;
        let view = look_at_founded(&self.contact.at, &login)?;
        let addresses = view.nodes.iter().map(|node| node.address.clone()).collect();
        let first = view.nodes.iter().position(|node| node.up).unwrap_or(0);
        Ok(Pipe::new(addresses, login, first).with_token(Some(token)))
    }

    /// A node of the cluster, as a server that can be copied.
    pub(super) fn node(&self) -> anyhow::Result<Live> {
        let login = self.login.read()?;
        let view = look_at_founded(&self.contact.at, &login)?;
        let node = view.nodes.iter().find(|node| node.up && node.ready);
        Ok(Live::with_login(node.context("no node is ready")?.address.clone(), login))
    }
}

impl Target {
    /// Connects like [`Import::pipe`]. `is_empty` says that the cluster has none of the keys to
    /// come.
    pub(super) fn new(
        import: &Import,
        selection: &Selection,
        token: u64,
        is_empty: bool,
    ) -> anyhow::Result<Self> {
        let login = import.login.read()?;
        let view = look_at_founded(&import.contact.at, &login)?;
        let loader = Loader::new(&view, &login, None, is_empty, Some(token));
        let follows = token > 0;
        // A cluster evicts no key that follows a server.
        let evictions = if follows { None } else { Evictions::watch(&view, &login, selection) };
        Ok(Self { loader, evictions, pipe: import.pipe(token)?, follows })
    }

    /// Connects as any client. Fails if the cluster has selected keys, unless `--replace` is given.
    fn connect(import: &Import, selection: &Selection) -> anyhow::Result<Self> {
        // The clients of a cluster in use may write a selected key at any time.
        let is_empty = !import.replace && selection.is_all();
        let mut target = Self::new(import, selection, 0, is_empty)?;
        if !import.replace
            && let Some(present) = present_keys(selection, &mut target.pipe)?
        {
            bail!(
                "{present}. To add to them, or to repeat an interrupted import, pass --replace, \
                 which overwrites keys of the same name; or select other keys with --match or --db"
            );
        }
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

impl Sink<'_> {
    fn key(&mut self, key: &Key, reader: &mut Reader<'_>) -> anyhow::Result<()> {
        match self {
            Self::Cluster(target) => target.loader.key(key, Serialized::File(reader)),
            Self::Scale(scale) => scale.add(key, reader),
        }
    }
}

/// Counts the keys that have not expired, and predicts their memory.
fn measure(dataset: &Dataset, progress: &mut Progress) -> anyhow::Result<(Totals, Estimate)> {
    let mut scale = Scale::new();
    let totals = pass(dataset, &mut Sink::Scale(&mut scale), wall_ms(), progress)?;
    Ok((totals, scale.finish(dataset, progress)?))
}

/// Writes or measures the functions, and the keys that have not expired at `now_ms`.
fn pass(
    dataset: &Dataset,
    sink: &mut Sink<'_>,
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
                sink.key(&key, reader)?;
            }
            Record::Functions(code) => {
                totals.libraries.insert(hash_of(&code));
                if let Sink::Cluster(target) = sink {
                    target.library(&code)?;
                }
            }
            Record::ModuleData(_) => {}
        }
        Ok(())
    })?;
    Ok(totals)
}
