//! The measurements of a node: its event loop, its disk and its links. Times are microseconds.
//!
//! Samples are averaged per *period* of about half a second. A measurement is the third worst of the
//! last eight periods, so it ignores a hiccup and follows a lasting change within two seconds.

use std::collections::VecDeque;

use flotilla_raft::Time;

use super::Cause;
use super::vitals::LinkVitals;

/// The number of periods behind a measurement.
const PERIODS: usize = 8;
/// A measurement ignores this many of the worst periods.
const IGNORED_PERIODS: usize = 2;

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
/// Jitter has ended if it is `CALMER` times lower in this many of the latest round trips.
const RECENT_JITTER_SAMPLES: usize = 16;
const CALMER: u64 = 4;
/// With even jitter each way, the mean round trip exceeds the shortest by this percentage of the
/// median difference between successive round trips.
const JITTER_EXCESS_PERCENT: u64 = 250;
/// From this loss on, retransmissions may change most differences between round trips.
const HEAVY_LOSS_PERMILLE: u64 = 50;
/// TCP's word on a silent peer's machine counts for this long.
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
pub(crate) struct Window<T>(VecDeque<T>);

impl<T: Copy> Window<T> {
    pub(crate) fn push(&mut self, value: T) {
        if self.0.len() == PERIODS {
            self.0.pop_front();
        }
        self.0.push_back(value);
    }

    /// The value of so many periods before the last one.
    pub(crate) fn ago(&self, periods: usize) -> Option<T> {
        self.newest_first().nth(periods)
    }

    fn newest_first(&self) -> impl Iterator<Item = T> + Clone {
        self.0.iter().rev().copied()
    }
}

/// The samples of one quantity.
#[derive(Debug, Default)]
struct Series {
    open: Period,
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

    /// The measurement; 0 until there are enough periods.
    fn usual(&self) -> u64 {
        let mut means = [0; PERIODS];
        for (mean, period) in means.iter_mut().zip(self.closed.newest_first()) {
            *mean = period.sum / period.count;
        }
        means.sort_unstable();
        means[PERIODS - 1 - IGNORED_PERIODS]
    }
}

/// Measures how late the event loop runs a timer. The timer is due at random moments, so its delay
/// is that of any event.
#[derive(Debug, Default)]
pub(crate) struct LoopMeter {
    waits: Series,
    pauses: Series,
    /// The loop's CPU time at the last reading, and at the last one before the timer was due.
    cpu: u64,
    cpu_before_due: u64,
    cpu_at_periods: Window<(Time, u64)>,
}

impl LoopMeter {
    pub(crate) fn note_cpu(&mut self, cpu: u64, is_timer_due: bool) {
        self.cpu = cpu;
        if !is_timer_due {
            self.cpu_before_due = cpu;
        }
    }

    pub(crate) fn on_timer(&mut self, delay: u64) {
        let wait = delay.saturating_sub(TIMER_SLACK_MICROS);
        let work = self.cpu.saturating_sub(std::mem::replace(&mut self.cpu_before_due, self.cpu));
        self.waits.add(wait);
        self.pauses.add(wait.saturating_sub(CPU_PARTS * work));
    }

    pub(crate) fn end_period(&mut self, now: Time) {
        self.waits.end_period();
        self.pauses.end_period();
        self.cpu_at_periods.push((now, self.cpu));
    }

    pub(crate) fn wait(&self) -> u64 {
        self.waits.usual()
    }

    pub(crate) fn pause(&self) -> u64 {
        self.pauses.usual()
    }

    /// The share of a processor that the loop has used lately.
    pub(crate) fn cpu_percent(&self, now: Time) -> u64 {
        let (since, cpu) = self.cpu_at_periods.ago(PERIODS / 2).unwrap_or((now, self.cpu));
        self.cpu.saturating_sub(cpu) * 100 / now.since(since).max(1)
    }
}

/// Measures the writes of the log and, while there are none, the driver's probes of the disk.
#[derive(Debug, Default)]
pub(crate) struct DiskMeter {
    syncs: Series,
    /// The start and the bytes of the write in flight.
    write: Option<(Time, u64)>,
    probe_began_at: Option<Time>,
    measured_at: Time,
}

impl DiskMeter {
    pub(crate) fn begin_write(&mut self, now: Time, bytes: usize) {
        self.write = Some((now, bytes as u64));
    }

    pub(crate) fn end_write(&mut self, now: Time) {
        if let Some((began_at, bytes)) = self.write.take() {
            self.syncs.add(now.since(began_at).saturating_sub(bytes / DISK_BYTES_PER_MICRO));
            self.measured_at = now;
        }
    }

    /// Begins a probe if one is due, and returns whether it has.
    pub(crate) fn begin_probe(&mut self, now: Time) -> bool {
        let is_due =
            self.open_since().is_none() && now >= self.measured_at + DISK_PROBE_INTERVAL_MICROS;
        if is_due {
            self.probe_began_at = Some(now);
        }
        is_due
    }

    pub(crate) fn end_probe(&mut self, now: Time) {
        if let Some(began_at) = self.probe_began_at.take() {
            self.syncs.add(now.since(began_at));
            self.measured_at = self.measured_at.max(began_at);
        }
    }

    pub(crate) fn end_period(&mut self) {
        self.syncs.end_period();
    }

    pub(crate) fn sync(&self) -> u64 {
        // An idle disk has few samples, so its recovery must not wait for a whole window.
        let latest = self.syncs.closed.newest_first().take(IGNORED_PERIODS + 1);
        self.syncs.usual().min(latest.map(|it| it.max).max().unwrap_or(0))
    }

    /// The age of a sync that hangs, while no other one ends.
    pub(crate) fn hung_sync(&self, now: Time) -> Option<u64> {
        Some(now.since(self.open_since()?.max(self.measured_at)))
            .filter(|age| *age >= HUNG_SYNC_MICROS)
    }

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
    last_round_trip: Option<u64>,
    /// Newest first.
    differences: VecDeque<u64>,
    excess: u64,
}

impl Jitter {
    fn add(&mut self, round_trip: u64) {
        if let Some(last) = self.last_round_trip.replace(round_trip) {
            self.differences.truncate(JITTER_SAMPLES - 1);
            self.differences.push_front(round_trip.abs_diff(last));
        }
    }

    fn end_period(&mut self) {
        // Jitter that has ended must not hide a new delay.
        let median = self.median(JITTER_SAMPLES).min(CALMER * self.median(RECENT_JITTER_SAMPLES));
        // The schedulers of two idle machines cause some jitter too.
        self.excess = (median * JITTER_EXCESS_PERCENT / 100).saturating_sub(2 * TIMER_SLACK_MICROS);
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
pub(crate) struct LinkMeter {
    round_trips: Series,
    shortest: Option<u64>,
    jitter: Jitter,
    echoed_at: Time,
    /// The bytes received from the peer in this period.
    pub(crate) received_bytes: u64,
    was_busy: Window<bool>,
    /// The sent and the lost packets, by TCP's reports.
    packets: Window<(u32, u32)>,
    host: Option<(Time, TcpState)>,
}

impl LinkMeter {
    /// Records the echo of the probe that was sent at `sent_at`. Of the probes that one stall has
    /// held, only the first counts.
    pub(crate) fn on_echo(&mut self, sent_at: Time, now: Time) {
        if sent_at >= self.echoed_at {
            let round_trip = now.since(sent_at).max(1);
            self.round_trips.add(round_trip);
            self.shortest = Some(self.shortest.map_or(round_trip, |it| it.min(round_trip)));
            self.jitter.add(round_trip);
            self.echoed_at = now;
        }
    }

    pub(crate) fn on_tcp(&mut self, state: TcpState, is_main_link: bool, now: Time) {
        self.host = Some((now, state));
        if let (TcpState::Answers { sent, lost }, true) = (state, is_main_link) {
            self.packets.push((sent, lost));
        }
    }

    pub(crate) fn end_period(&mut self) {
        self.round_trips.end_period();
        self.jitter.end_period();
        self.was_busy.push(std::mem::take(&mut self.received_bytes) >= BUSY_LINK_BYTES);
    }

    pub(crate) fn vitals(&self) -> LinkVitals {
        let (periods, mean) = (self.round_trips.closed.newest_first(), self.round_trips.usual());
        let latest = periods.clone().take(IGNORED_PERIODS + 1);
        let loss = self.loss_permille();
        let is_busy = self.was_busy.newest_first().filter(|it| *it).count() > IGNORED_PERIODS;
        // Retransmissions and full queues are no property of the route.
        let jitter = if loss >= HEAVY_LOSS_PERMILLE || is_busy { 0 } else { self.jitter.excess };
        LinkVitals {
            baseline: (self.shortest.unwrap_or(0) + jitter).min(mean),
            min: latest.map(|it| it.min).min().unwrap_or(0).min(mean),
            mean,
            max: periods.map(|it| it.max).max().unwrap_or(0),
            loss,
            is_busy,
        }
    }

    /// The share of lost packets. Each report has the same weight, since loss lowers the traffic.
    fn loss_permille(&self) -> u64 {
        let lossy = self.packets.newest_first().filter(|(_, lost)| *lost > 0);
        if lossy.clone().count() <= IGNORED_PERIODS {
            return 0;
        }
        let shares = lossy.map(|(sent, lost)| u64::from(lost) * 1_000 / u64::from(sent.max(lost)));
        shares.sum::<u64>() / PERIODS as u64
    }

    /// The cause of the peer's silence, which was certain from `certain_at` on.
    pub(crate) fn cause_of_silence(&self, certain_at: Time, now: Time) -> Cause {
        match self.host.filter(|(at, _)| now.since(*at) < TCP_STATE_AGE_MICROS_MAX) {
            Some((_, TcpState::Refused)) => Cause::Down,
            Some((_, TcpState::Silent)) => Cause::CutOff,
            Some((at, TcpState::Answers { .. })) if at >= certain_at => Cause::Hung,
            _ => Cause::Unknown,
        }
    }
}
