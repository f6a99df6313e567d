//! The load of an event: clients that overwrite values at a fixed rate and increment a counter with
//! each batch, beside [`Mixed`] clients.

use std::io::Write as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};

use super::mixed::Mixed;
use crate::connection::{Connection, number};

const VALUE_BYTES: u64 = 4_000;
/// A value repeats this many random bytes, so that compressed snapshots fit on the shared disk.
const RANDOM_BYTES: usize = 250;
const NOISE_BYTES: usize = 4_000_037;
/// `SET`s that a connection sends at once.
const BATCH: u64 = 16;
const CONNECTIONS: u64 = 40;
const MIXED_CLIENTS: usize = 2;
/// The pause between the steps of a mixed client.
const MIXED_PAUSE: Duration = Duration::from_millis(20);
/// A prime, so that a connection walks through all keys in no particular order.
const STRIDE: u64 = 7_919;

/// The clients. An error reply ends its client, and [`Load::finish`] reports it.
pub(super) struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<anyhow::Result<()>>>,
}

struct Shared {
    ends: AtomicBool,
    bytes: AtomicU64,
    times: Mutex<Times>,
}

/// The latencies since a moment.
struct Times {
    since: Instant,
    batches: Vec<Duration>,
    /// The longest step of a mixed client.
    longest_step: Duration,
}

impl Times {
    fn new() -> Self {
        Self { since: Instant::now(), batches: Vec::new(), longest_step: Duration::ZERO }
    }
}

impl Shared {
    fn times(&self) -> MutexGuard<'_, Times> {
        self.times.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Load {
    /// Overwrites values of `bytes` in all at `bytes_per_second`, on the nodes at these ports.
    pub(super) fn start(ports: &[u16], bytes: u64, bytes_per_second: u64) -> Self {
        let times = Mutex::new(Times::new());
        let shared = Arc::new(Shared { ends: false.into(), bytes: 0.into(), times });
        let every =
            Duration::from_micros(CONNECTIONS * BATCH * VALUE_BYTES * 1_000_000 / bytes_per_second);
        let client = |(number, &port): (u64, &u16)| {
            let shared = Arc::clone(&shared);
            thread::spawn(move || write(Client::connect(port, number)?, bytes, every, &shared))
        };
        let mixed = |number: usize| {
            let [writer, consumer] = [number, number + 1].map(|at| ports[at % ports.len()]);
            let shared = Arc::clone(&shared);
            thread::spawn(move || mix(Mixed::connect(writer, consumer)?, &shared))
        };
        let writers = (0..CONNECTIONS).zip(ports.iter().cycle()).map(client);
        let clients = writers.chain((0..MIXED_CLIENTS).map(mixed)).collect();
        Self { shared, clients }
    }

    /// The bytes that were written; `u64::MAX` once a client has failed.
    pub(super) fn bytes(&self) -> u64 {
        let has_failed = self.clients.iter().any(JoinHandle::is_finished);
        if has_failed { u64::MAX } else { self.shared.bytes.load(Ordering::Relaxed) }
    }

    /// Rate and latencies since the last call.
    pub(super) fn take_figures(&self) -> String {
        let Times { since, batches: mut times, longest_step } =
            std::mem::replace(&mut *self.shared.times(), Times::new());
        times.sort_unstable();
        let bytes = times.len() as u64 * BATCH * VALUE_BYTES;
        let rate = bytes as f64 / since.elapsed().as_secs_f64() / 1e6;
        let [p99, longest] = [times.get(times.len() * 99 / 100), times.last()]
            .map(|time| time.copied().unwrap_or_default());
        format!(
            "{rate:.1} MB/s, p99 {p99:.0?}, longest wait {longest:.0?}, \
             of mixed clients {longest_step:.0?}"
        )
    }

    /// Ends the clients. Fails if one got an error, or its counter was not exact.
    pub(super) fn finish(self) -> anyhow::Result<()> {
        self.shared.ends.store(true, Ordering::Relaxed);
        let join =
            |client: JoinHandle<_>| client.join().map_err(|_| anyhow!("a client panicked"))?;
        self.clients.into_iter().try_for_each(join)
    }
}

/// Writes each key once.
pub(super) fn fill(port: u16, bytes: u64) -> anyhow::Result<()> {
    let (mut client, keys) = (Client::connect(port, 0)?, bytes / VALUE_BYTES);
    (0..keys).step_by(256).try_for_each(|first| client.set(first..keys.min(first + 256)))
}

fn write(mut client: Client, bytes: u64, every: Duration, shared: &Shared) -> anyhow::Result<()> {
    let keys = bytes / VALUE_BYTES;
    let (mut next, mut due) = (client.number * keys / CONNECTIONS, Instant::now());
    while !shared.ends.load(Ordering::Relaxed) {
        let began = Instant::now();
        client.set((next..next + BATCH).map(|key| key * STRIDE % keys))?;
        shared.times().batches.push(began.elapsed());
        shared.bytes.fetch_add(BATCH * VALUE_BYTES, Ordering::Relaxed);
        // A delayed client catches up on at most one second.
        due = (due + every).max(began.checked_sub(Duration::from_secs(1)).unwrap_or(began));
        next += BATCH;
        thread::sleep(due.saturating_duration_since(Instant::now()));
    }
    Ok(())
}

fn mix(mut client: Mixed, shared: &Shared) -> anyhow::Result<()> {
    for step in (0..).take_while(|_| !shared.ends.load(Ordering::Relaxed)) {
        let began = Instant::now();
        client.step(step)?;
        let mut times = shared.times();
        times.longest_step = times.longest_step.max(began.elapsed());
        drop(times);
        thread::sleep(MIXED_PAUSE);
    }
    Ok(())
}

struct Client {
    connection: Connection,
    number: u64,
    /// The last value of the client's counter.
    count: Option<i64>,
    /// Random bytes, from which values are cut.
    noise: Vec<u8>,
}

impl Client {
    fn connect(port: u16, number: u64) -> anyhow::Result<Self> {
        let next = |state: &u64| Some(state.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29));
        let words = std::iter::successors(Some(number + 1), next).flat_map(u64::to_le_bytes);
        let noise = words.take(NOISE_BYTES + RANDOM_BYTES).collect();
        Ok(Self { connection: Connection::open(port)?, number, count: None, noise })
    }

    /// Sets these keys, and increments the client's counter, which must rise by exactly one.
    fn set(&mut self, keys: impl Iterator<Item = u64>) -> anyhow::Result<()> {
        let (mut request, mut count) = (Vec::new(), 0);
        for key in keys {
            write!(request, "*3\r\n$3\r\nSET\r\n$10\r\n{key:010}\r\n${VALUE_BYTES}\r\n")?;
            let random = &self.noise[key as usize * RANDOM_BYTES % NOISE_BYTES..][..RANDOM_BYTES];
            request.extend(random.repeat(VALUE_BYTES as usize / RANDOM_BYTES));
            request.extend(b"\r\n");
            count += 1;
        }
        write!(request, "INCR counter:{}\r\n", self.number)?;
        self.connection.send(&request)?;
        (0..count).try_for_each(|_| self.connection.reply().map(drop))?;
        let counted = number(&self.connection.reply()?)?;
        let before = self.count.replace(counted);
        ensure!(
            before.is_none_or(|it| it + 1 == counted),
            "a counter went from {before:?} to {counted}"
        );
        Ok(())
    }
}
