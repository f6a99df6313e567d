//! The shell's command history, saved between sessions.
//!
//! Each line is appended at once, so several shells can share the file. The history is a
//! convenience: errors of its file are ignored. A line that seems to have a password is never
//! saved.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

/// The number of lines that can be recalled.
pub(super) const LINES_MAX: usize = 1_000;

/// The environment variable that overrides the default file in the home directory.
const VARIABLE: &str = "FLOTILLA_HISTORY";
const FILE_NAME: &str = ".flotilla_history";

/// The commands, options and settings that a password may follow.
const PASSWORD_WORDS: [&str; 8] = [
    "auth",
    "auth2",
    "setuser",
    "requirepass",
    "masterauth",
    "primaryauth",
    "tls-key-file-pass",
    "tls-client-key-file-pass",
];

/// The history file. If the file can't be used, the shell works without saving its history.
#[derive(Debug, Default)]
pub(super) struct HistoryFile {
    file: Option<File>,
    lines: Vec<String>,
}

impl HistoryFile {
    /// Opens the current user's history.
    pub(super) fn open() -> Self {
        history_path(std::env::var_os(VARIABLE), std::env::var_os("HOME"))
            .map_or_default(|path| Self::at(&path))
    }

    /// Opens or creates the file, and reads its last lines.
    fn at(path: &Path) -> Self {
        let mut options = OpenOptions::new();
        // Only the owner may read the history.
        options.read(true).append(true).create(true).mode(0o600);
        let Ok(mut file) = options.open(path) else { return Self::default() };
        // The mode above applies only to a new file.
        let _ = flotilla_server::make_private(path);
        let mut text = Vec::new();
        let _ = file.read_to_end(&mut text);
        let text = String::from_utf8_lossy(&text);
        let all: Vec<&str> = text.lines().collect();
        let lines: Vec<String> =
            all[all.len().saturating_sub(LINES_MAX)..].iter().map(ToString::to_string).collect();
        // The file may grow to twice the limit, so that few starts rewrite it.
        if all.len() > 2 * LINES_MAX && file.set_len(0).is_ok() {
            let _ = file.write_all((lines.join("\n") + "\n").as_bytes());
        }
        Self { file: Some(file), lines }
    }

    /// The lines of earlier sessions, oldest first.
    pub(super) fn lines(&self) -> &[String] {
        &self.lines
    }

    /// Saves a line, unless the line may contain a password.
    pub(super) fn add(&mut self, line: &str, args: &[Vec<u8>]) {
        let is_telling = |word: &Vec<u8>| {
            PASSWORD_WORDS.iter().any(|telling| word.eq_ignore_ascii_case(telling.as_bytes()))
        };
        let has_password = args.iter().any(is_telling);
        if !has_password && let Some(file) = &mut self.file {
            let _ = file.write_all(format!("{}\n", line.trim()).as_bytes());
        }
    }
}

/// The path of the history file. An empty variable disables the file.
fn history_path(named: Option<OsString>, home: Option<OsString>) -> Option<PathBuf> {
    match named {
        Some(named) => (!named.is_empty()).then(|| named.into()),
        None => home.map(|home| Path::new(&home).join(FILE_NAME)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_there_the_next_time_but_for_passwords() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let path = directory.path().join("history");
        let mut history = HistoryFile::at(&path);
        assert!(history.lines().is_empty());
        for line in [
            "GET a",
            "AUTH default secret",
            "hello 3 auth default secret",
            "ACL SETUSER ann >secret",
            "CONFIG SET requirepass secret",
            "CONFIG SET masterauth secret",
            "MIGRATE db2 6379 k 0 1000 AUTH2 ann secret",
            "PING",
        ] {
            let args: Vec<Vec<u8>> = line.split(' ').map(Into::into).collect();
            history.add(line, &args);
        }
        assert_eq!(HistoryFile::at(&path).lines(), ["GET a", "PING"]);
        let many = "GET b\n".repeat(2 * LINES_MAX) + "GET c\n";
        std::fs::write(&path, many).expect("there is room");
        assert_eq!(HistoryFile::at(&path).lines().len(), LINES_MAX);
        let kept = std::fs::read_to_string(&path).expect("it is text");
        assert_eq!((kept.lines().count(), kept.ends_with("GET c\n")), (LINES_MAX, true));
    }

    #[test]
    fn the_file_is_named_by_the_environment() {
        let home = || Some("/home/one".into());
        assert_eq!(history_path(None, home()), Some("/home/one/.flotilla_history".into()));
        assert_eq!(history_path(Some("/other".into()), home()), Some("/other".into()));
        assert_eq!([history_path(Some("".into()), home()), history_path(None, None)], [None, None]);
    }
}
