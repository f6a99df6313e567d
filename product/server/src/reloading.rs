//! A value that is read from files, and read again when they change: the one mechanism by which
//! nodes and tools follow their certificates, secrets and passwords.
//!
//! Changed files give a *candidate*, while new connections still use the value in force. The owner
//! tries the candidate, and then adopts or refuses it. A refused candidate stays, and is tried
//! again, since the other side may yet change too.
//!
//! | owner | checks the files | tries a candidate |
//! |---|---|---|
//! | a node (`credentials.rs`) | twice a second | with itself, and against the files of its peers |
//! | a tool | before each connection | on that connection |
//!
//! Files are compared by their contents, since a copy may keep size and time, and a change of
//! permissions keeps both. Pipes can be read only once, so their value never changes.

use std::fmt;
use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::text_log::{Level, log_line};

/// A system's bundle of root certificates has a twentieth of this.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Reads the value from its files. The argument is the value in force, except at the first time.
type Load<T> = dyn Fn(Option<&T>) -> Result<T, String> + Send + Sync;

/// A value that follows its files.
pub struct Reloading<T>(Mutex<State<T>>);

struct State<T> {
    source: Arc<Source<T>>,
    in_force: Version<T>,
    candidate: Option<Version<T>>,
    /// The reason why the present files are not in force.
    refusal: Option<String>,
}

struct Source<T> {
    /// Names the value in the log, as in "the former password".
    subject: &'static str,
    files: Vec<PathBuf>,
    load: Box<Load<T>>,
}

struct Version<T> {
    value: Arc<T>,
    /// The hash of the files' contents; `None` if the value is not from the files.
    digest: Option<u64>,
}

impl<T> Reloading<T> {
    /// Reads the value for the first time. `files` are all that `load` may read, and need not
    /// exist. An error of `load` names the file and the cure.
    pub fn read(
        subject: &'static str,
        mut files: Vec<PathBuf>,
        load: impl Fn(Option<&T>) -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Self, String> {
        if files.iter().any(|file| file.exists() && !file.is_file()) {
            files.clear();
        }
        let source = Arc::new(Source { subject, files, load: Box::new(load) });
        let in_force = source.read(None)?;
        Ok(Self(Mutex::new(State { source, in_force, candidate: None, refusal: None })))
    }

    /// A value that has no files.
    pub fn fixed(value: T) -> Self {
        let load = Box::new(|_: Option<&T>| Err("there is no file to read".to_owned()));
        let source = Arc::new(Source { subject: "value", files: Vec::new(), load });
        let in_force = Version { value: Arc::new(value), digest: Some(source.digest()) };
        Self(Mutex::new(State { source, in_force, candidate: None, refusal: None }))
    }

    /// Reads the files if they have changed, or if they could not be read. Changed files must stay
    /// the same for the time `rest`, since their writer may not have finished.
    pub fn check(&self, rest: Duration) {
        let source = Arc::clone(&self.state().source);
        let digest = Some(source.digest());
        let in_force = {
            let mut state = self.state();
            if state.candidate.as_ref().is_some_and(|it| it.digest == digest) {
                return;
            }
            if state.in_force.digest == digest {
                state.candidate = None;
                state.refusal = None;
                return;
            }
            Arc::clone(&state.in_force.value)
        };
        // The lock is free meanwhile, since an event loop may wait for it.
        std::thread::sleep(rest);
        if Some(source.digest()) != digest {
            return;
        }
        let read = source.read(Some(&in_force));
        let mut state = self.state();
        if !Arc::ptr_eq(&state.source, &source) {
            return;
        }
        match read {
            Ok(version) => {
                state.candidate = Some(version);
                state.refusal = None;
            }
            Err(reason) => {
                state.candidate = None;
                state.refuse(reason);
            }
        }
    }

    /// Puts a candidate in force, unless the files have changed again since.
    pub fn adopt(&self, candidate: &Arc<T>) {
        let mut state = self.state();
        let Some(adopted) = state.candidate.take_if(|it| Arc::ptr_eq(&it.value, candidate)) else {
            return;
        };
        state.in_force = adopted;
        state.refusal = None;
        log_line(Level::Info, format_args!("loaded the changed {}", state.source.subject));
    }

    /// Records why the candidate does not work now. Logs each reason once.
    pub fn refuse(&self, reason: String) {
        self.state().refuse(reason);
    }

    /// Reads the files anew, and puts their value in force without a trial.
    pub fn read_again(&self) -> Result<(), String> {
        let source = Arc::clone(&self.state().source);
        let in_force = source.read(None)?;
        *self.state() = State { source, in_force, candidate: None, refusal: None };
        Ok(())
    }

    /// Follows the files of `other` from now on, and takes its value.
    pub(crate) fn replace(&self, other: Self) {
        *self.state() = other.0.into_inner().unwrap_or_else(PoisonError::into_inner);
    }

    /// Puts the value of an earlier process in force. The value of the files becomes the candidate.
    pub(crate) fn resume(&self, former: T) {
        let mut state = self.state();
        let former = Version { value: Arc::new(former), digest: None };
        state.candidate = Some(std::mem::replace(&mut state.in_force, former));
    }

    /// The value for a new connection.
    pub fn in_force(&self) -> Arc<T> {
        Arc::clone(&self.state().in_force.value)
    }

    /// The value of the changed files, if they could be read.
    pub fn candidate(&self) -> Option<Arc<T>> {
        self.state().candidate.as_ref().map(|it| Arc::clone(&it.value))
    }

    /// The reason why the present files are not in force.
    pub fn refusal(&self) -> Option<String> {
        self.state().refusal.clone()
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Shows no value, since that may be a secret.
impl<T> fmt::Debug for Reloading<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Reloading").field(&self.state().source.files).finish()
    }
}

impl<T> State<T> {
    fn refuse(&mut self, reason: String) {
        if self.refusal.as_ref() != Some(&reason) {
            let subject = self.source.subject;
            log_line(Level::Warning, format_args!("keeping the former {subject}: {reason}"));
            self.refusal = Some(reason);
        }
    }
}

impl<T> Source<T> {
    fn read(&self, in_force: Option<&T>) -> Result<Version<T>, String> {
        // The digest comes first, so that a change during the read causes another one.
        let digest = Some(self.digest());
        Ok(Version { value: Arc::new((self.load)(in_force)?), digest })
    }

    fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for file in &self.files {
            file.is_file().then(|| read_small_file(file).ok()).hash(&mut hasher);
        }
        hasher.finish()
    }
}

/// Reads a file of credentials, without the byte order marks that some editors write. Files that
/// were joined have such a mark at the start of any line.
pub fn read_small_file(file: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(file)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it has over {} MiB", FILE_BYTES_MAX >> 20)));
    }
    let mut text = Vec::with_capacity(bytes.len());
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        text.extend_from_slice(line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_file_is_a_candidate_until_it_is_adopted_or_changed_back() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let file = directory.path().join("number");
        std::fs::write(&file, "1").expect("there is room");
        let path = file.clone();
        let number = Reloading::read("number", vec![file.clone()], move |_| {
            let bytes = read_small_file(&path).map_err(|_| "missing")?;
            String::from_utf8_lossy(&bytes).parse::<u8>().map_err(|_| "no number".to_owned())
        });
        let number = number.expect("the file has a number");
        let after = |text: &str| {
            std::fs::write(&file, text).expect("there is room");
            number.check(Duration::ZERO);
            (*number.in_force(), number.candidate().map(|it| *it), number.refusal())
        };
        assert_eq!(after("\u{feff}1"), (1, None, None));
        assert_eq!(after("x"), (1, None, Some("no number".to_owned())));
        assert_eq!(after("2"), (1, Some(2), None));
        number.refuse("even".to_owned());
        assert_eq!(after("2"), (1, Some(2), Some("even".to_owned())));
        assert_eq!(after("1"), (1, None, None));

        after("2");
        let outdated = number.candidate().expect("the file has changed");
        after("3");
        number.adopt(&outdated);
        assert_eq!(after("3"), (1, Some(3), None));
        number.adopt(&number.candidate().expect("the file has changed"));
        assert_eq!(after("3"), (3, None, None));
        std::fs::remove_file(&file).expect("the file exists");
        number.check(Duration::ZERO);
        assert_eq!(number.refusal().as_deref(), Some("missing"));
    }
}
