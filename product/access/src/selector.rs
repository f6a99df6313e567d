//! An ACL selector: a set of commands, with the keys and channels that these commands may access.
//!
//! A user (`user.rs`) has one root selector and any number of additional selectors, each in
//! parentheses. A single selector must allow the whole request. This file applies a selector's
//! rules, resolves them to a *grant*, the form in which requests are checked, and writes them back
//! as text.
//!
//! Users are stored as that text, so [`Selector::describe`] must give rules that recreate the
//! selector.

use flotilla_kv::permissions::Grant;

use crate::commands::{Commands, Unknown};
use crate::error::{RuleError, limits_databases};
use crate::pattern::{describe_keys, key_pattern, pattern};

/// Commands, keys and channels.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Selector {
    commands: Commands,
    /// The keys and channels. [`Selector::grant`] adds the commands.
    names: Grant,
}

impl Selector {
    /// A selector that allows nothing.
    pub(crate) fn none() -> Self {
        Self { commands: Commands::none(), names: Grant::default() }
    }

    /// A selector that allows everything.
    pub(crate) fn every() -> Self {
        Self { commands: Commands::every(), names: Grant::everything() }
    }

    /// Applies one rule. Keywords match in any case, and patterns keep their case.
    pub(crate) fn apply(&mut self, rule: &[u8], unknown: Unknown) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"allkeys" | b"~*" => {
                self.names.has_all_keys = true;
                self.names.keys = Vec::new();
            }
            b"resetkeys" => {
                self.names.has_all_keys = false;
                self.names.keys = Vec::new();
            }
            b"allchannels" | b"&*" => {
                self.names.has_all_channels = true;
                self.names.channels = Vec::new();
            }
            b"resetchannels" => {
                self.names.has_all_channels = false;
                self.names.channels = Vec::new();
            }
            b"allcommands" => self.commands = Commands::every(),
            b"nocommands" => self.commands = Commands::none(),
            // Valkey writes this rule into every line. All users may use all databases.
            b"alldbs" => {}
            // Ignoring such a rule would grant more than the operator has meant.
            _ if limits_databases(rule) => return Err(RuleError::Databases),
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

    /// Adds a key pattern. A pattern that the selector has already gains the new rule's access.
    fn add_keys(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        if self.names.has_all_keys {
            return Err(RuleError::KeysAfterAll);
        }
        let added = key_pattern(rule)?;
        match self.names.keys.iter_mut().find(|known| known.pattern == added.pattern) {
            Some(known) => {
                known.allowed.reads |= added.allowed.reads;
                known.allowed.writes |= added.allowed.writes;
            }
            None => self.names.keys.push(added),
        }
        Ok(())
    }

    fn add_channels(&mut self, name: &[u8]) -> Result<(), RuleError> {
        if self.names.has_all_channels {
            return Err(RuleError::ChannelsAfterAll);
        }
        let added = pattern(name)?;
        if !self.names.channels.contains(&added) {
            self.names.channels.push(added);
        }
        Ok(())
    }

    /// The permissions that the rules resolve to.
    pub(crate) fn grant(&self) -> Grant {
        let mut grant = self.names.clone();
        grant.commands = self.commands.allowed.clone();
        grant
    }

    /// Describes the selector for `ACL GETUSER`.
    pub(crate) fn description(&self) -> SelectorDescription {
        let mut commands = Vec::new();
        self.commands.describe(&mut commands);
        SelectorDescription {
            commands,
            keys: self.described_keys(),
            channels: self.described_channels(),
        }
    }

    /// Appends the rules that recreate the selector, as one line.
    pub(crate) fn describe(&self, out: &mut Vec<u8>) {
        let SelectorDescription { commands, keys, channels } = self.description();
        // As in Redis, where a new user may begin with all channels, depending on a setting.
        let reset: &[u8] = if self.names.has_all_channels { b"" } else { b"resetchannels" };
        let parts = [&keys[..], reset, &channels, &commands];
        let parts: Vec<&[u8]> = parts.into_iter().filter(|part| !part.is_empty()).collect();
        out.extend_from_slice(&parts.join(&b' '));
    }

    fn described_keys(&self) -> Vec<u8> {
        if self.names.has_all_keys {
            return b"~*".to_vec();
        }
        let mut out = Vec::new();
        for (index, keys) in self.names.keys.iter().enumerate() {
            out.extend_from_slice(if index > 0 { b" " } else { b"" });
            // A plain `~*` is read as `allkeys`, after which no pattern may follow.
            let is_every_key =
                keys.pattern.text() == b"*" && keys.allowed.reads && keys.allowed.writes;
            if is_every_key && index + 1 < self.names.keys.len() {
                out.extend_from_slice(b"%RW");
            }
            describe_keys(keys, &mut out);
        }
        out
    }

    fn described_channels(&self) -> Vec<u8> {
        if self.names.has_all_channels {
            return b"&*".to_vec();
        }
        let each = self.names.channels.iter().map(|channel| [b"&", channel.text()].concat());
        each.collect::<Vec<_>>().join(&b' ')
    }
}

/// A selector as `ACL GETUSER` reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelectorDescription {
    /// The command rules.
    pub commands: Vec<u8>,
    /// The key patterns.
    pub keys: Vec<u8>,
    /// The channel patterns.
    pub channels: Vec<u8>,
}
