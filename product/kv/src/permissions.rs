//! Permissions: the commands, keys and channels that a user may use.
//!
//! The rules of `ACL SETUSER` resolve to permissions, which have no categories and no passwords. A
//! node checks its clients' commands with them. A call of a script carries them to its shard, so
//! all replicas check the script's commands alike, whatever version of the users they know (P16).
//!
//! A *grant* is one selector of a user. A request is allowed only if a single grant allows its
//! command, all its keys and all its channels, as in Redis. The functions with `_at` take the
//! feature level of an entry, since the keys of a few commands differ between levels.

mod codec;
mod command_set;
mod denied;
mod pattern;

pub use command_set::CommandSet;
pub use denied::{Denied, Refusal};
pub use pattern::{KeyPattern, Pattern};

use flotilla_shard::FEATURE_LEVEL;

use crate::args::Args;
use crate::command::{KeyUse, Role, Spec};

/// All permissions of a user. One grant must allow a request as a whole.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Permissions {
    grants: Vec<Grant>,
}

/// Commands, with the keys and channels that they may name: one selector of an ACL user. The
/// default allows nothing.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Grant {
    /// The allowed commands.
    pub commands: CommandSet,
    /// Whether all keys are allowed, for every use.
    pub has_all_keys: bool,
    /// The allowed keys.
    pub keys: Vec<KeyPattern>,
    /// Whether all channels are allowed.
    pub has_all_channels: bool,
    /// The allowed channels.
    pub channels: Vec<Pattern>,
}

impl Permissions {
    /// The permissions that these grants give together.
    pub fn new(grants: Vec<Grant>) -> Self {
        Self { grants }
    }

    /// Decides whether a request may run. Every command passes this check, whether a client or a
    /// script sends the command.
    pub fn authorize(&self, spec: &Spec, args: Args<'_>) -> Result<(), Refusal> {
        self.authorize_at(spec, args, FEATURE_LEVEL)
    }

    /// Like `authorize`, for a script's command in an entry of this feature level.
    pub(crate) fn authorize_at(
        &self,
        spec: &Spec,
        args: Args<'_>,
        level: u8,
    ) -> Result<(), Refusal> {
        self.check_at(spec, args, level).map_err(Refusal::Denied)?;
        self.sort_error(spec, args, level).map_or(Ok(()), |error| Err(Refusal::Sort(error)))
    }

    /// Checks the command, keys and channels that a request names, as `ACL DRYRUN` does. Of several
    /// reasons for a denial, returns the most specific one.
    pub fn check(&self, spec: &Spec, args: Args<'_>) -> Result<(), Denied> {
        self.check_at(spec, args, FEATURE_LEVEL)
    }

    fn check_at(&self, spec: &Spec, args: Args<'_>, level: u8) -> Result<(), Denied> {
        // A user without grants may run nothing.
        let mut reason = Denied::Command;
        for grant in &self.grants {
            match grant.check(spec, args, level) {
                Ok(()) => return Ok(()),
                Err(denied) => reason = reason.max(denied),
            }
        }
        Err(reason)
    }

    /// The error of a `SORT` that reads keys by a pattern, unless all keys may be read.
    fn sort_error(&self, spec: &Spec, args: Args<'_>, level: u8) -> Option<String> {
        if spec.role != Role::Sort {
            return None;
        }
        let option = option_with_pattern(args)?;
        let text =
            format!("ERR {option} option of SORT denied due to insufficient ACL permissions.");
        (!self.allows_with_all_keys_at(spec, args, level)).then_some(text)
    }

    /// Whether one grant allows both this request and the reading of every key.
    pub fn allows_with_all_keys(&self, spec: &Spec, args: Args<'_>) -> bool {
        self.allows_with_all_keys_at(spec, args, FEATURE_LEVEL)
    }

    fn allows_with_all_keys_at(&self, spec: &Spec, args: Args<'_>, level: u8) -> bool {
        self.grants.iter().any(|it| it.reads_all_keys() && it.check(spec, args, level).is_ok())
    }

    /// Whether one grant allows both this request and this use of all keys under each prefix.
    pub fn allows_with_prefixes(
        &self,
        spec: &Spec,
        args: Args<'_>,
        prefixes: &[Vec<u8>],
        wanted: KeyUse,
    ) -> bool {
        let mut grants =
            self.grants.iter().filter(|it| it.check(spec, args, FEATURE_LEVEL).is_ok());
        grants.any(|grant| prefixes.iter().all(|prefix| grant.allows_all_under(prefix, wanted)))
    }

    /// Whether a channel is allowed, or the channels of a pattern.
    pub fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.grants.iter().any(|grant| grant.allows_channel(name, is_pattern))
    }

    /// Whether all keys under a prefix may be used in this way.
    pub fn allows_prefix(&self, prefix: &[u8], wanted: KeyUse) -> bool {
        self.grants.iter().any(|grant| grant.allows_all_under(prefix, wanted))
    }

    /// Whether a key may be used in this way.
    pub fn allows_key(&self, key: &[u8], wanted: KeyUse) -> bool {
        self.grants.iter().any(|grant| grant.allows_key(key, wanted))
    }
}

impl Grant {
    /// The grant that allows everything.
    pub fn everything() -> Self {
        let commands = CommandSet::all();
        Self { commands, has_all_keys: true, has_all_channels: true, ..Self::default() }
    }

    /// Whether the grant allows everything.
    pub fn is_everything(&self) -> bool {
        self.has_all_keys && self.has_all_channels && self.commands.is_all()
    }

    /// Checks a request, and returns the first reason for a denial.
    fn check(&self, spec: &Spec, args: Args<'_>, level: u8) -> Result<(), Denied> {
        if !self.commands.allows(spec, args) {
            return Err(Denied::Command);
        }
        if !self.has_all_keys && spec.has_keys() {
            let mut uses = spec.key_uses_at(args, level);
            let denied = uses.find(|(_, key, wanted)| !self.allows_key(key, *wanted));
            if let Some((at, ..)) = denied {
                return Err(Denied::Key(at));
            }
        }
        if !self.has_all_channels {
            let mut uses = spec.channel_uses(args);
            if let Some(it) = uses.find(|it| !self.allows_channel(it.name, it.is_pattern)) {
                return Err(Denied::Channel(it.at));
            }
        }
        Ok(())
    }

    fn allows_key(&self, key: &[u8], wanted: KeyUse) -> bool {
        self.has_all_keys || self.keys.iter().any(|known| known.allows(key, wanted))
    }

    fn allows_all_under(&self, prefix: &[u8], wanted: KeyUse) -> bool {
        let allows =
            |it: &KeyPattern| it.allows_use(wanted) && it.pattern.matches_all_under(prefix);
        self.has_all_keys || self.keys.iter().any(allows)
    }

    fn reads_all_keys(&self) -> bool {
        let wanted = KeyUse { reads: true, writes: false };
        let is_all = |it: &KeyPattern| it.pattern.text() == b"*" && it.allows_use(wanted);
        self.has_all_keys || self.keys.iter().any(is_all)
    }

    /// A pattern is allowed only if the rules name it literally: another pattern may match more.
    fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let allows = |it: &Pattern| if is_pattern { it.text() == name } else { it.matches(name) };
        self.has_all_channels || self.channels.iter().any(allows)
    }
}

/// The first option of a `SORT` that has it read keys by a pattern.
fn option_with_pattern(args: Args<'_>) -> Option<&'static str> {
    let mut words = args.iter().skip(2);
    while let Some(word) = words.next() {
        let option = word.to_ascii_lowercase();
        // `GET #` counts too, as in Redis.
        let operands = match option.as_slice() {
            b"get" if words.len() > 0 => return Some("GET"),
            b"limit" => 2,
            b"by" | b"store" => 1,
            _ => 0,
        };
        let operand = words.by_ref().take(operands).last();
        if option == b"by" && operand.is_some_and(|pattern| pattern.contains(&b'*')) {
            return Some("BY");
        }
    }
    None
}
