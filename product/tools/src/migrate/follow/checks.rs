//! The importer's *checks*, which tell the cut-over and the cluster's health how current the
//! cluster is.
//!
//! A check measures the lag, makes sure that each source is still the master (`failover.rs`), and
//! stores the results in the marker. A check is *quiet* if no client has written since the last
//! one, and the cluster has all earlier writes.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use super::failover::HELLO_EVERY;
use super::stream::Stream;
use super::{IS_REPLICA, Importer, Interrupted, lag};
use crate::migrate::live::Masters;

/// A replica that does not answer holds up the stream, so a busy importer asks only this often.
const BUSY_FAILOVER_CHECK_EVERY: Duration = Duration::from_secs(10);

impl Importer<'_> {
    /// Makes one check. Fails if the source's masters have changed.
    pub(super) fn check(
        &mut self,
        masters: &Masters,
        streams: &mut [Stream],
    ) -> anyhow::Result<()> {
        // A server that is no cluster has no slots.
        if masters.values().any(|slots| !slots.is_empty()) {
            let is_same = self.source.masters().context(Interrupted)? == *masters;
            if !is_same {
                return Err(anyhow::anyhow!("its masters have changed").context(Interrupted));
            }
        }
        if !streams.iter().all(Stream::is_measurable) {
            return Ok(());
        }
        let mut lag_bytes = 0;
        let mut is_quiet = true;
        for (stream, position) in streams.iter_mut().zip(&self.cluster.marker().sources) {
            let (lag, is_settled) =
                stream.measure(position.offset, &self.selection).context(Interrupted)?;
            lag_bytes += lag;
            is_quiet &= is_settled;
        }
        // A Flotilla cluster has the changes of its indexes in `INFO`, and not in its stream.
        let indexes_version = streams.first().and_then(|it| it.offsets.indexes_version());
        let may_hide_changes = streams.iter().any(|it| it.offsets.hides_index_changes());
        if indexes_version != self.mirror.version || may_hide_changes {
            self.mirror_indexes()?;
            self.mirror.version = indexes_version;
        }
        let mut trouble = self.cluster.marker().trouble.clone();
        if is_quiet || self.failovers_checked_at.elapsed() >= BUSY_FAILOVER_CHECK_EVERY {
            let outcome = self.check_failovers(masters, streams);
            self.failovers_checked_at = Instant::now();
            is_quiet &= matches!(outcome, Ok(true));
            trouble = outcome.err().map(|error| error.to_string());
        }
        match &trouble {
            Some(trouble) => self.warn(trouble),
            None => self.progress.show(|| format!("following; lag: {}", lag(lag_bytes))),
        }
        let lag_time = streams.iter().map(|it| it.current_at.elapsed()).max().unwrap_or_default();
        self.cluster.commit(&[], |marker| {
            marker.lag_bytes = lag_bytes;
            marker.lag_ms = lag_time.as_millis() as u64;
            marker.checks += 1;
            marker.quiet_checks = if is_quiet { marker.quiet_checks + 1 } else { 0 };
            marker.trouble = trouble;
            marker.peers.clone_from(&self.peers);
        })?;
        Ok(())
    }

    /// Whether each source is known to be the master. Fails if another server may have newer
    /// writes.
    fn check_failovers(&mut self, masters: &Masters, streams: &[Stream]) -> anyhow::Result<bool> {
        let mut is_known = true;
        let positions = &self.cluster.marker().sources;
        for ((address, stream), position) in masters.keys().zip(streams).zip(positions) {
            // A replica may be behind its master, so its offset allows no cut-over.
            ensure!(stream.offsets.is_master(), IS_REPLICA);
            let peers = self.peers.entry(position.id.clone()).or_default();
            peers.check_replicas(&stream.offsets.replicas(), |it| self.source.role_of(it))?;
            is_known &= match &stream.hello {
                Some(hello) => peers.check_hello(hello, address)?,
                None => true,
            };
            // The first hello of a Sentinel may yet come.
            is_known &= stream.started_at.elapsed() > HELLO_EVERY;
        }
        Ok(is_known)
    }
}
