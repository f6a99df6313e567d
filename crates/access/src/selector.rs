//! One set of permissions: commands, with the keys and channels that they may name.
//!
//! A user has one of its own and any number of others, each in brackets. A request has to be
//! allowed by one of them as a whole.

use flotilla_kv::Args;
use flotilla_kv::command::{KeyUse, Spec};

use crate::commands::{Commands, Unknown};
use crate::denied::Denied;
use crate::error::RuleError;
use crate::pattern::{KeyPattern, Pattern, checked};

/// Commands, keys and channels.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Selector {
    commands: Commands,
    has_all_keys: bool,
    keys: Vec<KeyPattern>,
    has_all_channels: bool,
    channels: Vec<Pattern>,
}

impl Selector {
    /// Nothing is allowed.
    pub(crate) fn none() -> Self {
        Self {
            commands: Commands::none(),
            has_all_keys: false,
            keys: Vec::new(),
            has_all_channels: false,
            channels: Vec::new(),
        }
    }

    /// Everything is.
    pub(crate) fn every() -> Self {
        Self {
            commands: Commands::every(),
            has_all_keys: true,
            has_all_channels: true,
            ..Self::none()
        }
    }

    /// Follows a rule.
    pub(crate) fn apply(&mut self, rule: &[u8], unknown: Unknown) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"allkeys" | b"~*" => (self.has_all_keys, self.keys) = (true, Vec::new()),
            b"resetkeys" => (self.has_all_keys, self.keys) = (false, Vec::new()),
            b"allchannels" | b"&*" => (self.has_all_channels, self.channels) = (true, Vec::new()),
            b"resetchannels" => (self.has_all_channels, self.channels) = (false, Vec::new()),
            b"allcommands" => self.commands = Commands::every(),
            b"nocommands" => self.commands = Commands::none(),
            _ => match rule {
                [b'~' | b'%', ..] => self.add_keys(rule)?,
                [b'&', name @ ..] => self.add_channels(name)?,
                [b'+', name @ ..] => self.commands.apply(true, name, unknown)?,
                [b'-', name @ ..] => self.commands.apply(false, name, unknown)?,
                _ => return Err(RuleError::Syntax),
            },
        }
        Ok(())
    }

    fn add_keys(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        if self.has_all_keys {
            return Err(RuleError::KeysAfterAll);
        }
        let added = KeyPattern::parse(rule)?;
        match self.keys.iter_mut().find(|known| known.pattern == added.pattern) {
            Some(known) => {
                known.allowed.reads |= added.allowed.reads;
                known.allowed.writes |= added.allowed.writes;
            }
            None => self.keys.push(added),
        }
        Ok(())
    }

    fn add_channels(&mut self, name: &[u8]) -> Result<(), RuleError> {
        if self.has_all_channels {
            return Err(RuleError::ChannelsAfterAll);
        }
        let added = Pattern::new(checked(name)?)?;
        if !self.channels.contains(&added) {
            self.channels.push(added);
        }
        Ok(())
    }

    /// Whether nothing is left out.
    pub(crate) fn is_everything(&self) -> bool {
        self.has_all_keys && self.has_all_channels && self.commands.are_all()
    }

    /// Whether a request may be done; else what stands in its way first.
    pub(crate) fn check(&self, spec: &Spec, args: Args<'_>) -> Result<(), Denied> {
        if !self.commands.allows(spec, args) {
            return Err(Denied::Command);
        }
        if !self.has_all_keys && spec.has_keys() {
            let mut uses = spec.key_uses(args);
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

    /// Whether a key may be used in this way.
    pub(crate) fn allows_key(&self, key: &[u8], wanted: KeyUse) -> bool {
        self.has_all_keys || self.keys.iter().any(|known| known.allows(key, wanted))
    }

    /// Whether every key may be read.
    pub(crate) fn reads_all_keys(&self) -> bool {
        let wanted = KeyUse { reads: true, writes: false };
        let is_all = |it: &KeyPattern| it.pattern.text() == b"*" && it.allows_use(wanted);
        self.has_all_keys || self.keys.iter().any(is_all)
    }

    /// Whether a channel may be used. Of patterns only those that stand in the rules as they are:
    /// nobody can tell whether another one matches more.
    pub(crate) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        let allows = |it: &Pattern| if is_pattern { it.text() == name } else { it.matches(name) };
        self.has_all_channels || self.channels.iter().any(allows)
    }

    /// What `ACL GETUSER` says of it.
    pub(crate) fn description(&self) -> SelectorDescription {
        let mut commands = Vec::new();
        self.commands.describe(&mut commands);
        SelectorDescription {
            commands,
            keys: self.described_keys(),
            channels: self.described_channels(),
        }
    }

    /// The rules that give it, in one line.
    pub(crate) fn describe(&self, out: &mut Vec<u8>) {
        let SelectorDescription { commands, keys, channels } = self.description();
        let reset: &[u8] = if self.has_all_channels { b"" } else { b"resetchannels" };
        let parts = [&keys[..], reset, &channels, &commands];
        let parts: Vec<&[u8]> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        out.extend_from_slice(&parts.join(&b' '));
    }

    fn described_keys(&self) -> Vec<u8> {
        if self.has_all_keys {
            return b"~*".to_vec();
        }
        let mut out = Vec::new();
        for (place, keys) in self.keys.iter().enumerate() {
            out.extend_from_slice(if place > 0 { b" " } else { b"" });
            keys.describe(&mut out);
        }
        out
    }

    fn described_channels(&self) -> Vec<u8> {
        if self.has_all_channels {
            return b"&*".to_vec();
        }
        let each = self.channels.iter().map(|channel| [b"&", channel.text()].concat());
        each.collect::<Vec<_>>().join(&b' ')
    }
}

/// A set of permissions in the words of `ACL GETUSER`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelectorDescription {
    /// Its rules about commands.
    pub commands: Vec<u8>,
    /// Its patterns of keys.
    pub keys: Vec<u8>,
    /// Its patterns of channels.
    pub channels: Vec<u8>,
}
