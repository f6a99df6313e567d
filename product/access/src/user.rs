//! An ACL user: passwords and permissions, and the rules that change and describe them.
//!
//! A *selector* is a set of commands with the keys and channels that they may use. A user has a
//! root selector and any number of others, and one of them must allow a request as a whole. A node
//! checks each command of a client against the client's user. A script runs on a shard's replicas,
//! so its call carries the user's permissions in an encoded form.
//!
//! # Invariants
//! - A user never changes in place. Rules are applied to a copy, so a faulty rule leaves no trace.
//! - `is_unrestricted`, `permissions` and `encoded` are derived from the selectors. Every
//!   constructor, and every change by rules, ends with `resolved`.
//! - The meta shard stores the text of [`User::rules`], so [`User::from_rules`] must recreate the
//!   user from that text.

use flotilla_kv::Args;
use flotilla_kv::command::{KeyUse, Spec};
use flotilla_kv::permissions::{Denied, Grant, Permissions, Refusal};
use flotilla_kv::scripts::Named;

use crate::commands::Unknown;
use crate::error::{RuleError, RulesError, without_passwords};
use crate::limits::RULES_BYTES_MAX;
use crate::password::PasswordHash;
use crate::renames::Renames;
use crate::selector::{Selector, SelectorDescription};

/// An ACL user. The `Debug` output contains no password.
#[derive(Clone, Debug, PartialEq)]
pub struct User {
    name: Vec<u8>,
    is_on: bool,
    needs_no_password: bool,
    /// The `sanitize-payload` flag; `None` if no rule has set it. The flag is only stored and
    /// shown: `RESTORE` checks every payload.
    sanitizes: Option<bool>,
    passwords: Vec<PasswordHash>,
    /// The root selector.
    root: Selector,
    /// The additional selectors, written in parentheses.
    others: Vec<Selector>,
    /// Whether the root selector allows everything, so that checks can be skipped.
    is_unrestricted: bool,
    /// The permissions of all selectors.
    permissions: Permissions,
    /// The SHA-1 of the encoded permissions of scripts, and the encoding; `None` if scripts may
    /// do everything.
    encoded: Option<([u8; 20], Vec<u8>)>,
}

impl User {
    /// Creates a user without permissions, as `ACL SETUSER` does before applying rules.
    pub fn new(name: &[u8]) -> Self {
        Self {
            name: name.to_vec(),
            is_on: false,
            needs_no_password: false,
            sanitizes: None,
            passwords: Vec::new(),
            root: Selector::none(),
            others: Vec::new(),
            is_unrestricted: false,
            permissions: Permissions::default(),
            encoded: None,
        }
        .resolved()
    }

    /// Creates an unrestricted user. If `password` is `None`, the user accepts any password.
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

    /// Computes the derived fields from the selectors. `Users::set` adds the node's renamed
    /// commands.
    fn resolved(mut self) -> Self {
        let grants = self.grants();
        // The first grant is that of the root selector.
        self.is_unrestricted = grants[0].is_everything();
        self.permissions = Permissions::new(grants);
        self.with_renames(&Renames::default())
    }

    /// Forbids the renamed commands in the user's scripts. A script runs on all replicas of a
    /// shard, which know only the permissions that the call carries.
    pub(crate) fn with_renames(mut self, renames: &Renames) -> Self {
        let mut grants = self.grants();
        for grant in &mut grants {
            renames.commands().for_each(|spec| grant.commands.set(spec, false));
        }
        self.encoded = (!grants[0].is_everything()).then(|| {
            let bytes = Permissions::new(grants).encode();
            (Named::new(&bytes).sha1, bytes)
        });
        self
    }

    /// The permissions of each selector, the root first.
    fn grants(&self) -> Vec<Grant> {
        std::iter::once(&self.root).chain(&self.others).map(Selector::grant).collect()
    }

    /// Returns a copy of the user with `rules` applied. After an error, no rule takes effect.
    pub fn with_rules<'a>(
        &self,
        rules: impl IntoIterator<Item = &'a [u8]>,
    ) -> Result<Self, RulesError> {
        self.changed(rules, Unknown::Refused)
    }

    /// Rebuilds a user from the output of [`User::rules`]. Accepts the rules of later versions too.
    pub fn from_rules(name: &[u8], rules: &[u8]) -> Result<Self, RulesError> {
        Self::new(name).changed(rules.split(|byte| *byte == b' '), Unknown::Kept)
    }

    /// Applies rules to a copy of the user. `unknown` decides about the commands that this version
    /// lacks.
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

    /// Applies one rule. A rule about neither the login nor a whole selector goes to the root
    /// selector.
    fn apply(&mut self, rule: &[u8], unknown: Unknown) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"on" => self.is_on = true,
            b"off" => self.is_on = false,
            b"skip-sanitize-payload" => self.sanitizes = Some(false),
            b"sanitize-payload" => self.sanitizes = Some(true),
            b"nopass" => {
                self.needs_no_password = true;
                self.passwords = Vec::new();
            }
            b"resetpass" => {
                self.needs_no_password = false;
                self.passwords = Vec::new();
            }
            b"clearselectors" => self.others.clear(),
            // As in Redis, `reset` also sets `sanitize-payload`.
            b"reset" => *self = Self { sanitizes: Some(true), ..Self::new(&self.name) },
            _ => match rule {
                [b'>', password @ ..] => self.add_password(PasswordHash::of(password)),
                [b'#', digits @ ..] => self.add_password(hash(digits)?),
                [b'<', password @ ..] => self.remove_password(PasswordHash::of(password))?,
                [b'!', digits @ ..] => self.remove_password(hash(digits)?)?,
                [b'(', rules @ .., b')'] => {
                    let mut added = Selector::none();
                    for rule in rules.split(u8::is_ascii_whitespace).filter(|it| !it.is_empty()) {
                        // In the stored text, such a word would close the selector, and the root
                        // selector would get the remaining rules.
                        if unknown == Unknown::Refused && rule.ends_with(b")") {
                            return Err(RuleError::Syntax);
                        }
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

    /// The user name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Whether the user is enabled and may log in.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether the user accepts any password. The `default` user then needs no `AUTH` at all.
    pub fn needs_no_password(&self) -> bool {
        self.needs_no_password
    }

    /// Whether the user may log in with this password.
    pub fn accepts(&self, password: &PasswordHash) -> bool {
        let is_known = self.has_password(password);
        self.is_on && (self.needs_no_password || is_known)
    }

    /// Whether this is one of the user's passwords, even if the user is disabled.
    pub fn has_password(&self, password: &PasswordHash) -> bool {
        // Compare all hashes, so that timing does not reveal which password matched.
        let known = self.passwords.iter().filter(|known| *known == password).count();
        known > 0
    }

    /// Whether both users have the same passwords.
    pub fn has_passwords_of(&self, other: &Self) -> bool {
        self.passwords == other.passwords
    }

    /// Whether [`User::check`] allows everything, so that callers can skip the check.
    #[inline]
    pub fn is_unrestricted(&self) -> bool {
        self.is_unrestricted
    }

    /// Checks the command, keys and channels that a request names. To decide whether a request may
    /// run, use [`User::authorize`]. A denial carries the most specific reason.
    pub fn check(&self, spec: &Spec, args: Args<'_>) -> Result<(), Denied> {
        if self.is_unrestricted {
            return Ok(());
        }
        check_write_of_nodes(spec)?;
        self.permissions.check(spec, args)
    }

    /// Decides whether a request may run: like [`User::check`], and also rejects a `SORT` that
    /// would read forbidden keys by a pattern.
    pub fn authorize(&self, spec: &Spec, args: Args<'_>) -> Result<(), Refusal> {
        if self.is_unrestricted {
            return Ok(());
        }
        check_write_of_nodes(spec).map_err(Refusal::Denied)?;
        self.permissions.authorize(spec, args)
    }

    /// Whether the user may run the request and also read every key.
    pub(crate) fn may_with_all_keys(&self, spec: &Spec, args: Args<'_>) -> bool {
        self.permissions.allows_with_all_keys(spec, args)
    }

    /// Whether one selector allows the request, and also the `wanted` use of every key under each
    /// of these prefixes. A search index needs that for the keys that it covers.
    pub fn may_use_prefixes(
        &self,
        spec: &Spec,
        args: Args<'_>,
        prefixes: &[Vec<u8>],
        wanted: KeyUse,
    ) -> bool {
        self.permissions.allows_with_prefixes(spec, args, prefixes, wanted)
    }

    /// The permissions in the form in which a shard checks them; `None` if they allow everything.
    pub fn encoded_permissions(&self) -> Option<Vec<u8>> {
        (!self.is_unrestricted).then(|| self.permissions.encode())
    }

    /// Whether the user may subscribe to a channel or a channel pattern.
    pub fn may_subscribe(&self, name: &[u8], is_pattern: bool) -> bool {
        self.permissions.allows_channel(name, is_pattern)
    }

    /// Whether the user may read or write a key, and so may learn of changes to the key.
    pub fn may_access_key(&self, key: &[u8]) -> bool {
        // No particular use is demanded, so any pattern that matches the key suffices.
        self.permissions.allows_key(key, KeyUse { reads: false, writes: false })
    }

    /// Whether the user may read or write all keys with this prefix.
    pub fn may_access_prefix(&self, prefix: &[u8]) -> bool {
        self.permissions.allows_prefix(prefix, KeyUse::default())
    }

    /// The permissions that the user's scripts carry; `None` if they may do everything.
    pub fn permissions_of_scripts(&self) -> Option<Named<'_>> {
        let (sha1, bytes) = self.encoded.as_ref()?;
        Some(Named { sha1: *sha1, text: Some(bytes) })
    }

    /// Describes the user for `ACL GETUSER`.
    pub fn description(&self) -> UserDescription {
        let passwords = self.passwords.iter().map(PasswordHash::hex).collect();
        let others = self.others.iter().map(Selector::description).collect();
        UserDescription { flags: self.flags(), passwords, root: self.root.description(), others }
    }

    /// The rules that recreate the user, as the single line that `ACL LIST` shows.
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

/// A user as `ACL GETUSER` reports it. Has no `Debug`, because the type holds password hashes.
#[expect(missing_debug_implementations, reason = "the hashes of passwords are secret")]
pub struct UserDescription {
    /// The flags: `on` or `off`, `nopass`, and `sanitize-payload` or `skip-sanitize-payload`.
    pub flags: Vec<&'static str>,
    /// The password hashes in hexadecimal.
    pub passwords: Vec<String>,
    /// The root selector.
    pub root: SelectorDescription,
    /// The additional selectors.
    pub others: Vec<SelectorDescription>,
}

/// Parses a password hash from a rule.
fn hash(digits: &[u8]) -> Result<PasswordHash, RuleError> {
    PasswordHash::from_hex(digits).ok_or(RuleError::BadHash)
}

/// Joins the arguments of each selector into one rule. Parentheses may span several arguments.
fn joined<'a>(rules: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<Vec<u8>>, RulesError> {
    let mut joined: Vec<Vec<u8>> = Vec::new();
    // The first argument of the selector whose closing parenthesis is still missing.
    let mut open: Option<&[u8]> = None;
    for rule in rules {
        let closes = rule.ends_with(b")");
        if open.is_some()
            && let Some(selector) = joined.last_mut()
        {
            selector.push(b' ');
            selector.extend_from_slice(rule);
            if closes {
                open = None;
            }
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

/// Denies a user with any restriction the writes that nodes send to shards. These change users and
/// run scripts unchecked, and so would lift the restriction.
fn check_write_of_nodes(spec: &Spec) -> Result<(), Denied> {
    if spec.is_between_nodes() && spec.is_write() { Err(Denied::Command) } else { Ok(()) }
}
