//! `flotilla compare --follow`: compares all keys while the source takes writes, and after the
//! cut-over only those that have just changed.
//!
//! The command reads the source's stream by itself, and so knows each key that changes after its
//! snapshot. It compares that snapshot with an export, and then works in rounds:
//!
//! 1. Wait until the importer has applied all writes so far.
//! 2. Compare the keys that have changed before that wait, and not during it, by `DUMP`.
//! 3. A key that differs, and has not changed meanwhile, is a difference.
//!
//! A key that changes all the time waits for the last round, which follows the cut-over. So that
//! round has the keys of the last seconds, however large the data is.
//!
//! # Invariants
//! - Each key was found equal after its last change, or is in one of the sets of [`Rounds`].
//! - After a new copy of the importer, or a gap in the stream, the comparison begins anew.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use flotilla_cli::progress::Progress;

use super::marker::{Marker, Position, Standby};
use super::stream::{NeedsCopy, Stream};
use super::{CHECK_EVERY, Interrupted, RECONNECT_EVERY};
use crate::migrate::compare::{Compare, Outcome, Place};
use crate::migrate::dumps::{self, Verdict};
use crate::migrate::filter::hash_of;
use crate::migrate::live::{Live, Masters, PsyncReply, receive_file};
use crate::migrate::neighbours::libraries_in;
use crate::migrate::ownership::has_key;
use crate::migrate::replay::Step;
use crate::migrate::skipped::{places_of, reject};
use crate::patience::PATIENCE;
use crate::restore::{Pipe, addresses};
use crate::selection::{Selection, selects};

/// The most keys that wait for a round, or differ. They take about a gigabyte.
const KEYS_MAX: usize = 10_000_000;
/// The interval between two looks at the marker.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Once a round's comparison is this short, so will be the one after a cut-over.
const SHORT_ROUND: Duration = Duration::from_secs(1);

/// The state after the comparison of the snapshots.
struct Rounds<'a> {
    source: &'a Live,
    masters: Masters,
    streams: Vec<Stream>,
    cluster: &'a mut Standby,
    selection: &'a Rc<Selection>,
    /// The importer's number of copies at the start.
    copies: u64,
    /// The keys that have changed since the present round began, or since its wait.
    changed: BTreeSet<Place>,
    /// The hashes of the keys that have proved large. A `DUMP` holds the source up, so their next
    /// comparison is the last.
    large: HashSet<u64>,
    differing: BTreeMap<Place, &'static str>,
    outcome: Outcome,
}

/// Compares until the cut-over.
pub(in crate::migrate) fn run(compare: &Compare, flags: &Selection) -> anyhow::Result<Outcome> {
    let source = compare.from.only_server()?;
    source.masters().context(Interrupted)?;
    let login = compare.cluster.login.read()?;
    let pipe = Pipe::new(addresses(&compare.cluster.contact.at, &login)?, login, 0);
    let mut cluster = Standby::over(pipe, 0);
    cluster.find()?.context(
        "the cluster follows no server: start `flotilla import --follow`, or leave out --follow",
    )?;
    let selection = cluster.selection.clone();
    ensure!(flags.is_all() || *flags == *selection, "the import has other keys: {selection}");
    let mut progress = Progress::new();
    loop {
        let rounds = Rounds::begin(compare, &source, &mut cluster, &selection, &mut progress);
        match rounds.and_then(|rounds| rounds.run(&mut progress)) {
            Err(error) if error.is::<NeedsCopy>() || error.is::<Interrupted>() => {
                // Without an import, nothing is gained by waiting for a source.
                if error.is::<Interrupted>() && cluster.read()?.is_none() {
                    return Err(error);
                }
                let cause = error.downcast_ref::<NeedsCopy>().map(|it| it.0.clone());
                let cause = cause.unwrap_or_else(|| format!("{error:#}"));
                progress.say(&format!("warning: the comparison begins anew: {cause}"));
                std::thread::sleep(RECONNECT_EVERY);
            }
            outcome => return outcome,
        }
    }
}

impl<'a> Rounds<'a> {
    /// Compares the source's snapshots with an export that has all their writes.
    fn begin(
        compare: &Compare,
        source: &'a Live,
        cluster: &'a mut Standby,
        selection: &'a Rc<Selection>,
        progress: &mut Progress,
    ) -> anyhow::Result<Self> {
        let copies = await_importer(cluster, progress)?.map_or(0, |marker| marker.copies);
        let masters = source.masters().context(Interrupted)?;
        let mut files = Vec::new();
        let mut streams = Vec::new();
        for address in masters.keys() {
            let offsets = source.offsets(address).context(Interrupted)?;
            ensure!(offsets.has_info, "compare --follow needs the permission +info at the source");
            let reply = source.replicate(address, masters.len() > 1, None).context(Interrupted)?;
            let PsyncReply::Snapshot { id, offset, mut link } = reply else {
                bail!("{address} rejects PSYNC, which compare --follow needs")
            };
            files.push(vec![receive_file(address, &mut link, progress).context(Interrupted)?]);
            let position = Position { slots: 0, id, offset, database: 0, written: None };
            let slots = (masters.len() > 1).then(|| masters[address].clone());
            streams.push(Stream::start(link, offsets, &position, slots));
        }
        await_importer(cluster, progress)?;
        // A key that differs here may have changed between the two snapshots. The rounds decide.
        let mut changed = BTreeSet::new();
        let mut note = |place, _| {
            changed.insert(place);
            check_size(changed.len())
        };
        let outcome = compare.snapshots(&files, selection, &mut note, progress)?;
        let large = HashSet::new();
        let differing = BTreeMap::new();
        Ok(Self {
            source,
            masters,
            streams,
            cluster,
            selection,
            copies,
            changed,
            large,
            differing,
            outcome,
        })
    }

    fn run(mut self, progress: &mut Progress) -> anyhow::Result<Outcome> {
        let mut is_ready = false;
        let mut last_took = Duration::MAX;
        loop {
            self.reconnect()?;
            self.read_streams()?;
            let mut due = std::mem::take(&mut self.changed);
            let marker = await_importer(self.cluster, progress)?;
            self.read_streams()?;
            let Some(marker) = marker else {
                due.append(&mut self.changed);
                return self.finish(due);
            };
            if marker.copies != self.copies {
                bail!(NeedsCopy::new("the importer has made a new copy"));
            }
            let is_large = |place: &Place| self.large.contains(&hash_of(place));
            let waiting: Vec<_> =
                due.extract_if(.., |it| self.changed.contains(it) || is_large(it)).collect();
            self.changed.extend(waiting);
            let began = Instant::now();
            let unequal = self.compare(due)?;
            self.read_streams()?;
            for (place, reason) in unequal {
                if !self.changed.contains(&place) {
                    progress.say(&format!("difference so far: {}{reason}", place.label()));
                    self.differing.insert(place, reason);
                }
            }
            // Rounds that no longer get shorter are as short as this source allows.
            let took = began.elapsed();
            if !is_ready && (took < SHORT_ROUND || took >= last_took) {
                is_ready = true;
                progress.say(&format!(
                    "compared all keys: {} differences so far. The comparison ends with `flotilla \
                     import --cut-over`",
                    self.differing.len()
                ));
            }
            last_took = took;
            progress
                .show(|| format!("{} changed keys wait for their comparison", self.changed.len()));
        }
    }

    /// The last round, in which nothing may change any more.
    fn finish(mut self, due: BTreeSet<Place>) -> anyhow::Result<Outcome> {
        self.outcome.last_keys = Some(due.len() as u64);
        let unequal = self.compare(due)?;
        self.differing.extend(unequal);
        for (place, reason) in &self.differing {
            self.outcome.differences.add(Some(place.borrowed()), reason);
        }
        let address = self.masters.keys().next().context("the source has no master")?;
        let of_source = self.source.client(address)?.command(&[b"FUNCTION", b"DUMP"])?;
        let of_cluster = self.cluster.pipe.ask(&[b"FUNCTION", b"DUMP"])?;
        self.outcome.libraries =
            [libraries_in(&of_source)?, libraries_in(&of_cluster)?].map(BTreeSet::from_iter);
        Ok(self.outcome)
    }

    /// Renews the connections for offsets, which a source may close while they are idle.
    fn reconnect(&mut self) -> anyhow::Result<()> {
        for (address, stream) in self.masters.keys().zip(&mut self.streams) {
            stream.offsets = self.source.offsets(address).context(Interrupted)?;
        }
        Ok(())
    }

    /// Notes the keys of all writes that the source has made until now.
    fn read_streams(&mut self) -> anyhow::Result<()> {
        for stream in &mut self.streams {
            let end = stream.offsets.ask().context(Interrupted)?;
            let mut advanced_at = Instant::now();
            while stream.offset() < end {
                let before = stream.offset();
                for unit in stream.next_units(self.selection)?.0 {
                    for args in unit.commands.iter().map(|command| command.as_args()) {
                        if matches!(Step::of(args), Step::AllKeys) {
                            bail!(NeedsCopy::new("the source has flushed or swapped a database"));
                        }
                        let places = places_of(args, args.database().into()).into_iter();
                        for place in
                            places.filter(|it| selects(self.selection, *it)).map(Place::from)
                        {
                            self.differing.remove(&place);
                            self.changed.insert(place);
                        }
                    }
                    for (command, database, reason) in &unit.refused {
                        reject(command.as_args(), *database, reason, &mut self.outcome.unsupported);
                    }
                }
                check_size(self.changed.len() + self.differing.len())?;
                if stream.offset() > before {
                    advanced_at = Instant::now();
                    continue;
                }
                stream.link.acknowledge(before)?;
                if advanced_at.elapsed() > PATIENCE {
                    return Err(anyhow::anyhow!("its stream has stalled").context(Interrupted));
                }
                std::thread::park_timeout(LOOK_EVERY);
            }
            stream.link.acknowledge(stream.offset())?;
        }
        Ok(())
    }

    /// Compares keys as they are now, and returns those that differ.
    fn compare(
        &mut self,
        mut places: BTreeSet<Place>,
    ) -> anyhow::Result<Vec<(Place, &'static str)>> {
        let mut unequal = Vec::new();
        places.retain(|place| !self.outcome.unsupported.has_key(place.borrowed()));
        for (address, slots) in &self.masters {
            let is_here = |place: &Place| self.masters.len() == 1 || has_key(slots, &place.key);
            let here: Vec<_> = places.extract_if(.., is_here).collect();
            if here.is_empty() {
                continue;
            }
            let mut client = self.source.client(address).context(Interrupted)?;
            let verdicts = dumps::compare(&here, &mut client, &mut self.cluster.pipe)?;
            for (place, Verdict { difference, is_large }) in here.into_iter().zip(verdicts) {
                if is_large {
                    self.large.insert(hash_of(&place));
                }
                unequal.extend(difference.map(|reason| (place, reason)));
            }
        }
        Ok(unequal)
    }
}

/// Waits until the cluster has all writes that the source has now. Returns the importer's marker,
/// or `None` once the cluster has cut over.
fn await_importer(
    cluster: &mut Standby,
    progress: &mut Progress,
) -> anyhow::Result<Option<Marker>> {
    let began = Instant::now();
    // A count of checks, and a time before its reading. The check after the next one begins later.
    let mut seen: Option<(u64, Instant)> = None;
    loop {
        let now = Instant::now();
        let Some(marker) = cluster.read()? else { return Ok(None) };
        let (checks, seen_at) = *seen.get_or_insert((marker.checks, now));
        if marker.checks >= checks + 2 && !marker.sources.is_empty() {
            if seen_at >= began + Duration::from_millis(marker.lag_ms) {
                return Ok(Some(marker));
            }
            seen = None;
        }
        if began.elapsed() > 10 * CHECK_EVERY {
            progress.show(|| "waiting for `flotilla import --follow` to catch up".to_owned());
        }
        std::thread::sleep(LOOK_EVERY);
    }
}

fn check_size(keys: usize) -> anyhow::Result<()> {
    ensure!(
        keys <= KEYS_MAX,
        "over {KEYS_MAX} keys differ, or have changed during the comparison: try again when the \
         source takes fewer writes, or compare without --follow after the cut-over"
    );
    Ok(())
}
