//! `CONFIG REWRITE` for `redis.conf`, and `ACL SAVE` and `ACL LOAD` for the ACL file.
//!
//! The node passes a [`FileTask`] to a thread beside its event loop, which calls [`RedisFiles`].
//! `settings/rewrite.rs` replaces a file atomically.
//!
//! As in Redis, a rewrite also keeps the flags of this start. New lines replace the first old line
//! of their name, or else go to the end. Later old lines of that name are dropped. Comments and all
//! other lines stay, and included files are not touched.

use std::collections::BTreeMap;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use flotilla_server::{ConfigFiles, FileOutcome, FileTask, PasswordHash, Setting, TLS_FILES};

use super::syntax::{Directive, decoded, line_of, read_users, words_of};
use crate::settings::rewrite::rewrite;

/// Flags that concern one start, or that the node reports itself.
const NOT_KEPT: [&str; 4] = ["daemonize", "rename-command", "reset-default-user", "user"];

/// The new lines for each name. An empty list removes the old lines.
type Lines = BTreeMap<String, Vec<Vec<u8>>>;

/// The files of `redis-server`.
pub(super) struct RedisFiles {
    config: Option<PathBuf>,
    acl: Option<PathBuf>,
    /// The password of the user `default`, unless the ACL file defines that user.
    password: Option<PasswordHash>,
    /// The flags of this start, which a rewrite also keeps. They may hold a password.
    of_flags: Lines,
}

impl RedisFiles {
    /// Prepares the files of a start with these `flags`. `directory` is the outcome of all `dir`
    /// directives.
    pub(super) fn new(
        config: Option<PathBuf>,
        acl: Option<PathBuf>,
        password: Option<PasswordHash>,
        flags: &[Directive],
        directory: &Path,
    ) -> Self {
        let line = |flag: &Directive| match flag.name.as_str() {
            // A relative `dir` would lead elsewhere once it stands in the file.
            "dir" => line_of("dir", [directory.as_os_str().as_bytes()]),
            name => line_of(name, flag.words.iter().map(Vec::as_slice)),
        };
        let kept = flags.iter().filter(|flag| !NOT_KEPT.contains(&flag.name.as_str()));
        let of_flags = kept.map(|flag| (current_name(&flag.name), vec![line(flag)])).collect();
        Self { config, acl, password, of_flags }
    }

    /// The new lines: the flags, overridden by the node's settings, and the users unless an ACL
    /// file has them. `users` is in the format of an ACL file.
    fn lines(&self, settings: &BTreeMap<&str, String>, users: &[u8]) -> Lines {
        let mut lines = self.of_flags.clone();
        for (name, value) in settings {
            // A path is one word, whatever spaces it has.
            let words_max = if TLS_FILES.contains(name) { 1 } else { usize::MAX };
            let line = line_of(name, value.splitn(words_max, ' ').map(str::as_bytes));
            lines.insert((*name).to_owned(), vec![line]);
        }
        if self.acl.is_none() {
            if users.split(|byte| *byte == b'\n').any(|line| line.starts_with(b"user default ")) {
                // The user's line has the present password.
                lines.insert("requirepass".to_owned(), Vec::new());
            }
            let users = users.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
            let users = users.map(|line| line_of("user", line.split(|byte| *byte == b' ').skip(1)));
            lines.insert("user".to_owned(), users.collect());
        }
        lines
    }
}

impl ConfigFiles for RedisFiles {
    fn run(&self, task: &FileTask) -> Result<FileOutcome, String> {
        match task {
            FileTask::Settings { settings, users } => {
                let path = self.config.as_ref().ok_or("there is no configuration file")?;
                rewrite(path, |old| Ok(with_lines(&decoded(old), self.lines(settings, users))))
            }
            FileTask::LoadUsers { has_all_channels } => {
                let path = self.acl.as_ref().ok_or("there is no ACL file")?;
                let users =
                    read_users(path, self.password, *has_all_channels).map(FileOutcome::Users);
                users.map_err(|error| format!("{error:#}. The users have not changed"))
            }
            FileTask::Users(users) => {
                rewrite(self.acl.as_ref().ok_or("there is no ACL file")?, |_| Ok(users.clone()))
            }
            FileTask::Tls(_) => unreachable!("the server reads TLS files itself"),
        }
    }
}

impl std::fmt::Debug for RedisFiles {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("RedisFiles").finish_non_exhaustive()
    }
}

/// The name of a setting in the table, also for an older spelling of that name.
fn current_name(name: &str) -> String {
    Setting::find(name).map_or(name, |setting| setting.name).to_owned()
}

/// Returns the text of a file with the new lines. The file keeps its kind of line end.
fn with_lines(old: &[u8], mut lines: Lines) -> Vec<u8> {
    let line_end: &[u8] = if old.windows(2).any(|it| it == b"\r\n") { b"\r\n" } else { b"\n" };
    let mut new: Vec<Vec<u8>> = Vec::new();
    for line in old.split_inclusive(|byte| *byte == b'\n') {
        let line = line.strip_suffix(b"\n").unwrap_or(line);
        let words = words_of(line).unwrap_or_default();
        let name = words.first().map(|it| String::from_utf8_lossy(it).to_ascii_lowercase());
        match name.and_then(|name| lines.get_mut(&current_name(&name))) {
            // `append` empties the list, so a later line of this name is replaced by nothing.
            Some(replacement) => new.append(replacement),
            None => new.push(line.strip_suffix(b"\r").unwrap_or(line).to_vec()),
        }
    }
    new.extend(lines.into_values().flatten());
    new.iter().flat_map(|line| [line.as_slice(), line_end]).flatten().copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rewrite_replaces_lines_in_place_and_keeps_the_flags() {
        let port = Directive { name: "port".to_owned(), words: vec![b"7".to_vec()], line: None };
        let files = RedisFiles::new(None, None, None, &[port], Path::new("/"));
        let settings = [("busy-reply-threshold", "9"), ("save", ""), ("timeout", "5")];
        let settings = settings.map(|(name, value)| (name, value.to_owned())).into();
        let lines = files.lines(&settings, b"user default on ~it's +@all\n");
        let old = "# save\r\nSAVE 9 1\r\nsave 1 9\r\nrequirepass x\r\nlua-time-limit 1\r\nhz 1";
        let new = "# save\r\nsave \"\"\r\nbusy-reply-threshold 9\r\nhz 1\r\nport 7\r\ntimeout 5\r\n\
                   user default on \"~it\\'s\" +@all\r\n";
        assert_eq!(String::from_utf8_lossy(&with_lines(old.as_bytes(), lines)), new);
    }
}
