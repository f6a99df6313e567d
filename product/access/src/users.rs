//! All ACL users by name, the check of a login, and the format of an ACL file.
//!
//! Each node builds its [`Users`] from the records of the meta shard (`node-clients/users`). A user
//! is shared with the connections that have logged in, and a change replaces it.
//!
//! # Invariants
//! - The user `default` always exists. Unless it is configured, the built-in one takes its place.
//! - Every user here carries the node's renamed commands, which its scripts may not call.

use std::collections::BTreeMap;
use std::sync::Arc;

use thiserror::Error;

use crate::error::{REDACTED, RulesError};
use crate::password::PasswordHash;
use crate::pattern::has_spaces;
use crate::renames::Renames;
use crate::user::User;

/// The name of a connection's user until the client authenticates as another user.
pub const DEFAULT: &[u8] = b"default";

/// The users of a cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct Users {
    /// The users that were configured explicitly.
    by_name: BTreeMap<Vec<u8>, Arc<User>>,
    /// The built-in `default` user, in effect while `by_name` has no user of that name.
    built_in: Arc<User>,
    /// The commands that these users may use neither in scripts nor through HTTP.
    pub(crate) renames: Renames,
}

impl Default for Users {
    /// Creates only the `default` user, unrestricted and without a password.
    fn default() -> Self {
        Self::new(None)
    }
}

impl Users {
    /// Creates only the `default` user, unrestricted and with the given password, if any.
    pub fn new(password: Option<PasswordHash>) -> Self {
        let built_in = Arc::new(User::unlimited(DEFAULT, password));
        Self { by_name: BTreeMap::new(), built_in, renames: Renames::default() }
    }

    /// Forbids the renamed commands in the scripts of all present and later users.
    pub fn set_renames(&mut self, renames: &Renames) {
        self.renames = renames.clone();
        for user in self.by_name.values_mut().chain([&mut self.built_in]) {
            *user = Arc::new(User::clone(user).with_renames(renames));
        }
    }

    /// Looks up a user by name.
    pub fn find(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name).or_else(|| (name == DEFAULT).then_some(&self.built_in))
    }

    /// The user of a connection until the client authenticates as another user.
    pub fn default_user(&self) -> &Arc<User> {
        self.by_name.get(DEFAULT).unwrap_or(&self.built_in)
    }

    /// Whether nobody has configured the user `default`.
    pub fn has_built_in_default(&self) -> bool {
        !self.by_name.contains_key(DEFAULT)
    }

    /// Returns the user if the name and password permit a login.
    pub fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<&Arc<User>> {
        // Hash for unknown names too, so that timing does not reveal whether the user exists.
        let password = PasswordHash::of(password);
        self.find(name).filter(|user| user.accepts(&password))
    }

    /// The user name of a login, for a log. Hides a password that was given in place of the name.
    pub fn loggable_name(&self, name: &[u8]) -> String {
        let hash = PasswordHash::of(name);
        let is_password =
            self.find(name).is_none() && self.iter().any(|user| user.has_password(&hash));
        if is_password { "(redacted)".to_owned() } else { String::from_utf8_lossy(name).into() }
    }

    /// All users, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<User>> {
        // The built-in user is not in the map, and goes where its name belongs.
        let before = self.by_name.range(..DEFAULT.to_vec());
        let built_in = self.has_built_in_default().then_some(&self.built_in);
        let behind = self.by_name.range(DEFAULT.to_vec()..);
        before.map(|(_, user)| user).chain(built_in).chain(behind.map(|(_, user)| user))
    }

    /// Returns the result of `ACL SETUSER`: the existing user, or a new one, with `rules` applied.
    pub fn changed<'a>(
        &self,
        name: &[u8],
        rules: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<User, RulesError> {
        match self.find(name) {
            Some(user) => user.with_rules(rules),
            None => User::new(name).with_rules(rules),
        }
    }

    /// Inserts a user, replacing any user of the same name.
    pub fn set(&mut self, user: User) {
        self.by_name.insert(user.name().to_vec(), Arc::new(user.with_renames(&self.renames)));
    }

    /// Removes a user, or resets `default` to its initial state. Returns whether such a user was
    /// configured.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.by_name.remove(name).is_some()
    }

    /// Formats the configured users as a Redis ACL file, one line per user.
    pub fn to_text(&self) -> Vec<u8> {
        let lines = self.by_name.values().map(|user| line(user));
        lines.flat_map(|line| [line, b"\n".to_vec()]).flatten().collect()
    }

    /// Sets a user from the words of a line in a file; the rules apply to a new user. A misspelled
    /// rule is an error, since the rule would forbid nothing.
    pub fn define(&mut self, name: &[u8], rules: &[&[u8]]) -> Result<(), LineError> {
        if name.is_empty() || !is_name(name) {
            return Err(LineError::BadName);
        }
        let user = User::new(name).with_rules(rules.iter().copied());
        self.set(user.map_err(|error| located(error, rules))?);
        Ok(())
    }

    /// Replaces all configured users with those of an ACL file. An error leaves the users
    /// unchanged.
    pub fn read_text(&mut self, text: &[u8]) -> Result<(), TextError> {
        let mut read = Self { renames: self.renames.clone(), ..Self::default() };
        for (at, line) in text.split(|byte| *byte == b'\n').enumerate() {
            let line = line.trim_ascii();
            if line.is_empty() {
                continue;
            }
            let error = |what| TextError { line: at + 1, what };
            let rest = line.strip_prefix(b"user ").ok_or_else(|| error(LineError::NoUser))?;
            let mut words = rest.split(|byte| *byte == b' ');
            let name = words.next().unwrap_or_default();
            if read.by_name.contains_key(name) {
                return Err(error(LineError::Twice(String::from_utf8_lossy(name).into())));
            }
            let rules: Vec<_> = words.filter(|word| !word.is_empty()).collect();
            read.define(name, &rules).map_err(error)?;
        }
        self.by_name = read.by_name;
        Ok(())
    }
}

/// The rules as they count under `acl-pubsub-default allchannels`: a new user, a reset one and a
/// selector begin with all channels.
pub fn with_all_channels(rules: &[&[u8]], is_new: bool) -> Vec<Vec<u8>> {
    const RULE: &[u8] = b"allchannels";
    let mut all = Vec::from_iter(is_new.then(|| RULE.to_vec()));
    for rule in rules {
        let selector = rule.strip_prefix(b"(").map(|rest| [b"(", RULE, b" ", rest].concat());
        all.push(selector.unwrap_or_else(|| rule.to_vec()));
        if rule.eq_ignore_ascii_case(b"reset") {
            all.push(RULE.to_vec());
        }
    }
    all
}

/// Converts the error of a line's rules. If the error has redacted the whole rule as a possible
/// password, the result names the rule by its position instead.
fn located(error: RulesError, rules: &[&[u8]]) -> LineError {
    let is_hidden = |error: &RulesError| match error {
        RulesError::Rule { rule, .. } => rule == REDACTED,
        _ => false,
    };
    if !is_hidden(&error) {
        return LineError::Rules(error);
    }
    // The error does not say which word has failed, so each word is tried alone on a new user.
    let is_cause =
        |word: &&[u8]| User::new(DEFAULT).with_rules([*word]).is_err_and(|it| is_hidden(&it));
    match rules.iter().position(is_cause) {
        Some(before) => LineError::UnknownRule(before + 1),
        None => LineError::Rules(error),
    }
}

/// Formats a user as a line of `ACL LIST` or of an ACL file.
pub fn line(user: &User) -> Vec<u8> {
    [b"user ", user.name(), b" ", &user.rules()].concat()
}

/// Whether `name` is a valid user name. The name must fit in a space-separated line.
pub fn is_name(name: &[u8]) -> bool {
    !has_spaces(name)
}

/// An error in an ACL file.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("line {line}: {what}")]
pub struct TextError {
    /// The line number, from 1.
    pub line: usize,
    /// The error in that line.
    pub what: LineError,
}

/// An error in one line of an ACL file.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LineError {
    /// The line does not start with `user`.
    #[error("should start with user keyword followed by the username")]
    NoUser,
    /// The user name is invalid.
    #[error("the username contains invalid characters")]
    BadName,
    /// An earlier line defines the same user.
    #[error("Duplicate user '{0}' found")]
    Twice(String),
    /// The word with this number after the name is no rule.
    #[error("word {0} after the user's name is no rule; a password needs '>' in front")]
    UnknownRule(usize),
    /// A rule is invalid.
    #[error(transparent)]
    Rules(RulesError),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_of_valkey_loads_unless_it_limits_databases() {
        let read = |text: &str| {
            let mut users = Users::default();
            users.read_text(text.as_bytes()).map_err(|error| error.to_string())?;
            Ok::<_, String>(String::from_utf8_lossy(&users.to_text()).into_owned())
        };
        let loaded = read("user ann on nopass ~* &* alldbs +@all\r\n");
        assert_eq!(loaded.as_deref(), Ok("user ann on nopass ~* &* +@all\n"));
        let limited = read("user ann on db=0,1 +@all").expect_err("the rule restricts access");
        assert!(limited.contains("'db=0,1': A user can't be limited"), "{limited}");
        let unknown = read("\nuser ann on hush +@all").expect_err("there is no such rule");
        assert!(unknown.starts_with("line 2: word 2 after") && !unknown.contains("hush"));
    }

    #[test]
    fn password_of_a_disabled_user_is_not_logged_as_a_name() {
        let mut users = Users::default();
        users.read_text(b"user ann off >hush").expect("it is a users file");
        assert_eq!(users.loggable_name(b"hush"), "(redacted)");
        assert_eq!(users.loggable_name(b"bob"), "bob");
    }
}
