//! Measures command latency for `SLOWLOG`, `LATENCY` and `INFO latencystats`.
//!
//! A command's latency runs from its arrival to the end of the turn that sends its reply. A node
//! reads its clocks once per turn, so commands that arrive together and are answered together have
//! the same latency. Such commands with the same name form one group, which costs a few
//! instructions per command. The groups' statistics are computed at the end of the turn.
//!
//! The slow log has a command's own work, without its waits for a quorum or for other commands.
//! Long work runs in a job, whose time arrives in [`Timing::note_job`]. Any other command gets an
//! equal share of the turn of its reply. A group has one entry, with its first command as the
//! *example*. The node calls `Stats::note_reply` for each reply, and [`Timing::end_turn`] when the
//! driver reports the turn's duration.

mod distribution;
mod shown;
pub mod slow_log;
mod spikes;

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Flag, Route, Spec};
use flotilla_node_base::Durations;
use flotilla_node_base::event::{ConnId, Now};
use flotilla_node_io::transport::codec::ClientNames;
use flotilla_raft::Time;

use crate::settings::Settings;

pub(crate) use distribution::Distribution;
pub(crate) use shown::{line_of, redacted_args, shortened};
pub(crate) use slow_log::{SlowLog, SlowWork};
pub(crate) use spikes::{Sample, Series, Spikes};

/// The search for a matching group covers this many of the latest groups.
const GROUP_SEARCH_MAX: usize = 8;
/// The most groups kept until the driver reports the end of the turn. The commands of more groups
/// are not timed.
const GROUPS_MAX: usize = 4_096;

/// A shard leaves longer work to a job. So in a longer turn, a shard's command or a fast one has
/// waited for something else, such as a processor.
const INLINE_MICROS_MAX: u64 = 5_000;

/// The least interval between warnings about slow scripts, microseconds.
const WARNING_INTERVAL_MICROS: u64 = 10_000_000;

/// A command that waits for its reply.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TimedCommand {
    /// The command's entry in the command table, if any.
    pub(crate) spec: Option<&'static Spec>,
    /// The command's arrival time.
    pub(crate) since: Time,
}

impl TimedCommand {
    /// Whether two commands have the same row of the command table, and the same arrival.
    #[inline]
    fn is_same_group(self, other: Self) -> bool {
        let name =
            |timed_command: Self| timed_command.spec.map_or(std::ptr::null(), std::ptr::from_ref);
        std::ptr::eq(name(self), name(other)) && self.since == other.since
    }
}

/// The latency statistics of all commands.
#[derive(Debug, Default)]
pub struct Timing {
    /// The command and arrival time of the current group.
    current: TimedCommand,
    /// The current group's commands that are not counted in `groups` yet.
    count: u64,
    /// The current group's index in `groups`.
    at: usize,
    /// The groups of this turn.
    groups: Vec<Group>,
    /// Whether the last group waits for its example.
    lacks_example: bool,
    /// The latencies of each command, in the order of first use.
    histograms: Vec<(&'static Spec, Distribution)>,
    /// The latencies of all commands since the start; `CONFIG RESETSTAT` does not clear them.
    all: Durations,
    /// The slowest recent commands.
    pub slow_log: SlowLog,
    pub(crate) spikes: Spikes,
    /// The setting `busy-reply-threshold`, microseconds; 0 for none.
    pub slow_script_micros: u64,
    /// The longest time of a script above that threshold, microseconds, with its command's name,
    /// until the node has warned of it.
    slow_script: Option<(u64, &'static str)>,
    /// The time of the next such warning at the earliest.
    next_warning_at: Time,
}

/// Commands with the same name and the same latency.
#[derive(Debug)]
struct Group {
    spec: &'static Spec,
    since: Time,
    count: u64,
    example: Option<Example>,
}

/// A sample command of a group, for the slow log.
#[derive(Debug)]
struct Example {
    conn: ConnId,
    args: ArgsBuf,
    /// Whether `args` is already shortened.
    is_short: bool,
}

impl Timing {
    /// Creates empty statistics with a node's settings.
    pub(crate) fn new(settings: &Settings) -> Self {
        let mut timing = Self::default();
        timing.configure(settings);
        timing
    }

    /// Applies changed settings.
    pub(crate) fn configure(&mut self, settings: &Settings) {
        self.slow_log.configure(settings);
        self.spikes.configure(settings);
        let threshold_ms = settings.number("busy-reply-threshold").unsigned_abs();
        self.slow_script_micros = threshold_ms.saturating_mul(1_000);
    }

    /// Returns the warning about the slowest script since the last call, if one was too slow.
    pub(crate) fn take_warning(&mut self, now: Time) -> Option<String> {
        if now < self.next_warning_at {
            return None;
        }
        let (micros, command) = self.slow_script.take()?;
        self.next_warning_at = now + WARNING_INTERVAL_MICROS;
        Some(format!(
            "slow script: {} took {} ms, more than busy-reply-threshold; see SLOWLOG GET",
            command.to_ascii_uppercase(),
            micros / 1_000
        ))
    }

    /// Clears the per-command histograms, and the totals of the slow log.
    pub(crate) fn reset_totals(&mut self) {
        self.histograms.clear();
        self.slow_log.totals = slow_log::Totals::default();
    }

    /// Counts an answered command if it belongs to the current group, and returns whether it does.
    #[inline]
    pub(super) fn extends_group(&mut self, timed_command: TimedCommand) -> bool {
        let extends = timed_command.is_same_group(self.current);
        if extends {
            self.count += 1;
        }
        extends
    }

    /// Makes a command's group the current one: a recent group of this turn, or a new one. Returns
    /// whether the group is new; the caller then passes the command to [`Timing::set_example`].
    pub(super) fn begin_group(&mut self, timed_command: TimedCommand) -> bool {
        self.lacks_example = false;
        self.end_group();
        // Blocking commands are not timed, since they wait for other clients.
        let Some(spec) = timed_command.spec.filter(|spec| !spec.has(Flag::Blocking)) else {
            return false;
        };
        let first = self.groups.len().saturating_sub(GROUP_SEARCH_MAX);
        let is_same =
            |group: &Group| std::ptr::eq(group.spec, spec) && group.since == timed_command.since;
        let known = self.groups.iter().skip(first).position(is_same);
        if known.is_none() && self.groups.len() == GROUPS_MAX {
            return false;
        }
        self.current = timed_command;
        self.count = 1;
        self.at = known.map_or(self.groups.len(), |at| first + at);
        if known.is_none() {
            self.groups.push(Group { spec, since: timed_command.since, count: 0, example: None });
        }
        self.lacks_example = known.is_none();
        self.lacks_example
    }

    /// Adds the pending count to the current group, and leaves no group current.
    pub(super) fn end_group(&mut self) {
        if let Some(group) = self.groups.get_mut(self.at) {
            group.count += self.count;
        }
        self.current = TimedCommand::default();
        self.count = 0;
    }

    /// Stores the arguments and the client of the last answered command, if that has begun a group.
    pub(crate) fn set_example(&mut self, conn: ConnId, args: ArgsBuf) {
        self.store_example(Example { conn, args, is_short: false });
    }

    /// Like `set_example`, for arguments that have gone through [`shortened`].
    pub(crate) fn set_shortened_example(&mut self, conn: ConnId, args: ArgsBuf) {
        self.store_example(Example { conn, args, is_short: true });
    }

    fn store_example(&mut self, example: Example) {
        if let Some(group) = self.groups.last_mut().filter(|_| self.lacks_example) {
            group.example = Some(example);
        }
    }

    /// Records the time that a job has worked for a command.
    pub(crate) fn note_job(&mut self, now: Now, spec: &'static Spec, work: SlowWork) {
        let is_slow = self.slow_script_micros > 0 && work.micros > self.slow_script_micros;
        if is_slow && matches!(spec.route, Route::Script(_)) {
            self.slow_script = self.slow_script.max(Some((work.micros, spec.name)));
        }
        if self.slow_log.reaches_threshold(work.micros) {
            self.slow_log.add(now, work);
        }
    }

    /// Records the latencies of the turn that began at `now` and took `micros`. Passes the stored
    /// arguments to `recycle`. Unless all nodes report their jobs, the slow log has the latencies.
    pub(crate) fn end_turn(
        &mut self,
        now: Now,
        (micros, are_jobs_reported): (u64, bool),
        client_of: impl Fn(ConnId) -> Option<ClientNames>,
        mut recycle: impl FnMut(ArgsBuf),
    ) {
        self.end_group();
        self.spikes.note_turn(now, micros);
        if self.groups.is_empty() {
            return;
        }
        let end = now.time + micros;
        let mut groups = std::mem::take(&mut self.groups);
        let replies: u64 = groups.iter().map(|group| group.count).sum();
        for Group { spec, since, count, example } in groups.drain(..) {
            let waited = end.since(since);
            self.histogram(spec).add(waited, count);
            self.all.record(waited, count);
            self.spikes.note_command(now, spec, waited);
            let Some(Example { conn, args, is_short }) = example else { continue };
            let may_be_long = spec.is_of_node() && !spec.has(Flag::Fast);
            let most = if may_be_long { u64::MAX } else { INLINE_MICROS_MAX };
            let share = (micros / replies.max(1)).min(most);
            let micros = if are_jobs_reported { share } else { waited };
            if self.slow_log.reaches_threshold(micros) {
                let args = if is_short { args.clone() } else { shortened(args.as_args()) };
                let client = client_of(conn).unwrap_or_default();
                let work = SlowWork { conn, since, micros, args, client, is_of_job: false };
                self.slow_log.add(now, work);
            }
            recycle(args);
        }
        // The empty list keeps its capacity for the next turn.
        self.groups = groups;
    }

    #[expect(clippy::indexing_slicing, reason = "the element has just been found or added")]
    fn histogram(&mut self, spec: &'static Spec) -> &mut Distribution {
        let known = self.histograms.iter().position(|(known, _)| std::ptr::eq(*known, spec));
        let at = known.unwrap_or_else(|| {
            self.histograms.push((spec, Distribution::default()));
            self.histograms.len() - 1
        });
        &mut self.histograms[at].1
    }

    /// The latencies of all commands answered since the start.
    pub fn all(&self) -> &Durations {
        &self.all
    }

    /// The histogram of each answered command, sorted by name.
    pub(crate) fn by_name(&self) -> Vec<(&'static Spec, &Distribution)> {
        let mut all: Vec<_> = self.histograms.iter().map(|(spec, it)| (*spec, it)).collect();
        all.sort_unstable_by_key(|(spec, _)| spec.name);
        all
    }
}
