//! `flotilla import --follow`: copies a server or Redis Cluster, and applies later writes (P31).
//!
//! The importer is a replica of each master. [`link`] spools a master's stream to disk, [`stream`]
//! cuts it into transactions, and [`marker`] commits them together with the master's offset.
//! [`cut_over`] ends all this from another process.
//!
//! The marker is a key of the cluster, which meanwhile refuses all other writes of the import's
//! keys. With `--match` or `--db`, those are the [`selected`] keys. The importer resumes at the
//! marker's offsets if every master can continue there. Otherwise it makes a new *copy*: it loads
//! all masters' snapshots over the cluster's keys, without the [`surplus`].
//!
//! | error | the importer |
//! |---|---|
//! | `Interrupted`, `NoReplication` | connects again, and resumes |
//! | `NeedsCopy` | makes a new copy |
//! | `StrayKey` | tries the copy again, after a growing pause |
//! | any other, and any before it has claimed the cluster | ends |
//!
//! `stream.rs` cuts the source's stream into units. The importer *claims* the cluster by reserving
//! its writes and writing the marker. A *stray key* is a key in the snapshot of a master that does
//! not own its slot. The cut-over waits for quiet [`checks`].
//!
//! # Invariants
//! - No write of the source is applied twice, and no transaction of the source is split.
//! - A new copy never replaces keys that the source may have lost, unless `--replace` is given.
//! - The cluster is never emptied for a new copy, and no key outside the selection is changed.
//! - Stream number `n` belongs to `sources[n]` of the marker, in the order of the masters'
//!   addresses.

pub(super) mod changes;
mod checks;
pub(super) mod cut_over;
mod failover;
mod indexes;
mod link;
pub(super) mod marker;
mod selected;
mod stream;
mod surplus;
mod writers;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use flotilla_cli::progress::{Progress, mib};
use flotilla_kv::ArgsBuf;

use self::failover::Peers;
use self::indexes::Mirror;
use self::marker::{IsCutOver, Position, Rejected, Standby, Superseded};
use self::stream::{NeedsCopy, Stream, Unit};
use super::dataset::Dataset;
use super::filter::hash_of;
use super::findings::{Skip, Unsupported};
use super::import::{Import, Target};
use super::live::{Connection, Live, Masters, Offsets, PsyncReply, receive_file};
use super::ownership::check_snapshot;
use super::replay::BLESSING_IS_LOST;
use super::skipped::{reject, swaps_unsupported, uses_unsupported};
use super::users;
use crate::indexes::Names;
use crate::selection::Selection;

/// The interval at which the importer measures its lag, and stores it.
const CHECK_EVERY: Duration = Duration::from_millis(400);
const RECONNECT_EVERY: Duration = Duration::from_millis(500);
/// After each snapshot with a stray key, the pause doubles up to this time. The key may stay for
/// good, and each copy burdens the source.
const STRAY_KEY_PAUSE_MAX: Duration = Duration::from_mins(5);
const IS_REPLICA: &str = "the source is a replica: start the import with its master's URL";
/// A new copy of a Redis Cluster waits until no slot has moved for this long.
const SETTLED_AFTER: Duration = Duration::from_secs(3);

/// The context of a failure of the source, after which the importer connects again.
#[derive(Debug, thiserror::Error)]
#[error("can't follow the source")]
struct Interrupted;

/// The context of a snapshot that has a key of another master's slot.
#[derive(Debug, thiserror::Error)]
#[error("can't copy the source")]
struct StrayKey;

/// The source's host hides `PSYNC`.
#[derive(Debug, thiserror::Error)]
#[error("the source rejects PSYNC ({0})")]
struct NoReplication(String);

/// The state of `import --follow`.
struct Importer<'a> {
    import: &'a Import,
    source: Live,
    cluster: Standby,
    selection: Rc<Selection>,
    /// The keys that were named as left out of the copy, or for a skipped write.
    unsupported: Unsupported,
    mirror: Mirror,
    /// The servers around each master, by the master's replication id.
    peers: BTreeMap<String, Peers>,
    failovers_checked_at: Instant,
    /// The time of the last batch with a write that is certainly a client's.
    client_wrote_at: Option<Instant>,
    progress: Progress,
    /// The last warning, which is not repeated.
    warned: String,
}

/// Follows the source until the cut-over.
pub(super) fn run(import: &Import) -> anyhow::Result<ExitCode> {
    let source = import.from.only_server()?;
    // A wrong URL must fail at once, and not be retried.
    source.masters().context(Interrupted)?;
    let cluster = Standby::connect(import)?;
    let selection = cluster.selection.clone();
    let unsupported = Unsupported::new(selection.clone());
    let progress = Progress::new();
    let mut importer = Importer {
        import,
        source,
        cluster,
        selection,
        client_wrote_at: None,
        unsupported,
        mirror: Mirror::default(),
        peers: BTreeMap::new(),
        failovers_checked_at: Instant::now(),
        progress,
        warned: String::new(),
    };
    let Err(end) = importer.follow_for_ever();
    let is_claimed = importer.cluster.is_claimed();
    if end.is::<IsCutOver>() {
        importer.progress.say("the cluster has cut over, and takes writes");
        Ok(ExitCode::SUCCESS)
    } else if is_claimed && !end.is::<Superseded>() {
        bail!(
            "{end:#}. The import's keys stay read-only: start the import again, or end it with \
             `flotilla import --cut-over --force`"
        )
    } else if end.is::<NoReplication>() {
        // The import fails whatever that copy lacks.
        _ = import.copy_once()?;
        bail!(
            "{end}, so the keys were copied once, and later writes are not followed. Stop the \
             writers, delete the copied keys, and import again without --follow"
        )
    } else {
        Err(end)
    }
}

impl Importer<'_> {
    /// Follows the source, and begins again after each of its failures. Returns only with an error,
    /// which includes the cut-over.
    fn follow_for_ever(&mut self) -> anyhow::Result<Infallible> {
        // An interrupted import is taken over at once. A new one claims the cluster only when it
        // has the snapshots, so that an early failure leaves the cluster writable.
        if self.cluster.has_marker()? {
            self.take_over()?;
        } else {
            self.cluster.check_empty(self.import.replace)?;
        }
        let mut may_resume = true;
        let mut pause = RECONNECT_EVERY;
        loop {
            let Err(error) = self.follow_masters(may_resume);
            let has_stray_key = error.is::<StrayKey>();
            // A stray key leaves the cluster as much in need of a copy as before.
            if !has_stray_key {
                may_resume = !error.is::<NeedsCopy>();
            }
            let is_of_source =
                has_stray_key || error.is::<Interrupted>() || error.is::<NoReplication>();
            // Before the claim, the cluster is untouched, and any error ends the import. Afterwards
            // the loop goes on for a failure of the source, or for `NeedsCopy`, which has cleared
            // `may_resume`.
            if !self.cluster.is_claimed() || (may_resume && !is_of_source) {
                return Err(error);
            }
            if has_stray_key {
                pause = STRAY_KEY_PAUSE_MAX.min(2 * pause);
                self.warn(&format!("{error:#}; trying again in {} s", pause.as_secs()));
            } else {
                pause = RECONNECT_EVERY;
                self.warn(&format!("{error:#}; trying again"));
            }
            // The source may take writes during the pause, so no cut-over may rely on the earlier
            // checks.
            self.cluster.commit(&[], |marker| marker.quiet_checks = 0)?;
            std::thread::sleep(pause);
        }
    }

    /// Continues the import whose marker the cluster has.
    fn take_over(&mut self) -> anyhow::Result<()> {
        // No copy may follow that would bring the users.
        let users = self.import.read_users(&mut self.unsupported)?;
        self.import.skip.check(&self.unsupported)?;
        self.cluster.claim(self.import.replace)?;
        if !self.import.replace {
            self.peers.clone_from(&self.cluster.marker().peers);
        }
        users::copy(&users, &mut self.cluster.pipe, &mut self.progress)
    }

    /// Follows the present masters until one of them fails or is replaced.
    fn follow_masters(&mut self, may_resume: bool) -> anyhow::Result<Infallible> {
        let masters = self.settled_masters(may_resume).context(Interrupted)?;
        let mut streams = self.connect(&masters, may_resume)?;
        assert_eq!(streams.len(), self.cluster.marker().sources.len(), "each stream has an offset");
        self.mirror_indexes()?;
        self.progress.say("following the source; `flotilla import --cut-over` ends the import");
        self.warned.clear();
        let mut checked_at = Instant::now();
        // The source's failure, which ends the loop only when the spooled writes are applied.
        let mut failure = None;
        loop {
            let mut is_idle = true;
            let mut is_behind = false;
            let is_due = checked_at.elapsed() >= CHECK_EVERY;
            for (number, stream) in streams.iter_mut().enumerate() {
                let (units, is_full) = stream.next_units(&self.selection)?;
                is_idle &= units.is_empty();
                is_behind |= is_full;
                // The search indexes are copied before the units commit. After the commit, a
                // restarted importer resumes behind these units, and would never learn the names of
                // their aliases.
                if units.iter().any(|unit| unit.changes_indexes) {
                    self.mirror.note(&units);
                    match self.mirror_indexes() {
                        Err(error) if error.is::<Interrupted>() => failure = Some(error),
                        other => other?,
                    }
                }
                if units.iter().any(|unit| unit.blesses) {
                    self.warn(BLESSING_IS_LOST);
                }
                let units = stream.hold_back(units, is_due);
                self.apply(number, &units, stream.is_evicting)?;
                let offset = self.cluster.marker().sources[number].offset;
                failure = failure.or(stream.link.acknowledge(offset).err());
            }
            // The spooled writes go first, since the source's backlog may no longer have them.
            if let Some(failure) = failure.take_if(|_| !is_behind) {
                return Err(failure);
            } else if failure.is_none() && is_due {
                failure = self.check(&masters, &mut streams).err();
                checked_at = Instant::now();
            } else if is_idle {
                std::thread::park_timeout(CHECK_EVERY / 4);
            }
        }
    }

    /// The present masters. Before a new copy of several masters, waits until their slots stay the
    /// same: during a resharding, each slot would cause another copy.
    fn settled_masters(&self, may_resume: bool) -> anyhow::Result<Masters> {
        let mut masters = self.source.masters()?;
        let known = &self.cluster.marker().sources;
        let is_kept = |old: &Position| masters.values().any(|slots| hash_of(slots) == old.slots);
        let mut is_settled = masters.len() == 1 || (may_resume && known.iter().all(is_kept));
        while !is_settled {
            std::thread::sleep(SETTLED_AFTER);
            let present = self.source.masters()?;
            is_settled = present == masters;
            masters = present;
        }
        Ok(masters)
    }

    /// Resumes all streams at their stored offsets, or else makes a new copy.
    fn connect(&mut self, masters: &Masters, may_resume: bool) -> anyhow::Result<Vec<Stream>> {
        let known = self.cluster.marker().sources.clone();
        let mut followed = Vec::new();
        for (address, slots) in masters {
            // A master is known by its slots, since a failover changes its address.
            let known = known.iter().find(|it| may_resume && it.slots == hash_of(slots));
            let known = known.map(|it| self.position_at(address, it)).transpose()?;
            let from = known.as_ref().map(|it| (&it.id[..], it.offset));
            match (self.replicate(masters, address, from)?, known) {
                (PsyncReply::Continue { id, link }, Some(known)) => {
                    let position = Position { id: id.unwrap_or(known.id), ..known };
                    followed.push(self.start(masters, address, link, position)?);
                }
                (answer, _) => {
                    // A new copy replaces all keys, so the streams that have resumed must begin
                    // anew too.
                    followed.clear();
                    followed = self.copy(masters, (address, answer), may_resume)?;
                    break;
                }
            }
        }
        let (streams, positions): (Vec<_>, Vec<_>) = followed.into_iter().unzip();
        self.peers.retain(|id, _| positions.iter().any(|position| position.id == *id));
        self.cluster.commit(&[], |marker| {
            marker.sources = positions;
            marker.former_sources.clear();
            marker.has_info = streams.iter().all(|stream| stream.offsets.has_info);
            marker.peers.clone_from(&self.peers);
        })?;
        Ok(streams)
    }

    /// The position at which the server at `address` should continue a stream. After a failover,
    /// the old master goes on to send pings and messages, which its successor has never had.
    fn position_at(&self, address: &str, known: &Position) -> anyhow::Result<Position> {
        let server = self.source.offsets(address).context(Interrupted)?;
        let offset = match server.promoted_at(&known.id) {
            Some(end) if end >= known.needed_offset() => end.min(known.offset),
            _ => known.offset,
        };
        Ok(Position { offset, ..known.clone() })
    }

    /// Copies all masters, of which one has answered already. A master closes a link that nobody
    /// reads, so the next one is asked only when the last snapshot has arrived.
    fn copy(
        &mut self,
        masters: &Masters,
        (first, answer): (&String, PsyncReply),
        has_tried_to_resume: bool,
    ) -> anyhow::Result<Vec<(Stream, Position)>> {
        let servers = masters.keys().map(|address| self.source.offsets(address));
        let servers: Vec<_> = servers.collect::<Result<_, _>>().context(Interrupted)?;
        self.admit_copy(&servers, has_tried_to_resume)?;
        let mut answer = Some(answer);
        let mut followed = BTreeMap::new();
        let mut files = Vec::new();
        for address in [first].into_iter().chain(masters.keys().filter(|it| *it != first)) {
            let answer =
                answer.take().map_or_else(|| self.replicate(masters, address, None), Ok)?;
            let PsyncReply::Snapshot { id, offset, mut link } = answer else {
                bail!("{address} has sent no snapshot")
            };
            let file = receive_file(address, &mut link, &mut self.progress);
            let file = file.context(Interrupted)?;
            let slots = hash_of(&masters[address]);
            let position = Position { slots, id, offset, database: 0, written: Some(offset) };
            // The stream is spooled from here on, while the snapshots are verified and loaded.
            followed.insert(address, self.start(masters, address, link, position)?);
            if masters.len() > 1 {
                check_snapshot(&file, &masters[address]).context(StrayKey)?;
            }
            files.push(vec![file]);
        }
        let ask_server =
            &|candidates: &Names| Ok(vec![self.source.indexes(candidates).context(Interrupted)?]);
        let dataset =
            self.import.verify(&files, &self.selection, ask_server, &mut self.progress)?;
        let is_new = !self.cluster.is_claimed() && !self.import.replace;
        self.import.make_room(&dataset, is_new, &mut self.progress)?;
        self.replace_keys(&dataset)?;
        self.unsupported = dataset.unsupported;
        self.mirror.note_copy(dataset.modules);
        self.mirror_indexes()?;
        Ok(followed.into_values().collect())
    }

    /// Sends `PSYNC` to a master, to resume after a replication id and offset, or else for a
    /// snapshot.
    fn replicate(
        &self,
        masters: &Masters,
        address: &str,
        from: Option<(&str, u64)>,
    ) -> anyhow::Result<PsyncReply> {
        match self.source.replicate(address, masters.len() > 1, from).context(Interrupted)? {
            PsyncReply::Rejected(error) => bail!(NoReplication(error)),
            answer => Ok(answer),
        }
    }

    /// Begins to spool a master's stream, and notes the master's replicas.
    fn start(
        &mut self,
        masters: &Masters,
        address: &str,
        link: Connection,
        position: Position,
    ) -> anyhow::Result<(Stream, Position)> {
        let offsets = self.source.offsets(address).context(Interrupted)?;
        self.peers.entry(position.id.clone()).or_default().note(&offsets.replicas());
        let slots = (masters.len() > 1).then(|| masters[address].clone());
        Ok((Stream::start(link, offsets, &position, slots), position))
    }

    /// Fails if a source is a replica, or if a new copy could destroy the only remaining one.
    fn admit_copy(&mut self, servers: &[Offsets], has_tried_to_resume: bool) -> anyhow::Result<()> {
        // A replica passes its master's stream on without a `SELECT` of its own, so the database of
        // the first commands would be unknown.
        ensure!(servers.iter().all(Offsets::is_master), IS_REPLICA);
        let marker = self.cluster.marker();
        let known = [&marker.sources[..], &marker.former_sources].concat();
        let is_kept =
            |old: &Position| servers.iter().any(|it| it.continues(&old.id, old.needed_offset()));
        ensure!(
            self.import.replace || known.iter().all(is_kept),
            "the source has restarted, has lost writes, or is another server, so the cluster may \
             have the only copy of some keys. With --replace, a new copy replaces all keys"
        );
        if has_tried_to_resume && !marker.sources.is_empty() {
            self.warn(
                "the source's backlog no longer has the writes since the last offset (see \
                 repl-backlog-size), or its slots have moved: the import begins anew",
            );
        }
        Ok(())
    }

    /// Replaces the cluster's keys with those of the snapshots. The marker has no sources
    /// meanwhile, so an interrupted copy begins anew.
    fn replace_keys(&mut self, dataset: &Dataset) -> anyhow::Result<()> {
        let is_first = !self.cluster.is_claimed();
        if is_first {
            self.cluster.claim(self.import.replace)?;
        }
        // A first copy finds selected keys only with `--replace`.
        let is_empty = is_first && (self.selection.is_all() || !self.import.replace);
        let surplus = if is_empty { None } else { Some(self.find_surplus(dataset)?) };
        if !is_first {
            self.cluster.commit(&[], |marker| {
                marker.former_sources.append(&mut marker.sources);
                marker.copies += 1;
                marker.skipped = 0;
                marker.trouble = None;
            })?;
        }
        let token = self.cluster.marker().token;
        let target = Target::new(self.import, &self.selection, token, is_empty)?;
        let copied = surplus
            .map_or(Ok(()), |surplus| surplus.remove(&mut self.cluster.pipe))
            .and_then(|()| self.import.copy(dataset, target, &mut self.progress));
        // A cut-over or another importer makes the copy fail with a mere write error. An empty
        // commit reads the marker, and fails with the true cause first.
        self.cluster.commit(&[], |_| ()).and(copied)
    }

    fn warn(&mut self, text: &str) {
        if self.warned != text {
            self.progress.say(&format!("warning: {text}"));
            text.clone_into(&mut self.warned);
        }
    }

    /// Commits units of the stream `number` in one transaction, with the offset after them. A
    /// cluster with several shards may take them only apart, so a rejected batch is halved.
    fn apply(&mut self, number: usize, units: &[Unit], is_evicting: bool) -> anyhow::Result<()> {
        let Some(last) = units.last() else { return Ok(()) };
        let refused: Vec<_> = units.iter().flat_map(|unit| &unit.refused).collect();
        for (command, database, reason) in &refused {
            reject(command.as_args(), *database, reason, &mut self.unsupported);
        }
        if !refused.is_empty() {
            self.check_consent(Skip::Writes, "a write of the source", false)?;
        }
        let writes = self.judge(units, is_evicting)?;
        let commands: Vec<_> = units.iter().flat_map(|unit| &unit.commands).collect();
        self.name_dependents(&commands);
        let committed = self.cluster.commit(&commands, |marker| {
            if let Some(write) = units.iter().rfind(|unit| unit.is_write()) {
                marker.sources[number].written = Some(write.end);
            }
            marker.sources[number].offset = last.end;
            marker.sources[number].database = last.database;
            marker.skipped += refused.len() as u64;
            // Expiry and eviction go on in a source without writers, and must not delay a cut-over.
            if writes.are_of_client {
                marker.quiet_checks = 0;
            }
            marker.blocker = writes.example.or(marker.blocker.take());
        });
        match committed {
            Err(error) if error.is::<Rejected>() && units.len() > 1 => units
                .chunks(units.len().div_ceil(2))
                .try_for_each(|half| self.apply(number, half, is_evicting)),
            // One unit can't be split, and nothing of it was applied.
            Err(error) if error.is::<Rejected>() => {
                Err(error.context(NeedsCopy::new("the cluster can't repeat a transaction")))
            }
            other => self.name_failures(other?),
        }
    }

    /// Fails unless the import may leave out `what`, which was just named.
    fn check_consent(&self, kind: Skip, what: &str, is_denied: bool) -> anyhow::Result<()> {
        ensure!(
            self.import.skip.covers(kind, is_denied),
            "{what}, named above, is unsupported; --skip-unsupported={} leaves it out",
            kind.name()
        );
        Ok(())
    }

    /// Names the keys that commands make from keys which are wrong or missing here.
    fn name_dependents(&mut self, commands: &[&ArgsBuf]) {
        for args in commands.iter().map(|command| command.as_args()) {
            let reason = if uses_unsupported(args, &self.unsupported) {
                "a command uses the key together with a key that is named above"
            } else if swaps_unsupported(args, &self.unsupported) {
                "SWAPDB has moved keys that are named above to another database"
            } else {
                continue;
            };
            reject(args, args.database().into(), reason, &mut self.unsupported);
        }
    }

    /// Names the keys of commands that have worked in the source, and have failed here.
    fn name_failures(&mut self, mut failures: Vec<(&ArgsBuf, String)>) -> anyhow::Result<()> {
        // Every master of a Redis Cluster sends the same change of functions.
        let is_cluster = self.cluster.marker().sources.len() > 1;
        failures.retain(|(command, _)| !(is_cluster && stream::changes_functions(command)));
        for (command, error) in &failures {
            let args = command.as_args();
            let reason = format!("a write has failed with {error}");
            reject(args, args.database().into(), &reason, &mut self.unsupported);
        }
        if !failures.is_empty() {
            self.cluster.commit(&[], |marker| marker.skipped += failures.len() as u64)?;
        }
        Ok(())
    }
}

/// Formats a lag.
fn lag(bytes: u64) -> String {
    if bytes < 1 << 20 { format!("{bytes} bytes") } else { mib(bytes) }
}
