//! One user: passwords and what it may do.

use flotilla_kv::Args;
use flotilla_kv::command::{KeyUse, Spec};
use flotilla_kv::permissions::{Denied, Permissions};
use flotilla_kv::scripts::Named;

use crate::commands::Unknown;
use crate::error::{RuleError, RulesError, without_passwords};
use crate::password::PasswordHash;
use crate::selector::{Selector, SelectorDescription};

/// The rules of a user, written out, have no more bytes: every node keeps them ready.
pub const RULES_BYTES_MAX: usize = 64 << 10;

/// A user. Its `Debug` output has no password.
#[derive(Clone, Debug, PartialEq)]
pub struct User {
    name: Vec<u8>,
    is_on: bool,
    needs_no_password: bool,
    /// Whether what it gives to `RESTORE` is checked; nothing if no rule has said so.
    sanitizes: Option<bool>,
    passwords: Vec<PasswordHash>,
    /// Its own permissions.
    root: Selector,
    /// Those that stand in brackets.
    others: Vec<Selector>,
    /// Whether a check can be left out: its own permissions are everything.
    may_everything: bool,
    /// The permissions of all selectors.
    permissions: Permissions,
    /// The SHA-1 of the encoded permissions, and the encoding.
    encoded: ([u8; 20], Vec<u8>),
}

impl User {
    /// A user as `ACL SETUSER` makes it before it follows rules: it may do nothing.
    pub fn new(name: &[u8]) -> Self {
        Self {
            name: name.to_vec(),
            is_on: false,
            needs_no_password: false,
            sanitizes: None,
            passwords: Vec::new(),
            root: Selector::none(),
            others: Vec::new(),
            may_everything: false,
            permissions: Permissions::default(),
            encoded: Default::default(),
        }
        .resolved()
    }

    /// A user who may do everything: with this password, or with any if there is none.
    pub fn unlimited(name: &[u8], password: Option<PasswordHash>) -> Self {
        Self {
            is_on: true,
            needs_no_password: password.is_none(),
            passwords: password.into_iter().collect(),
            root: Selector::every(),
            ..Self::new(name)
        }
        .resolved()
    }

    /// Computes the permissions from the selectors.
    fn resolved(mut self) -> Self {
        let grants: Vec<_> =
            std::iter::once(&self.root).chain(&self.others).map(Selector::grant).collect();
        self.may_everything = grants[0].is_everything();
        self.permissions = Permissions::new(grants);
        let bytes = self.permissions.encode();
        self.encoded = (Named::new(&bytes).sha1, bytes);
        self
    }

    /// The same user after more rules. All of them count, or after an error none.
    pub fn with_rules<'a>(
        &self,
        rules: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<Self, RulesError> {
        self.changed(rules, Unknown::Refused)
    }

    /// A user with the rules that [`User::rules`] gives, those of later versions too.
    pub fn from_rules(name: &[u8], rules: &[u8]) -> Result<Self, RulesError> {
        Self::new(name).changed(rules.split(|byte| *byte == b' '), Unknown::Kept)
    }

    fn changed<'a>(
        &self,
        rules: impl IntoIterator<Item = &'a [u8]>,
        unknown: Unknown,
    ) -> Result<Self, RulesError> {
        let mut changed = self.clone();
        let rules = joined(rules)?;
        for rule in &rules {
            let outcome = changed.apply(rule, unknown);
            outcome.map_err(|error| RulesError::Rule { rule: without_passwords(rule), error })?;
        }
        if changed.rules().len() > RULES_BYTES_MAX {
            return Err(RulesError::TooLong(RULES_BYTES_MAX));
        }
        Ok(changed.resolved())
    }

    fn apply(&mut self, rule: &[u8], unknown: Unknown) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"on" => self.is_on = true,
            b"off" => self.is_on = false,
            b"skip-sanitize-payload" => self.sanitizes = Some(false),
            b"sanitize-payload" => self.sanitizes = Some(true),
            b"nopass" => (self.needs_no_password, self.passwords) = (true, Vec::new()),
            b"resetpass" => (self.needs_no_password, self.passwords) = (false, Vec::new()),
            b"clearselectors" => self.others.clear(),
            b"reset" => *self = Self { sanitizes: Some(true), ..Self::new(&self.name) },
            _ => match rule {
                [b'>', password @ ..] => self.add_password(PasswordHash::of(password)),
                [b'#', digits @ ..] => self.add_password(hash(digits)?),
                [b'<', password @ ..] => self.remove_password(PasswordHash::of(password))?,
                [b'!', digits @ ..] => self.remove_password(hash(digits)?)?,
                [b'(', rules @ .., b')'] => {
                    let mut added = Selector::none();
                    for rule in rules.split(u8::is_ascii_whitespace).filter(|it| !it.is_empty()) {
                        added.apply(rule, unknown)?;
                    }
                    self.others.push(added);
                }
                _ => self.root.apply(rule, unknown)?,
            },
        }
        Ok(())
    }

    fn add_password(&mut self, password: PasswordHash) {
        self.needs_no_password = false;
        if !self.passwords.contains(&password) {
            self.passwords.push(password);
        }
    }

    fn remove_password(&mut self, password: PasswordHash) -> Result<(), RuleError> {
        let known = self.passwords.iter().position(|known| *known == password);
        self.passwords.remove(known.ok_or(RuleError::NoSuchPassword)?);
        Ok(())
    }

    /// Its name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Whether it may log in at all.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether it may log in with any password, or as `default` without saying so.
    pub fn needs_no_password(&self) -> bool {
        self.needs_no_password
    }

    /// Whether it may log in with this password.
    pub fn accepts(&self, password: &PasswordHash) -> bool {
        // All are looked at: how long it takes does not tell which one it was.
        let known = self.passwords.iter().filter(|known| *known == password).count();
        self.is_on && (self.needs_no_password || known > 0)
    }

    /// Whether [`User::check`] allows everything, so that it need not be asked.
    #[inline]
    pub fn may_everything(&self) -> bool {
        self.may_everything
    }

    /// Whether it may do a request of this command; else the reason that says most.
    pub fn check(&self, spec: &Spec, args: Args<'_>) -> Result<(), Denied> {
        if self.may_everything { Ok(()) } else { self.permissions.check(spec, args) }
    }

    /// The error of a `SORT` that reads keys by a pattern, if the user may not read all keys.
    pub fn sort_error(&self, spec: &Spec, args: Args<'_>) -> Option<String> {
        if self.may_everything { None } else { self.permissions.sort_error(spec, args) }
    }

    /// Whether it may do a request and read every key besides.
    pub(crate) fn may_with_all_keys(&self, spec: &Spec, args: Args<'_>) -> bool {
        self.permissions.allows_with_all_keys(spec, args)
    }

    /// Whether it may hear a channel, or the channels of a pattern.
    pub fn may_hear(&self, name: &[u8], is_pattern: bool) -> bool {
        self.permissions.allows_channel(name, is_pattern)
    }

    /// Whether the user may read or write a key, and so may learn of changes to the key.
    pub fn may_know_of(&self, key: &[u8]) -> bool {
        self.permissions.allows_key(key, KeyUse { reads: false, writes: false })
    }

    /// The permissions that the user's scripts carry; `None` if the user may do everything.
    pub fn permissions_of_scripts(&self) -> Option<Named<'_>> {
        let (sha1, bytes) = &self.encoded;
        (!self.may_everything).then_some(Named { sha1: *sha1, text: Some(bytes) })
    }

    /// What `ACL GETUSER` says of it.
    pub fn description(&self) -> UserDescription {
        let passwords = self.passwords.iter().map(PasswordHash::hex).collect();
        let others = self.others.iter().map(Selector::description).collect();
        UserDescription { flags: self.flags(), passwords, root: self.root.description(), others }
    }

    /// The rules that make it from a new user, in one line, as `ACL LIST` shows them.
    pub fn rules(&self) -> Vec<u8> {
        let mut out = self.flags().join(" ").into_bytes();
        for password in &self.passwords {
            out.extend_from_slice(b" #");
            out.extend_from_slice(password.hex().as_bytes());
        }
        out.push(b' ');
        self.root.describe(&mut out);
        for selector in &self.others {
            out.extend_from_slice(b" (");
            selector.describe(&mut out);
            out.push(b')');
        }
        out
    }

    fn flags(&self) -> Vec<&'static str> {
        let mut flags = vec![if self.is_on { "on" } else { "off" }];
        flags.extend(self.needs_no_password.then_some("nopass"));
        let sanitizes = |yes| if yes { "sanitize-payload" } else { "skip-sanitize-payload" };
        flags.extend(self.sanitizes.map(sanitizes));
        flags
    }
}

/// A user in the words of `ACL GETUSER`. It has the hashes of the passwords, so it has no `Debug`.
#[expect(missing_debug_implementations, reason = "the hashes of passwords are secret")]
pub struct UserDescription {
    /// `on` or `off`, `nopass`, and about `RESTORE`.
    pub flags: Vec<&'static str>,
    /// The hashes of its passwords, as digits.
    pub passwords: Vec<String>,
    /// Its own permissions.
    pub root: SelectorDescription,
    /// Those in brackets.
    pub others: Vec<SelectorDescription>,
}

/// A hash that somebody has typed.
fn hash(digits: &[u8]) -> Result<PasswordHash, RuleError> {
    PasswordHash::from_hex(digits).ok_or(RuleError::BadHash)
}

/// Rules, those of a selector in one piece: its brackets may stand in several arguments.
fn joined<'a>(rules: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<Vec<u8>>, RulesError> {
    let mut joined: Vec<Vec<u8>> = Vec::new();
    let mut open = None;
    for rule in rules {
        let closes = rule.ends_with(b")");
        if let Some(selector) = joined.last_mut().filter(|_| open.is_some()) {
            selector.push(b' ');
            selector.extend_from_slice(rule);
            open = open.filter(|_| !closes);
        } else {
            open = (rule.starts_with(b"(") && !closes).then_some(rule);
            joined.push(rule.to_vec());
        }
    }
    match open {
        Some(rule) => Err(RulesError::Unmatched(without_passwords(rule))),
        None => Ok(joined),
    }
}
