//! Recent latency spikes by event, for `LATENCY`.
//!
//! As in Redis, nothing is kept until `latency-monitor-threshold` is set.
//!
//! An *event* is a kind of delay: `command`, `fast-command` or `turn`. `mod.rs` reports each
//! latency at the end of its turn. An event keeps only the highest latency of each second, for the
//! last `SAMPLES_MAX` seconds that had a spike.
//!
//! Invariant: a series has at least one sample, on which `LATENCY LATEST` relies.

use std::collections::{BTreeMap, VecDeque};

use flotilla_kv::command::{Flag, Spec};
use flotilla_node_base::event::Now;

use crate::settings::Settings;

/// The number of one-second samples kept per event.
const SAMPLES_MAX: usize = 160;

/// The event for a long turn of the event loop, which delays all clients.
const TURN: &str = "turn";

/// The highest latency in one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    /// The second, since 1970.
    pub(crate) unix_seconds: u64,
    /// The latency, milliseconds.
    pub(crate) millis: u64,
}

/// The samples of one event.
#[derive(Clone, Debug, Default)]
pub(crate) struct Series {
    /// The oldest first.
    pub(crate) samples: VecDeque<Sample>,
    /// The all-time maximum, milliseconds.
    pub(crate) max_millis: u64,
}

/// The latency spikes, by event.
#[derive(Debug, Default)]
pub(crate) struct Spikes {
    /// The latency threshold, milliseconds; 0 disables recording.
    threshold_millis: u64,
    series: BTreeMap<&'static str, Series>,
}

impl Spikes {
    /// Applies changed settings.
    pub(super) fn configure(&mut self, settings: &Settings) {
        let least = settings.number("latency-monitor-threshold");
        self.threshold_millis = least.try_into().unwrap_or(0);
    }

    /// Records a command's latency if it reaches the threshold.
    pub(super) fn note_command(&mut self, now: Now, spec: &Spec, micros: u64) {
        if self.reaches_threshold(micros) {
            let is_fast = spec.has(Flag::Fast);
            self.add(if is_fast { "fast-command" } else { "command" }, now, micros);
        }
    }

    /// Records a turn's duration if it reaches the threshold.
    pub(super) fn note_turn(&mut self, now: Now, micros: u64) {
        if self.reaches_threshold(micros) {
            self.add(TURN, now, micros);
        }
    }

    fn reaches_threshold(&self, micros: u64) -> bool {
        self.threshold_millis > 0 && micros / 1_000 >= self.threshold_millis
    }

    fn add(&mut self, event: &'static str, now: Now, micros: u64) {
        let series = self.series.entry(event).or_default();
        let sample = Sample { unix_seconds: now.wall_ms / 1_000, millis: micros / 1_000 };
        series.max_millis = series.max_millis.max(sample.millis);
        match series.samples.back_mut() {
            Some(last) if last.unix_seconds == sample.unix_seconds => {
                last.millis = last.millis.max(sample.millis);
            }
            _ => series.samples.push_back(sample),
        }
        if series.samples.len() > SAMPLES_MAX {
            series.samples.pop_front();
        }
    }

    /// The latency threshold, milliseconds; 0 if recording is disabled.
    pub(crate) fn threshold_millis(&self) -> u64 {
        self.threshold_millis
    }

    /// All recorded events, sorted by name.
    pub(crate) fn all(&self) -> impl ExactSizeIterator<Item = (&'static str, &Series)> {
        self.series.iter().map(|(event, series)| (*event, series))
    }

    /// The samples of an event; `None` if it has had no spike since its last reset.
    pub(crate) fn of(&self, event: &[u8]) -> Option<&Series> {
        self.all().find(|(known, _)| known.as_bytes() == event).map(|(_, series)| series)
    }

    /// Removes the samples of an event.
    pub(crate) fn reset(&mut self, event: &str) {
        self.series.remove(event);
    }
}
