//! All users by name, and the text that they are kept as.

use std::collections::BTreeMap;
use std::sync::Arc;

use flotilla_kv::command::until_nul;
use thiserror::Error;

use crate::error::RulesError;
use crate::password::PasswordHash;
use crate::pattern::has_spaces;
use crate::user::User;

/// The name of the user that a connection has before it says another one.
pub const DEFAULT: &[u8] = b"default";

/// The users of a cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct Users {
    /// Those that somebody has set up.
    by_name: BTreeMap<Vec<u8>, Arc<User>>,
    /// The user `default` as long as it is not one of them.
    first: Arc<User>,
}

impl Default for Users {
    /// Only `default`, which may do everything without a password.
    fn default() -> Self {
        Self::new(None)
    }
}

impl Users {
    /// Only `default`, which may do everything, with this password if there is one.
    pub fn new(password: Option<PasswordHash>) -> Self {
        let first = Arc::new(User::unlimited(DEFAULT, password));
        Self { by_name: BTreeMap::new(), first }
    }

    /// The user of a name.
    pub fn find(&self, name: &[u8]) -> Option<&Arc<User>> {
        self.by_name.get(name).or_else(|| (name == DEFAULT).then_some(&self.first))
    }

    /// The user that a connection has before it says another one.
    pub fn default_user(&self) -> &Arc<User> {
        self.by_name.get(DEFAULT).unwrap_or(&self.first)
    }

    /// The user who may log in with this name and password.
    pub fn authenticate(&self, name: &[u8], password: &[u8]) -> Option<&Arc<User>> {
        // Made for unknown names too: how long it takes does not tell whether there is the user.
        let password = PasswordHash::of(password);
        self.find(name).filter(|user| user.accepts(&password))
    }

    /// All of them, by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<User>> {
        let (before, behind) = (..DEFAULT.to_vec(), DEFAULT.to_vec()..);
        let first = (!self.by_name.contains_key(DEFAULT)).then_some(&self.first);
        let (before, behind) = (self.by_name.range(before), self.by_name.range(behind));
        before.map(|(_, user)| user).chain(first).chain(behind.map(|(_, user)| user))
    }

    /// The user that `ACL SETUSER` makes with these rules from the one there is, or from a new one.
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

    /// A user takes the place of the one who had its name.
    pub fn set(&mut self, user: User) {
        self.by_name.insert(user.name().to_vec(), Arc::new(user));
    }

    /// Nobody has this name any more; `default` is what it was at first. Gives whether there was
    /// such a user.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        self.by_name.remove(name).is_some()
    }

    /// The users that somebody has set up as a users file of Redis, a line each.
    pub fn to_text(&self) -> Vec<u8> {
        let lines = self.by_name.values().map(|user| line(user));
        lines.flat_map(|line| [line, b"\n".to_vec()]).flatten().collect()
    }

    /// Reads a users file in place of all that were set up; rules that only other versions know are
    /// kept and have no effect. After an error nothing has changed.
    pub fn read_text(&mut self, text: &[u8]) -> Result<(), TextError> {
        let mut by_name = BTreeMap::new();
        for (at, line) in text.split(|byte| *byte == b'\n').enumerate() {
            let line = line.trim_ascii();
            if line.is_empty() {
                continue;
            }
            let error = |what| TextError { line: at + 1, what };
            let rest = line.strip_prefix(b"user ").ok_or_else(|| error(LineError::NoUser))?;
            let end = rest.iter().position(|byte| *byte == b' ').unwrap_or(rest.len());
            let (name, rules) = (&rest[..end], rest[end..].trim_ascii_start());
            if name.is_empty() || !is_name(name) {
                return Err(error(LineError::BadName));
            }
            let user =
                User::from_rules(name, rules).map_err(|wrong| error(LineError::Rules(wrong)))?;
            if by_name.insert(name.to_vec(), Arc::new(user)).is_some() {
                return Err(error(LineError::Twice(
                    String::from_utf8_lossy(until_nul(name)).into(),
                )));
            }
        }
        self.by_name = by_name;
        Ok(())
    }
}

/// A user as `ACL LIST` and a users file write it.
pub fn line(user: &User) -> Vec<u8> {
    [b"user ", user.name(), b" ", &user.rules()].concat()
}

/// Whether a user may have this name: it stands in lines between spaces.
pub fn is_name(name: &[u8]) -> bool {
    !has_spaces(name)
}

/// What is wrong with a users file.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("line {line}: {what}")]
pub struct TextError {
    /// Counted from 1.
    pub line: usize,
    /// What is wrong with it.
    pub what: LineError,
}

/// What is wrong with a line of a users file.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LineError {
    /// It is about something else.
    #[error("should start with user keyword followed by the username")]
    NoUser,
    /// The name can't be one.
    #[error("the username contains invalid characters")]
    BadName,
    /// There was such a line before.
    #[error("Duplicate user '{0}' found")]
    Twice(String),
    /// A rule is wrong.
    #[error(transparent)]
    Rules(RulesError),
}
