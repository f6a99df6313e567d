//! Detects noise in a measurement, from probes of the machine before and after a run and from the
//! CPU time that others used during the run.
//!
//! A probe takes a fifth of a second and imitates the measured systems: it computes, sends a byte
//! back and forth over loopback, and writes a page to disk synchronously. Its rates are compared
//! with the median of all probes of the session.
//!
//! `measure.rs` uses this for `--gate`, and repeats a disturbed round. A verdict never changes a
//! figure.

use std::fs::OpenOptions;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use flotilla_raft::SplitMix64;

use super::ratio::median;
use super::row::{Row, STEAL_PERCENT_MAX};

/// The allowed deviation of a probe from the session's median, in percent.
const OFF_PERCENT_MAX: f64 = 10.0;
/// The share of CPU time that other processes may use, in percent.
const FOREIGN_PERCENT_MAX: f64 = 2.0;
/// The duration of each part of a probe.
const SPIN: Duration = Duration::from_millis(50);
const PING: Duration = Duration::from_millis(50);
const WRITE: Duration = Duration::from_millis(100);
/// The size of each write.
const PAGE_BYTES: usize = 4 << 10;

/// The machine's speed at one moment, in iterations per second of each kind.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Probe {
    spins: f64,
    pings: f64,
    writes: f64,
}

impl Probe {
    /// Probes the machine, which takes a fifth of a second.
    pub(crate) fn take(directory: &Path) -> anyhow::Result<Self> {
        Ok(Self {
            spins: spins(),
            pings: pings().context("the loopback probe failed")?,
            writes: writes(directory)
                .with_context(|| format!("can't write in {}", directory.display()))?,
        })
    }

    fn parts(self) -> [(&'static str, f64); 3] {
        [("computing", self.spins), ("loopback", self.pings), ("the disk", self.writes)]
    }
}

/// The probes of a session.
#[derive(Debug)]
pub(crate) struct Gate {
    directory: PathBuf,
    probes: Vec<Probe>,
}

impl Gate {
    /// Creates a gate whose probes write in `directory`.
    pub(crate) fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), probes: Vec::new() }
    }

    /// Takes a probe, and describes its deviation from the median if that is too large. The median
    /// includes this probe, so the first probe always passes.
    pub(crate) fn probe(&mut self) -> anyhow::Result<Option<String>> {
        let probe = Probe::take(&self.directory)?;
        self.probes.push(probe);
        Ok(self.judge(probe))
    }

    fn judge(&self, probe: Probe) -> Option<String> {
        let all: Vec<_> = self.probes.iter().map(|probe| probe.parts()).collect();
        probe.parts().into_iter().enumerate().find_map(|(at, (what, rate))| {
            let usual = median(all.iter().map(|parts| parts[at].1).collect());
            let percent = 100.0 * (rate / usual - 1.0);
            (percent.abs() > OFF_PERCENT_MAX)
                .then(|| format!("a probe of {what} was {percent:+.0} % off its usual result"))
        })
    }
}

/// Describes the steal time or foreign CPU time that disturbed a run, if any.
pub(crate) fn disturbance(row: &Row) -> Option<String> {
    if row.steal_percent > STEAL_PERCENT_MAX {
        return Some(format!("the host gave {:.1} % of the time to others", row.steal_percent));
    }
    let foreign = row.foreign_percent.filter(|percent| *percent > FOREIGN_PERCENT_MAX)?;
    Some(format!("other processes took {foreign:.1} % of the time"))
}

/// Calls `act` repeatedly for the duration `time`, and returns the calls per second.
fn rate(time: Duration, mut act: impl FnMut() -> std::io::Result<()>) -> std::io::Result<f64> {
    let start = Instant::now();
    let mut count = 0_u32;
    loop {
        act()?;
        count += 1;
        let elapsed = start.elapsed();
        if elapsed >= time {
            return Ok(f64::from(count) / elapsed.as_secs_f64());
        }
    }
}

/// Measures computing: batches of random numbers per second.
fn spins() -> f64 {
    const DRAWS: u32 = 10_000;
    let mut random = SplitMix64::new(0);
    let spin = || {
        std::hint::black_box((0..DRAWS).fold(0, |sum: u64, _| sum.wrapping_add(random.draw())));
        Ok(())
    };
    rate(SPIN, spin).expect("computing does not fail")
}

/// Measures loopback: round trips of one byte per second, between two threads.
fn pings() -> std::io::Result<f64> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let mut near = TcpStream::connect(listener.local_addr()?)?;
    let (mut far, _) = listener.accept()?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let echo = thread::spawn(move || {
        let mut byte = [0];
        while far.read_exact(&mut byte).is_ok() && far.write_all(&byte).is_ok() {}
    });
    let mut byte = [7];
    let pings = rate(PING, || {
        near.write_all(&byte)?;
        near.read_exact(&mut byte)
    });
    // Closing this end stops the echo.
    drop(near);
    let _ = echo.join();
    pings
}

/// Measures the disk: synced writes of one page per second.
fn writes(directory: &Path) -> std::io::Result<f64> {
    let file = tempfile::Builder::new().prefix("flotilla-bench-probe-").tempfile_in(directory)?;
    let durable = rustix::fs::OFlags::DSYNC.bits().cast_signed();
    let handle = OpenOptions::new().write(true).custom_flags(durable).open(file.path())?;
    let page = [0x5a; PAGE_BYTES];
    // The first write extends the file, which costs more than overwriting.
    handle.write_all_at(&page, 0)?;
    rate(WRITE, || handle.write_all_at(&page, 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::row;

    #[test]
    fn a_probe_measures_everything_and_leaves_nothing() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let probe = Probe::take(directory.path()).expect("it can be taken");
        assert!(probe.parts().iter().all(|(_, rate)| *rate > 0.0), "{probe:?}");
        let left = std::fs::read_dir(directory.path()).expect("it is there").count();
        assert_eq!(left, 0);
        assert!(Probe::take(&directory.path().join("nowhere")).is_err());
    }

    #[test]
    fn what_is_off_the_median_is_told() {
        let usual = Probe { spins: 100.0, pings: 50.0, writes: 10.0 };
        let slow = Probe { writes: 8.0, ..usual };
        let fast = Probe { spins: 109.0, ..usual };
        let probes = vec![usual, slow, usual, fast, usual];
        let gate = Gate { directory: PathBuf::new(), probes };
        assert_eq!([usual, fast].map(|probe| gate.judge(probe)), [None, None]);
        let told = gate.judge(slow).expect("it is off");
        assert_eq!(told, "a probe of the disk was -20 % off its usual result");
    }

    #[test]
    fn others_are_told() {
        let mut row = row::tests::row(1, 0);
        assert_eq!(disturbance(&row), None);
        row.foreign_percent = Some(7.0);
        let told = disturbance(&row).expect("it is too much");
        assert_eq!(told, "other processes took 7.0 % of the time");
    }
}
