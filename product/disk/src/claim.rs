//! Keeps a second process out of a data directory where file locks don't reach it, as on NFS.
//!
//! A process *claims* the directory with an empty file, whose name says who the process is. The
//! claim is a lease: the owner looks for its file several times a second, and may use the directory
//! for [`LEASE`] after each look. Every change of a file checks that lease ([`Lease::check`]), and
//! a durable write does so again before it returns. A check reads only the clock.
//!
//! | a starting process finds | and so |
//! |---|---|
//! | no other claim, or that of a process which has ended on this machine | starts at once |
//! | any other claim | *challenges* it: renames the file, and waits for [`CHALLENGE_WAIT`] |
//! | after that wait, the renamed file | removes it and starts: the former owner's lease has ended |
//! | after that wait, no such file | refuses: the owner has answered by another rename |
//!
//! The file system orders an answer and a removal, so only one of them succeeds. An owner that was
//! paused for the whole wait finds its file gone, and acknowledges nothing more.
//!
//! Invariant: a challenger reads the log only after the former owner's lease has ended, and so
//! finds every write that the former owner has reported as durable. For that, the clocks of the
//! machines must agree in rate within a factor of two.

use std::fs::File;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use rustix::fs::{AtFlags, Dir, Mode, OFlags, openat, renameat, unlinkat};
use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};
use rustix::time::clock_gettime;

use crate::file_disk::is_no_room;
use crate::system::{LEASE_CLOCK, machine, refresh_listing};

/// The owner may use the directory for this long after it began to look for its claim.
const LEASE: Duration = Duration::from_millis(500);
/// The interval between two looks.
const RENEW_EVERY: Duration = Duration::from_millis(200);
/// The time that an owner has for its answer: longer than a lease, for clocks that drift.
const CHALLENGE_WAIT: Duration = LEASE.saturating_mul(2);

/// A claim's name is this prefix, then the fields `machine.process.random`.
const PREFIX: &str = "in-use.";
/// A challenger appends this to the name.
const CHALLENGED: &str = ".challenged";

/// Whether a file of a data directory is the claim of a process, and so holds no data.
pub fn is_claim_file(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// This process's claim of a directory. Dropping it ends the lease, and removes the file.
#[derive(Debug)]
pub(crate) struct Claim {
    lease: Arc<Lease>,
}

impl Claim {
    /// Claims a directory, and starts the thread that renews the lease. The error has the kind
    /// [`io::ErrorKind::WouldBlock`] if another process uses the directory.
    pub(crate) fn take(directory: &File) -> io::Result<Self> {
        let claim = Self::take_unrenewed(directory)?;
        let lease = Arc::clone(&claim.lease);
        thread::Builder::new().name("directory lease".to_owned()).spawn(move || {
            while !lease.is_lost() {
                thread::sleep(RENEW_EVERY);
                // After a failure the lease runs out, and the next write reports the cause.
                let _ = lease.renew();
            }
        })?;
        Ok(claim)
    }

    /// Like [`Claim::take`], without the thread.
    fn take_unrenewed(directory: &File) -> io::Result<Self> {
        let mut files = ClaimFiles { directory: Dir::read_from(directory)?, own: None };
        // Of two processes that start together, at least one sees the other's file.
        files.create_own()?;
        let lease = Lease {
            files: Mutex::new(files),
            until_micros: AtomicU64::new(0),
            is_lost: AtomicBool::new(false),
        };
        let claim = Self { lease: Arc::new(lease) };
        claim.lease.files().remove_others()?;
        claim.lease.renew()?;
        Ok(claim)
    }

    /// Returns the lease, for those that change the directory's files.
    pub(crate) fn lease(&self) -> Arc<Lease> {
        Arc::clone(&self.lease)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let files = self.lease.files();
        self.lease.end();
        if let Some(own) = &files.own {
            // A file that stays behind only delays the next start.
            let _ = files.remove(own);
        }
    }
}

/// The right to change the files of a claimed directory.
#[derive(Debug)]
pub(crate) struct Lease {
    files: Mutex<ClaimFiles>,
    /// The end of the lease, by [`micros_since_boot`].
    until_micros: AtomicU64,
    /// Whether the claim is gone for good.
    is_lost: AtomicBool,
}

impl Lease {
    /// Fails unless this process still owns the directory. Does IO only if the lease has run out.
    #[inline]
    pub(crate) fn check(&self) -> io::Result<()> {
        if micros_since_boot() < self.until_micros.load(Ordering::Acquire) {
            return Ok(());
        }
        self.renew()
    }

    /// Whether the last look has found the claim gone. Never blocks.
    pub(crate) fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Acquire)
    }

    /// Looks for this process's claim, answers a challenge, and extends the lease.
    #[cold]
    fn renew(&self) -> io::Result<()> {
        let mut files = self.files();
        // The lease counts from before the look, which may take any time.
        let until_micros = micros_since_boot() + LEASE.as_micros() as u64;
        if self.is_lost() || !files.keep_own()? {
            self.end();
            return Err(taken());
        }
        self.until_micros.store(until_micros, Ordering::Release);
        Ok(())
    }

    fn end(&self) {
        self.until_micros.store(0, Ordering::Release);
        self.is_lost.store(true, Ordering::Release);
    }

    fn files(&self) -> MutexGuard<'_, ClaimFiles> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The claims in a directory.
#[derive(Debug)]
struct ClaimFiles {
    directory: Dir,
    /// The name of this process's claim; `None` while the disk is too full for an empty file.
    own: Option<String>,
}

impl ClaimFiles {
    /// Creates this process's claim. A full disk is no error, since a node must start there.
    fn create_own(&mut self) -> io::Result<()> {
        let name = new_name()?;
        let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
        match openat(self.directory.fd()?, &name, flags, Mode::RUSR | Mode::WUSR) {
            Ok(_) => self.own = Some(name),
            Err(error) if is_no_room(&error.into()) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Removes the claims of all other processes. Fails if one of them answers its challenge.
    fn remove_others(&mut self) -> io::Result<()> {
        let mut challenged = Vec::new();
        for name in self.others()? {
            if has_ended(&name) {
                self.remove(&name)?;
            } else if name.ends_with(CHALLENGED) {
                challenged.push(name);
            } else {
                let renamed = format!("{name}{CHALLENGED}");
                if !self.rename(&name, &renamed)? {
                    return Err(taken());
                }
                challenged.push(renamed);
            }
        }
        if !challenged.is_empty() {
            thread::sleep(CHALLENGE_WAIT);
        }
        for name in challenged {
            self.remove(&name)?;
        }
        // An owner that has answered has a file with a new name.
        if self.others()?.is_empty() { Ok(()) } else { Err(taken()) }
    }

    /// Whether this process still has its claim. Answers a challenge.
    fn keep_own(&mut self) -> io::Result<bool> {
        let Some(own) = self.own.clone() else {
            self.create_own()?;
            return Ok(self.others()?.is_empty());
        };
        if self.list()?.contains(&own) {
            return Ok(true);
        }
        // With the former name, a challenger could mistake a later challenge for its own.
        let name = new_name()?;
        let has_answered = self.rename(&format!("{own}{CHALLENGED}"), &name)?;
        self.own = Some(name);
        Ok(has_answered)
    }

    fn others(&mut self) -> io::Result<Vec<String>> {
        let mut names = self.list()?;
        names.retain(|name| Some(name) != self.own.as_ref());
        Ok(names)
    }

    fn list(&mut self) -> io::Result<Vec<String>> {
        // If the system lacks the call, its cached listing has to be trusted.
        let _ = refresh_listing(self.directory.fd()?);
        self.directory.rewind();
        let mut names = Vec::new();
        for entry in &mut self.directory {
            let entry = entry?;
            let name = entry.file_name().to_str().ok().filter(|name| is_claim_file(name));
            names.extend(name.map(str::to_owned));
        }
        Ok(names)
    }

    /// Renames a file. Returns whether the file existed.
    fn rename(&self, from: &str, to: &str) -> io::Result<bool> {
        let directory = self.directory.fd()?;
        match renameat(directory, from, directory, to) {
            Ok(()) => Ok(true),
            Err(Errno::NOENT) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Removes a file, if it exists.
    fn remove(&self, name: &str) -> io::Result<()> {
        match unlinkat(self.directory.fd()?, name, AtFlags::empty()) {
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// The error of a process that does not own the directory.
pub(crate) fn taken() -> io::Error {
    io::Error::new(
        io::ErrorKind::WouldBlock,
        "another process has taken over the data directory, or the directory was emptied; give \
         each node a directory of its own",
    )
}

/// Returns a name for this process's claim that no claim has had before.
fn new_name() -> io::Result<String> {
    let machine = machine().unwrap_or_default();
    Ok(format!("{PREFIX}{machine}.{}.{:016x}", std::process::id(), getrandom::u64()?))
}

/// Whether the process of a claim has certainly ended, which only its own machine can tell.
fn has_ended(name: &str) -> bool {
    let mut fields = name.trim_start_matches(PREFIX).split('.');
    let is_local = machine().is_some_and(|machine| fields.next() == Some(&machine));
    let process = fields.next().and_then(|id| id.parse::<u32>().ok());
    let process = process.and_then(|id| Pid::from_raw(id.try_into().ok()?));
    is_local && process.is_some_and(|id| test_kill_process(id) == Err(Errno::SRCH))
}

fn micros_since_boot() -> u64 {
    let time = clock_gettime(LEASE_CLOCK);
    time.tv_sec as u64 * 1_000_000 + time.tv_nsec as u64 / 1_000
}

#[cfg(test)]
mod tests {
    use flotilla_storage::{BLOCK, Disk as _};
    use tempfile::TempDir;

    use super::*;
    use crate::{FileDisk, WriteMode};

    /// Returns a new directory and its handle. No test here takes the `flock`.
    fn directory() -> (TempDir, File) {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let handle = File::open(directory.path()).expect("the directory exists");
        (directory, handle)
    }

    #[test]
    fn second_claim_is_refused_while_the_owner_runs() {
        let (directory, handle) = directory();
        let owner = Claim::take(&handle).expect("the directory is new");
        let error = Claim::take(&handle).expect_err("the owner answers");
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
        owner.lease.renew().expect("the owner keeps its claim");
        drop(owner);
        assert_eq!(directory.path().read_dir().expect("the directory exists").count(), 0);
    }

    #[test]
    fn paused_owner_changes_no_file_after_a_takeover() {
        let (directory, handle) = directory();
        let paused = Claim::take_unrenewed(&handle).expect("the directory is new");
        let mut disk = FileDisk::leased(directory.path(), WriteMode::WriteThenSync, paused.lease());
        disk.create("log", BLOCK as u64).expect("the disk has space");
        let log = disk.open_log("log").expect("the file exists");
        log.write_durably(0, b"kept").expect("the lease is valid");

        let successor = Claim::take(&handle).expect("the owner does not answer");
        let results = [
            log.write_durably(0, b"lost"),
            disk.write("log", 0, b"lost"),
            disk.sync("log"),
            disk.create("log", BLOCK as u64),
            disk.rename("log", "other"),
            disk.remove("log"),
            disk.sync_directory(),
        ];
        for result in results {
            let error = result.expect_err("the lease has ended").to_string();
            assert!(error.contains("another process has taken over"), "{error}");
        }
        assert_eq!(disk.read("log", 0, 4).expect("the file stays"), b"kept");
        drop(paused);
        successor.lease.renew().expect("the successor keeps its claim");
    }

    #[test]
    #[cfg(all(target_os = "linux", not(feature = "portable")))]
    fn only_a_process_of_this_machine_is_known_to_have_ended() {
        let mut child = std::process::Command::new("true").spawn().expect("there is `true`");
        child.wait().expect("the child ends");
        let here = machine().expect("there is /proc");
        let claim_of = |machine: &str, process: u32| format!("{PREFIX}{machine}.{process}.0");
        assert!(has_ended(&claim_of(&here, child.id())));
        assert!(!has_ended(&claim_of(&here, std::process::id())));
        assert!(!has_ended(&claim_of("elsewhere", child.id())));
    }
}
