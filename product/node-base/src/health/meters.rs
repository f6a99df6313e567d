//! The meters of a node: for its event loop, its disk and its links.
//!
//! Samples are averaged per period (`monitor.rs`). A meter reports the third worst mean of the last
//! eight periods. So one stall, even across the end of a period, raises no alarm, and a lasting
//! change shows within two seconds. A meter reports 0 until it has three periods.
//!
//! Load is no sickness, so each meter discounts the delay that the load explains:
//!
//! | meter | samples | discounts |
//! |---|---|---|
//! | [`LoopMeter`] | the delay of a timer | the loop's own CPU time |
//! | [`DiskMeter`] | the time of a write with its sync | the time for the write's bytes |
//! | [`LinkMeter`] | the round trip of a probe; lost packets | steady jitter; marks a busy link |
//!
//! `node/health_checks.rs` ends the periods, and `slowness.rs` judges the results. The meters read
//! no clock: all times are arguments.

use std::collections::VecDeque;

use flotilla_raft::Time;

use super::Cause;
use super::slowness::ALARMING_LOSS_PERMILLE;
use super::vitals::LinkVitals;

/// The number of periods that a meter remembers.
const PERIODS: usize = 8;
/// A measurement ignores this many of the worst periods.
const IGNORED_PERIODS: usize = 2;
/// The fewest periods that show a lasting change.
const LASTING_PERIODS: usize = IGNORED_PERIODS + 1;
/// The use of the processor is averaged over this many periods.
const CPU_PERIODS: usize = PERIODS / 2;

/// A timer may be this late on an idle machine.
const TIMER_SLACK_MICROS: u64 = 1_000;
/// A busy event loop is not starved while it gets one in this many parts of a processor.
const CPU_PARTS: u64 = 3;

/// A healthy disk writes at least this many bytes per microsecond.
const DISK_BYTES_PER_MICRO: u64 = 20;
/// A sync of this age hangs.
const HUNG_SYNC_MICROS: u64 = 3_000_000;
/// A disk without writes is probed at this interval.
const DISK_PROBE_INTERVAL_MICROS: u64 = 1_500_000;

/// A link is busy if it delivers this many bytes in a period.
const BUSY_LINK_BYTES: u64 = 4 << 20;
/// A link's jitter is learned from the round trips of about half a minute.
const JITTER_SAMPLES: usize = 256;
/// Jitter has ended if it is `CALM_FACTOR` times lower in this many of the latest round trips.
const RECENT_JITTER_SAMPLES: usize = 16;
const CALM_FACTOR: u64 = 4;
/// With even jitter each way, the mean round trip exceeds the shortest by this percentage of the
/// median difference between successive round trips.
const JITTER_EXCESS_PERCENT: u64 = 250;
/// From this loss on, no jitter counts as usual: a lost packet delays all packets behind it, and so
/// most probes of a loaded link. Any loss that raises an alarm reaches this in one direction.
const HEAVY_LOSS_PERMILLE: u64 = ALARMING_LOSS_PERMILLE.div_ceil(2);
/// The TCP state of a silent peer's machine counts for this long.
const TCP_STATE_AGE_MICROS_MAX: u64 = 5_000_000;

/// A driver's report of what TCP knows about a connection to another node, or about a dial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TcpState {
    /// The other machine acknowledges packets.
    Answers {
        /// The packets sent since the last report.
        sent: u32,
        /// The number of those that were lost.
        lost: u32,
    },
    /// The other machine has refused the connection.
    Refused,
    /// The other machine does not answer, or has no route.
    Silent,
}

/// The values of the last periods, oldest first.
#[derive(Debug, Default)]
pub struct Window<T>(VecDeque<T>);

impl<T: Copy> Window<T> {
    /// Adds a period's value, and drops the oldest one if the window is full.
    pub fn push(&mut self, value: T) {
        if self.0.len() == PERIODS {
            self.0.pop_front();
        }
        self.0.push_back(value);
    }

    /// The value of so many periods before the last one.
    pub fn ago(&self, periods: usize) -> Option<T> {
        self.newest_first().nth(periods)
    }

    fn newest_first(&self) -> impl Iterator<Item = T> + Clone {
        self.0.iter().rev().copied()
    }
}

/// The samples of one duration, in microseconds.
#[derive(Debug, Default)]
struct Series {
    /// The current period.
    open: Period,
    /// The last periods. Each has at least one sample.
    closed: Window<Period>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Period {
    count: u64,
    sum: u64,
    min: u64,
    max: u64,
}

impl Series {
    fn add(&mut self, sample: u64) {
        let Period { count, sum, min, max } = self.open;
        let min = if count == 0 { sample } else { min.min(sample) };
        self.open = Period { count: count + 1, sum: sum + sample, min, max: max.max(sample) };
    }

    /// Closes the period, unless it has no sample.
    fn end_period(&mut self) {
        if self.open.count > 0 {
            self.closed.push(std::mem::take(&mut self.open));
        }
    }

    /// The worst mean apart from the ignored periods; 0 until there are enough periods.
    fn usual(&self) -> u64 {
        let mut means = [0; PERIODS];
        for (mean, period) in means.iter_mut().zip(self.closed.newest_first()) {
            *mean = period.sum / period.count;
        }
        means.sort_unstable();
        // The periods that are still missing count as 0, and sort first.
        means[PERIODS - 1 - IGNORED_PERIODS]
    }
}

/// Measures how late the event loop runs a timer. The timer is due at random moments, so its delay
/// is that of any event.
#[derive(Debug, Default)]
pub struct LoopMeter {
    /// The delays for any reason.
    waits: Series,
    /// The parts of the delays that the loop's own work does not explain.
    pauses: Series,
    /// The loop's CPU time at the last reading.
    cpu_micros: u64,
    /// The same at the last reading before the timer was due.
    cpu_before_due_micros: u64,
    /// The end of each period, with `cpu_micros` at that time.
    cpu_at_periods: Window<(Time, u64)>,
}

impl LoopMeter {
    /// Records the CPU time that the loop has used since its start.
    pub fn note_cpu(&mut self, cpu_micros: u64, is_timer_due: bool) {
        self.cpu_micros = cpu_micros;
        // Only work after the timer was due can explain its delay.
        if !is_timer_due {
            self.cpu_before_due_micros = cpu_micros;
        }
    }

    /// Records that the timer has run this late.
    pub(super) fn on_timer(&mut self, delay_micros: u64) {
        let wait_micros = delay_micros.saturating_sub(TIMER_SLACK_MICROS);
        let work_micros = self.cpu_micros.saturating_sub(self.cpu_before_due_micros);
        self.cpu_before_due_micros = self.cpu_micros;
        self.waits.add(wait_micros);
        // The loop's own work explains a delay of up to `CPU_PARTS` times its CPU time.
        self.pauses.add(wait_micros.saturating_sub(CPU_PARTS * work_micros));
    }

    /// Closes the current period of measurements.
    pub fn end_period(&mut self, now: Time) {
        self.waits.end_period();
        self.pauses.end_period();
        self.cpu_at_periods.push((now, self.cpu_micros));
    }

    /// The usual time for which an event waits for the loop.
    pub fn wait_micros(&self) -> u64 {
        self.waits.usual()
    }

    /// The usual time for which an event waits because the loop has no processor.
    pub fn pause_micros(&self) -> u64 {
        self.pauses.usual()
    }

    /// The share of a processor that the loop has used lately; 0 in the first periods.
    pub fn cpu_percent(&self, now: Time) -> u64 {
        let Some((since, earlier_micros)) = self.cpu_at_periods.ago(CPU_PERIODS) else { return 0 };
        self.cpu_micros.saturating_sub(earlier_micros) * 100 / now.since(since).max(1)
    }
}

/// Measures the writes of the log and, while there are none, the driver's probes of the disk.
#[derive(Debug, Default)]
pub struct DiskMeter {
    syncs: Series,
    /// The start and the bytes of the write in flight.
    write: Option<(Time, u64)>,
    probe_began_at: Option<Time>,
    /// The end of the last write, or the start of the last finished probe if that is later.
    measured_at: Time,
}

impl DiskMeter {
    /// Notes that a write of the log has begun.
    pub fn begin_write(&mut self, now: Time, bytes: usize) {
        self.write = Some((now, bytes as u64));
    }

    /// Records the duration of the write in flight, less the time that its bytes need.
    pub fn end_write(&mut self, now: Time) {
        if let Some((began_at, bytes)) = self.write.take() {
            // A long write takes time on a healthy disk too.
            let transfer_micros = bytes / DISK_BYTES_PER_MICRO;
            self.syncs.add(now.since(began_at).saturating_sub(transfer_micros));
            self.measured_at = now;
        }
    }

    /// Begins a probe if one is due, and returns whether it has.
    pub fn begin_probe(&mut self, now: Time) -> bool {
        // An unfinished write or probe measures the disk already.
        if self.open_since().is_some() {
            return false;
        }
        if now < self.measured_at + DISK_PROBE_INTERVAL_MICROS {
            return false;
        }
        self.probe_began_at = Some(now);
        true
    }

    /// Records the duration of the probe that is under way.
    pub fn end_probe(&mut self, now: Time) {
        if let Some(began_at) = self.probe_began_at.take() {
            self.syncs.add(now.since(began_at));
            // The interval counts from the start, so that a slow disk is not probed less often.
            self.measured_at = self.measured_at.max(began_at);
        }
    }

    /// Closes the current period of measurements.
    pub fn end_period(&mut self) {
        self.syncs.end_period();
    }

    /// The usual time of a sync.
    pub fn sync_micros(&self) -> u64 {
        // An idle disk has few samples, so its recovery must not wait for a whole window.
        let latest = self.syncs.closed.newest_first().take(LASTING_PERIODS);
        self.syncs.usual().min(latest.map(|period| period.max).max().unwrap_or(0))
    }

    /// The age of a sync that hangs.
    pub fn hung_sync_micros(&self, now: Time) -> Option<u64> {
        // A disk that finishes other syncs meanwhile does not hang.
        let stalled_since = self.open_since()?.max(self.measured_at);
        let age_micros = now.since(stalled_since);
        (age_micros >= HUNG_SYNC_MICROS).then_some(age_micros)
    }

    /// The start of the oldest unfinished write or probe.
    fn open_since(&self) -> Option<Time> {
        self.write.map(|(began_at, _)| began_at).into_iter().chain(self.probe_began_at).min()
    }
}

/// Learns how far steady jitter lifts a link's round trips above the shortest one.
///
/// The measure is the median difference between successive round trips. A longer delay changes
/// only one difference, and a lost packet two, so neither comes to count as usual.
#[derive(Debug, Default)]
struct Jitter {
    last_round_trip_micros: Option<u64>,
    /// Newest first.
    differences: VecDeque<u64>,
    /// The amount by which jitter lifts the mean round trip above the shortest.
    excess_micros: u64,
}

impl Jitter {
    fn add(&mut self, round_trip_micros: u64) {
        if let Some(last) = self.last_round_trip_micros.replace(round_trip_micros) {
            self.differences.truncate(JITTER_SAMPLES - 1);
            self.differences.push_front(round_trip_micros.abs_diff(last));
        }
    }

    fn end_period(&mut self) {
        // Jitter that has ended must not hide a new delay.
        let median =
            self.median(JITTER_SAMPLES).min(CALM_FACTOR * self.median(RECENT_JITTER_SAMPLES));
        // The schedulers of two idle machines cause some jitter too.
        self.excess_micros =
            (median * JITTER_EXCESS_PERCENT / 100).saturating_sub(2 * TIMER_SLACK_MICROS);
    }

    /// The median of so many of the latest differences.
    fn median(&self, count: usize) -> u64 {
        let mut latest: Vec<u64> = self.differences.iter().take(count).copied().collect();
        latest.sort_unstable();
        latest.get(latest.len() / 2).copied().unwrap_or(0)
    }
}

/// Measures the link to one peer.
#[derive(Debug, Default)]
pub struct LinkMeter {
    round_trips: Series,
    /// The shortest round trip to the peer's present address since this boot.
    shortest_micros: Option<u64>,
    jitter: Jitter,
    /// The arrival of the last echo that counted.
    echoed_at: Time,
    /// The bytes received from the peer in this period.
    pub received_bytes: u64,
    was_busy: Window<bool>,
    /// The sent and the lost packets, by TCP's reports.
    packets: Window<(u32, u32)>,
    /// The last TCP state of any connection to the peer, with its time.
    tcp: Option<(Time, TcpState)>,
}

impl LinkMeter {
    /// Records the echo of the probe that was sent at `sent_at`. Of the probes that one stall has
    /// held, only the first counts.
    pub fn on_echo(&mut self, sent_at: Time, now: Time) {
        if sent_at >= self.echoed_at {
            // In a report, 0 means that the link is not measured.
            let round_trip_micros = now.since(sent_at).max(1);
            self.round_trips.add(round_trip_micros);
            self.shortest_micros = Some(
                self.shortest_micros
                    .map_or(round_trip_micros, |shortest| shortest.min(round_trip_micros)),
            );
            self.jitter.add(round_trip_micros);
            self.echoed_at = now;
        }
    }

    /// Records the kernel's state of one of the peer's connections.
    pub fn on_tcp(&mut self, state: TcpState, is_main_link: bool, now: Time) {
        self.tcp = Some((now, state));
        // Any connection shows whether the machine answers, but Raft uses only the main link.
        if is_main_link && let TcpState::Answers { sent, lost } = state {
            self.packets.push((sent, lost));
        }
    }

    /// Closes the current period of measurements.
    pub fn end_period(&mut self) {
        // Most links of a large cluster have no new sample.
        if self.round_trips.open.count > 0 {
            self.jitter.end_period();
        }
        self.round_trips.end_period();
        self.was_busy.push(std::mem::take(&mut self.received_bytes) >= BUSY_LINK_BYTES);
    }

    /// This end's report of the link.
    pub fn vitals(&self) -> LinkVitals {
        let periods = self.round_trips.closed.newest_first();
        let latest = periods.clone().take(LASTING_PERIODS);
        let mean_micros = self.round_trips.usual();
        let loss_permille = self.loss_permille();
        let busy_periods = self.was_busy.newest_first().filter(|was_busy| *was_busy).count();
        let is_busy = busy_periods >= LASTING_PERIODS;
        // Retransmissions and full queues are no property of the route.
        let is_disturbed = loss_permille >= HEAVY_LOSS_PERMILLE || is_busy;
        let jitter_micros = if is_disturbed { 0 } else { self.jitter.excess_micros };
        // The mean caps the baseline and the minimum, so all three are 0 until the mean is known.
        LinkVitals {
            baseline_micros: (self.shortest_micros.unwrap_or(0) + jitter_micros).min(mean_micros),
            min_micros: latest.map(|period| period.min).min().unwrap_or(0).min(mean_micros),
            mean_micros,
            max_micros: periods.map(|period| period.max).max().unwrap_or(0),
            loss_permille,
            is_busy,
        }
    }

    /// The share of lost packets. Each report has the same weight, since loss lowers the traffic.
    fn loss_permille(&self) -> u64 {
        let lossy = self.packets.newest_first().filter(|(_, lost)| *lost > 0);
        // One burst of loss raises no alarm.
        if lossy.clone().count() < LASTING_PERIODS {
            return 0;
        }
        let shares = lossy.map(|(sent, lost)| u64::from(lost) * 1_000 / u64::from(sent.max(lost)));
        shares.sum::<u64>() / PERIODS as u64
    }

    /// The cause of the peer's silence, by TCP's last report. A working peer would have sent
    /// something by `certain_at`. So a machine that still acknowledges after that time has a hung
    /// process.
    pub fn cause_of_silence(&self, certain_at: Time, now: Time) -> Cause {
        let Some((reported_at, state)) = self.tcp else { return Cause::Unknown };
        if now.since(reported_at) >= TCP_STATE_AGE_MICROS_MAX {
            return Cause::Unknown;
        }
        match state {
            TcpState::Refused => Cause::Down,
            TcpState::Silent => Cause::CutOff,
            TcpState::Answers { .. } if reported_at >= certain_at => Cause::Hung,
            // The machine may have failed after this acknowledgement.
            TcpState::Answers { .. } => Cause::Unknown,
        }
    }
}
