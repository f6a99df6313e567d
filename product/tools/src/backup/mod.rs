//! `flotilla backup`: copies each shard of a cluster while the cluster keeps serving.
//!
//! Any replica can supply a shard, as a snapshot file. A snapshot is the state at one applied
//! index, so it contains nothing uncommitted. This index is at least the highest log index that a
//! majority of the shard's voters reported after the backup began. Every write acknowledged by then
//! is in the log of one of these voters, and therefore in the snapshot. Each snapshot is read back
//! from disk and verified before the next shard is requested. Several data shards are copied
//! from their leaders instead, whose snapshots are of one moment (`cut`). So is a single one if the
//! metadata changes during its copy.
//!
//! Without a majority, `from_data` makes the same files from the directories of stopped nodes.
//!
//! The order of a backup is: the data shards, the meta shard, and last the manifest.
//! [`run`] also passes the flags for archives on to `crate::archive`. The archiver takes its bases
//! with `take`, and `export` and `compare` use `copy_data`.

mod check;
mod compat;
mod cut;
mod effects;
mod fetch;
mod folder;
mod from_data;
mod manifest;
mod owners;
mod users;

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use flotilla_cli::login::{self, Login};
use flotilla_cli::progress::{Progress, mib};
use flotilla_kv::Metadata;
use flotilla_node::Gate;
use flotilla_resp::Value;
use flotilla_server::{utc, wall_ms};
use flotilla_shard::META;

use self::check::Verified;
use self::cut::{Cut, Indexes};
use self::fetch::{Refused, SnapshotRequest, fetch};
use self::folder::{Folder, settle};
use crate::archive::{self, store::Store, store::is_url};
use crate::arguments::Backup;
use crate::patience::{Attempts, PATIENCE};
use crate::sharding;
use crate::status::{IF_MAJORITY_IS_LOST, look_at_founded, table};
use crate::view::{ClusterView, NodeView, ReplicaView, ShardView};

pub(crate) use self::check::{check, read_through};
pub(crate) use self::effects::last_effects;
pub(crate) use self::manifest::{FILE as MANIFEST, Manifest, ShardCopy};
pub(crate) use self::users::{RestoredMetadata, User, read_meta, read_metadata};

/// The maximum number of cuts per backup (`cut.rs`). A cut is lost if any of its nodes
/// fails, and the backup then makes another.
const CUTS_MAX: usize = 4;
/// The timeout for checking the user's permissions.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// The time by which a node's HTTP port may lag behind an ACL change. A later denial is final.
const USERS_LAG: Duration = Duration::from_secs(2);
/// After a signal, the store gets this time to abort an upload.
const ABORT_WITHIN: Duration = Duration::from_secs(5);
/// The most warnings that are printed; the manifest has all.
const WARNINGS_SHOWN: usize = 300;
/// The advice after a node has refused the user.
const REQUIRED_PERMISSIONS: &str = "a backup needs a user (--user, --password-file) with these \
    ACL rules: +flotilla|status +dump %R~* +function|list +function|dump +psync +acl|list \
    +client|pause";

/// The prefix of the marker key that exists in a cluster during a restore. The backup's id follows
/// the prefix. The hash tag keeps the key in a fixed slot, and a backup copies that slot's shard
/// first. If that shard has no marker, any restore ended before the other shards are copied.
pub(crate) const RESTORE_MARKER_PREFIX: &[u8] = b"{flotilla.restore}:";

/// The use of a backup.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    /// A backup of its own.
    Single,
    /// The base of an archive. A base always has the meta shard, whose index and clock tell the
    /// base's position in the stream of changes.
    Base,
}

/// Runs the subcommand.
pub fn run(backup: &Backup) -> anyhow::Result<ExitCode> {
    let mut progress = Progress::new();
    if let Some(place) = &backup.list {
        let reads_all = false;
        return archive::report(&Store::open(place)?, reads_all, backup.json);
    } else if let Some(place) = &backup.verify {
        let store = Store::open(place)?;
        if backup.drill {
            return crate::restore::drill(&store, backup.json).map(|()| ExitCode::SUCCESS);
        } else if archive::is_archive(&store)? {
            let reads_all = true;
            return archive::report(&store, reads_all, backup.json);
        }
        let manifest = check(&store.fetch_backup("", &mut progress)?.directory, &mut progress)?;
        return print(&manifest, place, backup.json).map(|()| ExitCode::SUCCESS);
    }
    let to = backup.to.as_deref().context("--to is missing")?;
    if backup.follow {
        return archive::follow(backup, to).map(|()| ExitCode::SUCCESS);
    }
    let manifest = if is_url(to) {
        let store = Arc::new(Store::open(to)?);
        let is_used = archive::is_archive(&store)? || store.get(MANIFEST)?.is_some();
        ensure!(!is_used, "{} holds a backup or an archive: choose another path", store.shown);
        // The files are verified on the local disk, and only then uploaded.
        let copy = tempfile::tempdir().with_context(crate::migrate::temporary_trouble)?;
        let manifest = write(backup, copy.path(), &mut progress)?;
        progress.begin("uploading");
        let interrupted = Arc::clone(&store);
        let directory = copy.path().to_owned();
        // A store charges for the parts of an open upload.
        flotilla_cli::signals::on_end(move || {
            interrupted.end_within(ABORT_WITHIN);
            _ = interrupted.abort_upload(&directory);
        })?;
        store.put_backup(copy.path(), "")?;
        manifest
    } else {
        write(backup, to, &mut progress)?
    };
    let state = if manifest.warnings.is_empty() { "complete" } else { "written, with warnings" };
    progress.say(&format!("the backup in {} is {state}", to.display()));
    print(&manifest, to, backup.json).map(|()| ExitCode::SUCCESS)
}

/// Writes a backup of a cluster, or of data directories, into a directory.
fn write(backup: &Backup, to: &Path, progress: &mut Progress) -> anyhow::Result<Manifest> {
    if backup.from_data.is_empty() {
        let login = backup.login.read()?;
        return take(&backup.at, login, to, backup.mib_per_second, Purpose::Single, progress);
    }
    let (folder, manifest) = from_data::copy(backup, to, progress)?;
    finish(folder, manifest)
}

/// Writes a backup of a running cluster into a directory.
pub(crate) fn take(
    at: &str,
    login: Login,
    to: &Path,
    mib_per_second: u64,
    purpose: Purpose,
    progress: &mut Progress,
) -> anyhow::Result<Manifest> {
    let view = check_permissions(at, &login)?;
    let folder = Folder::begin(to)?;
    let task = Task::new(&view, at, login, &folder, mib_per_second);
    let mut manifest = task.copy_consistently(&view, progress)?;
    match purpose {
        Purpose::Single => users::keep_if_any(&folder, &mut manifest)?,
        // A restore relies on a copy that is later than the data.
        Purpose::Base => _ = task.copy_meta(&Cut::default(), &mut manifest, progress)?,
    }
    manifest.settings = Some(view.settings);
    finish(folder, manifest)
}

/// Looks at a cluster, and fails if the user evidently may not copy it.
pub(crate) fn check_permissions(at: &str, login: &Login) -> anyhow::Result<ClusterView> {
    let view = look_at_founded(at, login).map_err(with_advice)?;
    check_metadata_permissions(&view, login).map(|()| view)
}

/// Seals the manifest and writes it, which completes the backup.
fn finish(folder: Folder, manifest: Manifest) -> anyhow::Result<Manifest> {
    let manifest = manifest.sealed()?;
    folder.finish(&manifest.text()?).map(|()| manifest)
}

/// Copies the keys, functions and indexes of a running cluster into a directory, as a backup does.
/// Returns the manifest without writing it, so the directory is no backup.
pub(crate) fn copy_data(
    at: &str,
    login: &Login,
    to: &Path,
    mib_per_second: u64,
    progress: &mut Progress,
) -> anyhow::Result<Manifest> {
    let view = check_permissions(at, login)?;
    let folder = Folder::begin(to)?;
    let task = Task::new(&view, at, login.clone(), &folder, mib_per_second);
    task.copy_consistently(&view, progress)
}

/// A backup in progress.
struct Task<'a> {
    /// The cluster's id.
    cluster: &'a str,
    /// The nodes to ask for the cluster's status, in order, until one answers.
    nodes: Vec<String>,
    login: Login,
    folder: &'a Folder,
    /// The start, from which [`USERS_LAG`] counts.
    began: Instant,
    bytes_per_second: u64,
}

impl<'a> Task<'a> {
    fn new(
        view: &'a ClusterView,
        at: &str,
        login: Login,
        folder: &'a Folder,
        mib_per_second: u64,
    ) -> Self {
        let others = view.nodes.iter().map(|node| node.address.clone()).filter(|it| it != at);
        Self {
            cluster: &view.cluster,
            nodes: std::iter::once(at.to_owned()).chain(others).collect(),
            login,
            folder,
            began: Instant::now(),
            bytes_per_second: mib_per_second << 20,
        }
    }

    /// Copies all shards until the copies are of one moment.
    fn copy_consistently(
        &self,
        view: &ClusterView,
        progress: &mut Progress,
    ) -> anyhow::Result<Manifest> {
        let has_cuts = Gate::Cuts.is_open(view.level);
        copy_with_cuts(
            |cut, began_ms, progress| self.copy_all(view, cut, began_ms, progress),
            |progress| if has_cuts { self.cut(progress) } else { self.cut_in_pause() },
            progress,
        )
    }

    /// The cluster as the first node that answers sees it.
    fn look(&self) -> anyhow::Result<ClusterView> {
        let mut reasons = Vec::new();
        for node in &self.nodes {
            match look_at_founded(node, &self.login) {
                Ok(view) if view.cluster == self.cluster => return Ok(view),
                Ok(_) => reasons.push(format!("{node} now belongs to another cluster")),
                Err(error) if error.is::<login::Refused>() => return Err(error),
                Err(error) => reasons.push(format!("{error:#}")),
            }
        }
        bail!("{}", reasons.join("; "))
    }

    /// Copies all shards one by one, using the cut's snapshots if there are any. Returns
    /// `None` as soon as the copies may be of different moments.
    fn copy_all(
        &self,
        view: &ClusterView,
        cut: &Cut,
        began_ms: u64,
        progress: &mut Progress,
    ) -> anyhow::Result<Option<Manifest>> {
        // The hash seed comes from the snapshots, below.
        let mut manifest = Manifest::new(&view.cluster, &random_id()?, 0, began_ms);
        let mut seeds = Vec::new();
        let shards = self.shards_to_copy(view, cut);
        // A single shard is always consistent.
        let may_split = shards.len() > 1;
        let has_cuts = Gate::Cuts.is_open(view.level);
        let needs_cut = may_split && has_cuts;
        if needs_cut && cut.indexes.is_empty() {
            return Ok(None);
        }
        // Without a cut, the metadata must be the same before and after the data.
        let mut version_before = None;
        if has_cuts && cut.indexes.is_empty() {
            version_before = Some(self.copy_meta(cut, &mut manifest, progress)?);
        }
        let mut indexes = Indexes::new();
        for shard in shards {
            let (copy, verified) = self.copy(shard, cut, progress)?;
            indexes.insert(shard, copy.index);
            // A node may have lost its snapshot of the cut. Below level 6, copies at other indexes
            // may still pass the check, in which an error counts as a no.
            let is_of_cut = indexes.iter().all(|(of, at)| cut.indexes.get(of) == Some(at));
            let is_consistent = || !needs_cut && self.are_consistent(&indexes).unwrap_or(false);
            if may_split && !is_of_cut && !is_consistent() {
                return Ok(None);
            }
            progress.say(&format!(
                "shard {}: {} keys at index {}, {}, from {}",
                copy.shard,
                copy.keys,
                copy.index,
                moment(&copy),
                copy.node
            ));
            for warning in verified.warnings() {
                progress.say(&warning);
                manifest.warnings.push(warning);
            }
            seeds.push(verified.audited.hash_seed);
            manifest.shards.push(copy);
        }
        let version = self.copy_meta(cut, &mut manifest, progress)?;
        if version_before.is_some_and(|before| before != version) {
            return Ok(None);
        }
        if has_cuts && !cut.indexes.is_empty() {
            indexes.extend(manifest.users.iter().map(|meta| (META.0, meta.index)));
            if indexes != cut.indexes {
                return Ok(None);
            }
        }
        // Keys may have moved to a shard that was added after the listing.
        if indexes != cut.indexes && !self.has_all_shards(&indexes).unwrap_or(false) {
            return Ok(None);
        }
        let seed = *seeds.first().context("the cluster has no shard with keys")?;
        if seeds.iter().any(|other| *other != seed) {
            bail!(
                "the shard snapshots have different hash seeds: they come from different clusters"
            );
        }
        manifest.shards.sort_by_key(|copy| copy.shard);
        check::check_slots(&manifest)?;
        manifest.hash_seed = manifest::hex(seed);
        Ok(Some(manifest))
    }

    /// The data shards, beginning with the owner of [`RESTORE_MARKER_PREFIX`]. A cut may know
    /// shards that were added after `view`.
    fn shards_to_copy(&self, view: &ClusterView, cut: &Cut) -> Vec<u32> {
        let listed = view.shards.iter().map(|shard| shard.id).chain(cut.indexes.keys().copied());
        let mut shards: Vec<u32> = listed.filter(|shard| *shard != META.0).collect();
        // Only the full map has the pinned prefixes, which may override a key's slot.
        let report = view.has_moved_keys().then(|| sharding::report(view, &self.login).ok());
        let map = report.flatten().map(|it| it.sharding.map).or_else(|| view.slot_map().ok());
        // Without a map, the shards are copied in the order of their numbers.
        let marked = map.and_then(|map| map.owner_of(RESTORE_MARKER_PREFIX)).map(|shard| shard.0);
        shards.sort_by_key(|shard| (Some(*shard) != marked, *shard));
        shards.dedup();
        shards
    }

    /// Copies the meta shard and its functions into the manifest, and notes the time as the
    /// backup's end. Returns the version of the metadata.
    fn copy_meta(
        &self,
        cut: &Cut,
        manifest: &mut Manifest,
        progress: &mut Progress,
    ) -> anyhow::Result<u64> {
        let (copy, verified) = self.copy(META.0, cut, progress)?;
        let meta = users::load(self.folder.path(), &copy.file, verified.audited.hash_seed)?;
        manifest.functions.clear();
        users::add_functions(&meta, manifest)?;
        manifest.users = Some(copy);
        manifest.ended = utc(wall_ms());
        Ok(meta.metadata().map_or(0, Metadata::total_version))
    }

    /// Copies a shard from the first replica whose snapshot passes verification. Retries for a
    /// minute, unless another backup is in progress.
    fn copy(
        &self,
        shard: u32,
        cut: &Cut,
        progress: &mut Progress,
    ) -> anyhow::Result<(ShardCopy, Verified)> {
        let attempts = Attempts::within(PATIENCE);
        // The least index of the copy. Without a cut, the first attempt sets it.
        let mut from = cut.indexes.get(&shard).copied().unwrap_or(u64::MAX);
        let first = cut.nodes.get(&shard).copied();
        loop {
            let (busy, reasons) = match self.attempt(shard, first, &mut from, progress)? {
                Attempt::Copied(copied) => return Ok(*copied),
                Attempt::NotNow { busy, reasons } => (busy, reasons.join("; ")),
            };
            // Another backup may take any time, so this one does not wait for its end.
            if busy || !attempts.await_next() {
                bail!("shard {shard} can't be copied: {reasons}");
            }
            progress.show(|| format!("shard {shard}: waiting, since {reasons}"));
        }
    }

    /// Tries each replica once, starting with the one on node `first`, and lowers `from`.
    ///
    /// The lowest index that any attempt has required is sufficient, since each one covers the
    /// writes from before the backup. A higher one may never be reached: a log can lose entries
    /// that were not committed.
    fn attempt(
        &self,
        shard: u32,
        first: Option<u32>,
        from: &mut u64,
        progress: &mut Progress,
    ) -> anyhow::Result<Attempt> {
        let not_now = |reasons| Ok(Attempt::NotNow { busy: false, reasons });
        let view = match self.look() {
            Ok(view) => view,
            Err(error) if error.is::<login::Refused>() => return Err(with_advice(error)),
            Err(error) => return not_now(vec![format!("{error:#}")]),
        };
        let mut sources = match Sources::of(&view, shard) {
            Ok(sources) => sources,
            Err(reason) => return not_now(vec![reason]),
        };
        *from = sources.from.min(*from);
        sources.nodes.sort_by_key(|node| Some(node.id) != first);
        let mut busy = false;
        let mut reasons = Vec::new();
        for node in sources.nodes {
            match self.copy_from(node, shard, *from, progress)? {
                Ok(copied) => return Ok(Attempt::Copied(Box::new(copied))),
                Err(Refused::Busy) => {
                    busy = true;
                    reasons.push(format!("another backup is in progress on {}", node.address));
                }
                Err(Refused::Denied(why)) if self.began.elapsed() >= USERS_LAG => {
                    bail!(
                        "{} denied the backup of shard {shard}: {why}; {REQUIRED_PERMISSIONS}",
                        node.address
                    )
                }
                Err(Refused::Failed(why) | Refused::Denied(why)) => {
                    reasons.push(format!("{}: {why}", node.address));
                }
            }
        }
        Ok(Attempt::NotNow { busy, reasons })
    }

    /// Copies a shard from a node and verifies the copy. The inner error says why this node
    /// supplied no copy; the outer error is fatal.
    fn copy_from(
        &self,
        node: &NodeView,
        shard: u32,
        from: u64,
        progress: &mut Progress,
    ) -> anyhow::Result<Result<(ShardCopy, Verified), Refused>> {
        let name = format!("shard-{shard}.snap");
        let mut file = self.folder.create(&name)?;
        let at = node.http_address();
        let bytes_per_second = self.bytes_per_second;
        let wanted = SnapshotRequest { at: &at, login: &self.login, shard, from, bytes_per_second };
        let address = &node.address;
        progress.begin(&format!("shard {shard}: {address} is taking a snapshot"));
        let fetched = fetch(wanted, &mut file, &mut |come, all| {
            progress.show(|| {
                format!("shard {shard}: {} of at most {}, {address}", mib(come), mib(all))
            });
        })?;
        if let Err(refused) = fetched {
            return Ok(Err(refused));
        }
        let file = effects::strip(self.folder, &name, file)?;
        let verified = match read_back(self.folder, &name, file, progress)? {
            Ok(read) => read,
            Err(error) => {
                progress
                    .say(&format!("shard {shard}: the copy from {address} is unusable: {error:#}"));
                return Ok(Err(Refused::Failed(format!("{error:#}"))));
            }
        };
        let Verified { file, audited, .. } = &verified;
        if file.shard.0 != shard || audited.applied_index < from {
            let other =
                format!("the node sent shard {} at index {}", file.shard, audited.applied_index);
            return Ok(Err(Refused::Failed(other)));
        }
        self.folder.keep(&name)?;
        Ok(Ok((verified.copy(address), verified)))
    }
}

/// Repeats `copy` until it returns a manifest, with a new cut for each repetition. `copy` gets the
/// cut, and the time up to which the copies have all acknowledged writes.
fn copy_with_cuts(
    mut copy: impl FnMut(&Cut, u64, &mut Progress) -> anyhow::Result<Option<Manifest>>,
    mut make_cut: impl FnMut(&mut Progress) -> anyhow::Result<Cut>,
    progress: &mut Progress,
) -> anyhow::Result<Manifest> {
    // The first attempt has no cut, which a single shard does not need.
    let mut cut = Cut::default();
    // The manifest promises the writes up to this time, which must precede a cut's snapshots.
    let mut began_ms = wall_ms();
    for _ in 0..=CUTS_MAX {
        if let Some(manifest) = copy(&cut, began_ms, progress)? {
            return Ok(manifest);
        }
        progress.say("all shards are copied at one moment");
        began_ms = wall_ms();
        cut = make_cut(progress)?;
    }
    bail!("nodes lost their snapshots {CUTS_MAX} times: try again when all nodes are up")
}

/// Syncs the temporary file of `name`, and verifies its contents on disk. The inner error says why
/// the file is damaged; the outer error is fatal. A shard with the marker of an unfinished restore
/// is fatal too, since the cluster has only a part of its keys.
fn read_back(
    folder: &Folder,
    name: &str,
    file: File,
    progress: &mut Progress,
) -> anyhow::Result<anyhow::Result<Verified>> {
    let part = settle(name, file)?;
    let mut marker = None;
    let mut on_chunk = |read, all| {
        progress.show(|| format!("{name}: verified chunk {read} of {all}"));
    };
    let mut read = read_through(folder.path(), &part, &mut on_chunk, &mut |item| {
        if item.key().starts_with(RESTORE_MARKER_PREFIX) {
            marker = Some(String::from_utf8_lossy(item.key()).into_owned());
        }
        Ok(())
    });
    // A key of a damaged file proves nothing.
    if read.is_ok()
        && let Some(marker) = marker
    {
        bail!(
            "a restore into this cluster is unfinished: complete it first or, if the data is \
             correct as it is, delete the key '{marker}'"
        );
    }
    // The manifest must have the final name, and not the temporary one.
    if let Ok(verified) = &mut read {
        name.clone_into(&mut verified.file.name);
    }
    Ok(read)
}

/// Fails before any shard is copied if the user lacks permission to copy the functions or the
/// users. Ignores other errors, which may clear up before these are copied.
fn check_metadata_permissions(view: &ClusterView, login: &Login) -> anyhow::Result<()> {
    let connect = |node: &NodeView| login.connect(&node.address, CHECK_TIMEOUT).ok();
    let Some(mut client) = view.nodes.iter().find_map(connect) else { return Ok(()) };
    if let Err(error) = functions(&mut |words| client.command(words))
        && error.is::<login::Refused>()
    {
        return Err(with_advice(error));
    }
    match client.command(&[b"ACL", b"LIST"]) {
        Ok(Value::Error(text)) if text.starts_with("NOPERM ") => {
            bail!("the cluster denied ACL LIST: {text}; {REQUIRED_PERMISSIONS}")
        }
        _ => Ok(()),
    }
}

/// The payload of `FUNCTION DUMP`, if there are libraries. The first release has neither libraries
/// nor the command.
fn functions(
    ask: &mut impl FnMut(&[&[u8]]) -> anyhow::Result<Value>,
) -> anyhow::Result<Option<Vec<u8>>> {
    let mut function = |verb: &str| match ask(&[b"FUNCTION", verb.as_bytes()])? {
        Value::Error(text) if text.starts_with("NOPERM ") => {
            bail!(login::Refused(format!("the cluster denied FUNCTION {verb}: {text}")))
        }
        reply => Ok(reply),
    };
    match function("LIST")? {
        Value::Array(libraries) if libraries.is_empty() => Ok(None),
        Value::Array(_) => match function("DUMP")? {
            Value::Bulk(payload) => Ok(Some(payload)),
            other => bail!("the functions can't be copied: {other:?}"),
        },
        Value::Error(_) => Ok(None),
        other => bail!("the functions can't be listed: {other:?}"),
    }
}

/// Appends the permissions that a backup needs to an access-denied error.
fn with_advice(error: anyhow::Error) -> anyhow::Error {
    if error.is::<login::Refused>() { anyhow!("{error:#}; {REQUIRED_PERMISSIONS}") } else { error }
}

/// The result of trying each replica of a shard.
enum Attempt {
    /// The copy's description, and the result of its verification.
    Copied(Box<(ShardCopy, Verified)>),
    NotNow {
        /// Whether another backup is in progress on one of the nodes.
        busy: bool,
        reasons: Vec<String>,
    },
}

/// The nodes from which a shard can be copied.
struct Sources<'a> {
    /// The nodes with a replica and an HTTP port. The leader comes last, since it has the most
    /// work.
    nodes: Vec<&'a NodeView>,
    /// The minimum index of a copy.
    from: u64,
}

impl<'a> Sources<'a> {
    /// Finds the sources in the current view. The error explains why the shard can't be copied now.
    fn of(view: &'a ClusterView, shard: u32) -> Result<Self, String> {
        let found = view.shards.iter().find(|found| found.id == shard);
        let found = found.ok_or("no node that answered knows the shard")?;
        let voters = found.replicas.iter().filter(|replica| replica.voter);
        // A new replica on an empty disk is still a learner, and its log proves nothing.
        let heard = answering(found).filter(|it| it.voter && it.role != "learner").count();
        if heard <= voters.count() / 2 {
            return Err(format!(
                "only {heard} of the shard's voters answer, not a majority; {IF_MAJORITY_IS_LOST}"
            ));
        }
        // Each committed entry is durable on a majority, and so on one of the voters that answer.
        let from = answering(found).map(|replica| replica.durable).max().unwrap_or(0);
        let mut nodes: Vec<_> = answering(found)
            .filter_map(|replica| view.nodes.iter().find(|node| node.id == replica.node))
            .filter(|node| node.http_port != 0)
            .collect();
        if nodes.is_empty() {
            return Err("no replica's node has an HTTP port, which backups need".to_owned());
        }
        nodes.sort_by_key(|node| leads(found, node));
        Ok(Self { nodes, from })
    }
}

/// The replicas of a shard whose nodes have answered.
fn answering(shard: &ShardView) -> impl Iterator<Item = &ReplicaView> {
    shard.replicas.iter().filter(|replica| replica.role != "unknown")
}

fn leads(shard: &ShardView, node: &NodeView) -> bool {
    shard.leader == Some(node.id)
}

/// 32 random hex digits.
pub(crate) fn random_id() -> anyhow::Result<String> {
    let mut bytes = [0; 16];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())
        .context("can't get random numbers")?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

/// The time of a copy, for messages.
fn moment(copy: &ShardCopy) -> &str {
    if copy.clock.is_empty() { "nothing written yet" } else { &copy.clock }
}

/// Prints a summary of a backup, or its manifest as JSON.
fn print(manifest: &Manifest, directory: &Path, as_json: bool) -> anyhow::Result<()> {
    if as_json {
        std::io::stdout().lock().write_all(manifest.text()?.as_bytes())?;
        return Ok(());
    }
    let mut table = table(["shard", "slots", "index", "clock", "keys", "bytes", "file", "size"]);
    for shard in &manifest.shards {
        table.add_row([
            shard.shard.to_string(),
            shard.slots()?.len().to_string(),
            shard.index.to_string(),
            moment(shard).to_owned(),
            shard.keys.to_string(),
            shard.bytes.to_string(),
            shard.file.clone(),
            mib(shard.file_bytes),
        ]);
    }
    let totals = manifest.totals()?;
    let mut out = std::io::stdout().lock();
    writeln!(
        out,
        "backup {} of cluster {}, begun {}, in {}\n\n{table}\n\n{} keys, {} of keys and values, \
         digest {}",
        manifest.id,
        manifest.cluster,
        manifest.began,
        directory.display(),
        totals.keys,
        mib(totals.bytes),
        manifest::hex(totals.digest),
    )?;
    write!(out, "{}", warnings(manifest))?;
    Ok(())
}

/// The warnings of a backup as a paragraph; empty if there are none.
pub(crate) fn warnings(manifest: &Manifest) -> String {
    let mut lines: Vec<_> = manifest.warnings.iter().map(String::as_str).collect();
    let rest = lines.len().saturating_sub(WARNINGS_SHOWN);
    let more = format!("and {rest} more lines in {}", manifest::FILE);
    lines.truncate(WARNINGS_SHOWN);
    if rest > 0 {
        lines.push(&more);
    }
    if lines.is_empty() {
        return String::new();
    }
    format!("\nThis backup has warnings:\n  {}\n", lines.join("\n  "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_time_precedes_the_snapshots_of_a_cut() {
        let mut snapshots_ms = 0;
        let manifest = copy_with_cuts(
            |cut, began_ms, _| {
                let has_cut = !cut.indexes.is_empty();
                Ok(has_cut.then(|| Manifest::new("c1", "b1", 0, began_ms)))
            },
            |_| {
                snapshots_ms = wall_ms();
                // A cut ends some time after its snapshots have begun.
                while wall_ms() == snapshots_ms {
                    std::thread::yield_now();
                }
                let mut cut = Cut::default();
                cut.indexes.insert(1, 7);
                Ok(cut)
            },
            &mut Progress::new(),
        );
        let began = manifest.expect("the copy of the cut is consistent").began;
        assert!(began <= utc(snapshots_ms), "{began} is after {}", utc(snapshots_ms));
    }
}
