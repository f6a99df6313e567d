//! Attributes the load from this node's clients to keys, clients and scripts, while somebody looks.
//!
//! The profile has two users: `FLOTILLA TOP` keeps the last seconds ([`Window`]), and `HOTKEYS`
//! everything since its start (`hot_keys.rs`). While neither is on, nothing here runs.
//!
//! | the node reports | when | and a command gains |
//! |---|---|---|
//! | [`Profile::on_start`] | a command starts, also in `MULTI` | a call, and the request's bytes |
//! | [`Profile::on_reply`] | a sampled reply is ready | the reply's bytes |
//! | [`Profile::on_job`] | a job has worked for a command | the job's time |
//! | [`Profile::on_script_key`] | a sampled script has used a key beyond `KEYS` | only that key gains |
//!
//! The node has no clock for single commands, and these run on other nodes. So a command's *weight*
//! is an estimate of its time: a fixed time for the call, a time for each byte, and its jobs.

use std::io::Write as _;

use flotilla_kv::Args;
use flotilla_kv::command::{FlotillaVerb, Local, Route, ScriptSource, Spec, entry_of};
use flotilla_node_io::transport::codec::{Amount, ClientNames, LoadReport};
use flotilla_raft::Time;
use xxhash_rust::xxh3::xxh3_64;

use super::hot_keys::HotKeys;
use super::tally::{PrefixTally, ROWS_MAX, Tally, heaviest};

/// The estimated work of a call, of a byte, and of a job's microsecond, in nanoseconds.
const CALL_WEIGHT: u64 = 1_000;
const BYTE_WEIGHT: u64 = 1;
pub(crate) const WEIGHT_PER_MICRO: u64 = 1_000;

/// A report covers the present window and the one before.
const WINDOW_MICROS: u64 = 2_000_000;
/// The profile and the scan of the keys go on for this long after `FLOTILLA TOP`.
pub(crate) const LOOK_MICROS: u64 = 10_000_000;
/// The mean gap between samples grows by one with this many events of a window. So a window takes
/// all of its first events, and some 30,000 of two million.
const EVENTS_PER_GAP: u64 = 4_096;
/// A command counts for this many of its keys.
pub(super) const KEYS_MAX: usize = 256;

/// The client that has sent a command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sender<'a> {
    /// As in `CLIENT ID`.
    pub(crate) id: u64,
    pub(crate) address: &'a str,
    pub(crate) name: &'a [u8],
    pub(crate) user: &'a [u8],
}

impl Sender<'_> {
    /// A copy of the names, for the slow log.
    pub(crate) fn names(self) -> ClientNames {
        ClientNames { address: self.address.into(), name: self.name.into(), user: self.user.into() }
    }
}

/// The state of both users.
#[derive(Debug, Default)]
pub(crate) struct Profile {
    top: Option<Box<Top>>,
    /// The last tracking of `HOTKEYS`, also after its stop.
    pub(crate) hot_keys: Option<Box<HotKeys>>,
    /// The reply that is sampled, until its command follows.
    reply: Option<SampledReply>,
}

/// The state for `FLOTILLA TOP`.
#[derive(Debug)]
struct Top {
    /// The time at which nobody looks any more.
    until: Time,
    previous: Window,
    present: Window,
    starts: Sampler,
    replies: Sampler,
}

#[derive(Clone, Copy, Debug)]
struct SampledReply {
    bytes: u64,
    /// The number of replies for which this one stands in the window; 0 if only `HOTKEYS` wants it.
    replies: u64,
}

impl Profile {
    /// Whether commands are counted.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.top.is_some() || self.hot_keys.as_ref().is_some_and(|it| it.is_active())
    }

    /// Begins or continues to count for `FLOTILLA TOP`.
    pub(crate) fn look(&mut self, now: Time) {
        let new = || Top {
            until: now,
            previous: Window::new(now),
            present: Window::new(now),
            starts: Sampler::default(),
            replies: Sampler::default(),
        };
        self.top.get_or_insert_with(|| Box::new(new())).until = now + LOOK_MICROS;
    }

    /// The time at which a window or the tracking of `HOTKEYS` ends.
    pub(crate) fn deadline(&self) -> Time {
        let of_top = self.top.as_ref().map_or(Time::NEVER, |it| it.present.began + WINDOW_MICROS);
        of_top.min(self.hot_keys.as_ref().map_or(Time::NEVER, |it| it.deadline()))
    }

    /// Ends the window and the tracking that are due, and frees the windows once nobody looks.
    pub(crate) fn run_timers(&mut self, now: Time) {
        self.top.take_if(|top| top.until <= now);
        if let Some(top) = self.top.as_mut().filter(|it| it.present.began + WINDOW_MICROS <= now) {
            top.previous = std::mem::replace(&mut top.present, Window::new(now));
        }
        if let Some(hot_keys) = self.hot_keys.as_mut().filter(|it| it.deadline() <= now) {
            hot_keys.stop(now);
        }
    }

    /// Counts a command that starts.
    pub(crate) fn on_start(&mut self, sender: Sender<'_>, spec: &Spec, args: Args<'_>) {
        if let Some(top) = &mut self.top
            && let Some(calls) = top.starts.take(top.present.mean_gap())
        {
            top.present.add(sender, spec, args, traffic(calls, calls * request_bytes(args)));
        }
        if let Some(hot_keys) = &mut self.hot_keys {
            hot_keys.add(spec, args, || traffic(1, request_bytes(args)));
        }
    }

    /// Counts a reply. Returns whether the caller must pass its command to [`Self::on_reply`].
    pub(crate) fn samples_reply(&mut self, bytes: usize) -> bool {
        let replies = self.top.as_mut().and_then(|top| top.replies.take(top.present.mean_gap()));
        let is_wanted =
            replies.is_some() || self.hot_keys.as_ref().is_some_and(|it| it.is_active());
        let reply = SampledReply { bytes: bytes as u64, replies: replies.unwrap_or(0) };
        self.reply = is_wanted.then_some(reply);
        is_wanted
    }

    /// Whether the last reply is sampled, and lacks its command.
    #[inline]
    pub(crate) fn awaits_command(&self) -> bool {
        self.reply.is_some()
    }

    /// Shares the sampled reply among these commands: one, or those of a transaction.
    pub(crate) fn on_reply<'a>(
        &mut self,
        sender: Sender<'_>,
        commands: impl Iterator<Item = Args<'a>> + Clone,
    ) {
        let Some(SampledReply { bytes, replies }) = self.reply.take() else { return };
        self.share(sender, commands, traffic(0, bytes), replies);
    }

    /// Shares the time of a job among its commands.
    pub(crate) fn on_job<'a>(
        &mut self,
        sender: Sender<'_>,
        commands: impl Iterator<Item = Args<'a>> + Clone,
        micros: u64,
    ) {
        let amount = Amount { weight: micros * WEIGHT_PER_MICRO, ..Amount::default() };
        self.share(sender, commands, amount, 1);
    }

    /// Adds an equal part of `amount` to each command, `times` times in the window.
    fn share<'a>(
        &mut self,
        sender: Sender<'_>,
        commands: impl Iterator<Item = Args<'a>> + Clone,
        amount: Amount,
        times: u64,
    ) {
        let commands = commands.take(KEYS_MAX);
        let part = part_of(amount, commands.clone().count());
        for (spec, args) in commands.filter_map(|args| Some((entry_of(args)?, args))) {
            if let Some(top) = self.top.as_mut().filter(|_| times > 0) {
                let scaled =
                    Amount { bytes: part.bytes * times, weight: part.weight * times, ..part };
                top.present.add(sender, spec, args, scaled);
            }
            if let Some(hot_keys) = &mut self.hot_keys {
                hot_keys.add(spec, args, || part);
            }
        }
    }

    /// Counts an undeclared key of a sampled script, which stands for `calls` calls. As in Redis,
    /// `HOTKEYS` counts only declared keys.
    pub(crate) fn on_script_key(&mut self, database: u8, key: &[u8], calls: u64) {
        if let Some(top) = &mut self.top {
            top.present.add_key(database, key, traffic(calls, 0));
        }
    }

    /// The load of the last seconds; empty unless somebody has looked before.
    pub(crate) fn report(&self, now: Time) -> LoadReport {
        let Some(top) = &self.top else { return LoadReport::default() };
        let Top { previous, present, .. } = &**top;
        let rows = |of: fn(&Window) -> &Tally| {
            heaviest(of(previous).rows().chain(of(present).rows()), ROWS_MAX)
        };
        let mut total = previous.total;
        total.add(present.total);
        LoadReport {
            micros: now.since(previous.began),
            total,
            keys: rows(|it| &it.keys),
            prefixes: PrefixTally::heaviest_of(&[&previous.prefixes, &present.prefixes]),
            clients: rows(|it| &it.clients),
            hosts: rows(|it| &it.hosts),
            users: rows(|it| &it.users),
            commands: rows(|it| &it.commands),
            scripts: rows(|it| &it.scripts),
            functions: rows(|it| &it.functions),
        }
    }
}

/// The sums of about [`WINDOW_MICROS`].
#[derive(Debug, Default)]
struct Window {
    began: Time,
    total: Amount,
    keys: Tally,
    prefixes: PrefixTally,
    clients: Tally,
    hosts: Tally,
    users: Tally,
    commands: Tally,
    scripts: Tally,
    functions: Tally,
    /// A reusable buffer for names.
    name: Vec<u8>,
}

impl Window {
    fn new(began: Time) -> Self {
        Self { began, ..Self::default() }
    }

    fn mean_gap(&self) -> u64 {
        1 + self.total.count / EVENTS_PER_GAP
    }

    fn add(&mut self, sender: Sender<'_>, spec: &Spec, args: Args<'_>, amount: Amount) {
        // The question is no part of its answer.
        if spec.route == Route::Local(Local::Flotilla(FlotillaVerb::Top)) {
            return;
        }
        self.total.add(amount);
        self.commands.add(0, spec.name.as_bytes(), amount);
        self.add_sender(sender, amount);
        if let Route::Script(source) = spec.route {
            self.add_script(source, args.get(1).unwrap_or_default(), amount);
        }
        let part = part_of(amount, keys_of(spec, args).count());
        for key in keys_of(spec, args) {
            self.add_key(args.database(), key, part);
        }
    }

    fn add_sender(&mut self, sender: Sender<'_>, amount: Amount) {
        let Sender { id, address, name, user } = sender;
        self.users.add(0, user, amount);
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        self.hosts.add(0, host.as_bytes(), amount);
        self.name.clear();
        // Writing to a vector can't fail.
        _ = write!(self.name, "{id}");
        for word in [user, name, address.as_bytes()] {
            self.name.push(b' ');
            self.name.extend(word);
        }
        self.clients.add(0, &self.name, amount);
    }

    fn add_script(&mut self, source: ScriptSource, word: &[u8], amount: Amount) {
        match source {
            ScriptSource::Text => {
                self.scripts.add(0, hex::encode(flotilla_lua::sha1(word)).as_bytes(), amount);
            }
            ScriptSource::Sha1 => self.scripts.add(0, &word.to_ascii_lowercase(), amount),
            ScriptSource::Function => self.functions.add(0, word, amount),
        }
    }

    fn add_key(&mut self, database: u8, key: &[u8], amount: Amount) {
        self.keys.add(database, key, amount);
        self.prefixes.add(database, key, amount);
    }
}

/// Picks events at irregular gaps, since a fixed gap could always hit the same command of a
/// client's cycle.
#[derive(Debug, Default)]
pub(super) struct Sampler {
    /// The events since the last sample, and the number at which the next one is taken.
    events: u64,
    gap: u64,
    samples: u64,
}

impl Sampler {
    /// Counts an event. If it is sampled, returns the number of events for which it stands.
    pub(super) fn take(&mut self, mean_gap: u64) -> Option<u64> {
        self.events += 1;
        // A gap from a busier time must not hide the few commands of a quiet one.
        if self.events < self.gap.min(2 * mean_gap - 1) {
            return None;
        }
        self.samples += 1;
        self.gap = 1 + xxh3_64(&self.samples.to_le_bytes()) % (2 * mean_gap - 1);
        Some(std::mem::take(&mut self.events))
    }
}

/// The first keys of a command.
pub(super) fn keys_of<'a>(spec: &Spec, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    spec.keys(args).into_iter().flatten().map(|(_, key)| key).take(KEYS_MAX)
}

/// One of so many equal parts of the bytes and the weight. Each part has all the calls.
pub(super) fn part_of(amount: Amount, parts: usize) -> Amount {
    let parts = parts.max(1) as u64;
    Amount { bytes: amount.bytes / parts, weight: amount.weight / parts, ..amount }
}

fn traffic(calls: u64, bytes: u64) -> Amount {
    Amount { count: calls, bytes, weight: calls * CALL_WEIGHT + bytes * BYTE_WEIGHT }
}

/// The length of a command in RESP.
fn request_bytes(args: Args<'_>) -> u64 {
    // A sign, the digits, and a line break.
    let header = |number: usize| 4 + u64::from(number.checked_ilog10().unwrap_or(0));
    let words = args.iter().map(|word| header(word.len()) + word.len() as u64 + 2);
    header(args.len()) + words.sum::<u64>()
}
