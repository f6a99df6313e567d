//! The command rules of one ACL selector, such as `+get -@dangerous`, and the commands that they
//! allow.
//!
//! `selector.rs` applies the rules in order. Each changes a set with one bit for each row of the
//! command table, by which requests are checked. The rules are kept too, since they say more than
//! the set: `+@read` also applies to commands that a later version adds. Only the rules are stored,
//! and each node builds its own set from them.
//!
//! Invariant: applying the output of [`Commands::describe`] gives the same set. A later rule
//! replaces an earlier one with the same name, so repeated changes don't lengthen the list.

use flotilla_kv::command::{Category, all, by_full_name};
use flotilla_kv::permissions::CommandSet;

use crate::error::RuleError;
use crate::missing_commands::is_rule_of_redis;
use crate::pattern::has_spaces;

/// The policy for rules that name a command or category unknown to this version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unknown {
    /// Reject the rule, because a person has written it. Redis's own commands are exempt.
    Refused,
    /// Keep the rule without effect, because another version knows the name.
    Kept,
}

/// The commands that a user may run.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Commands {
    /// The commands that the rules allow.
    pub(crate) allowed: CommandSet,
    /// Whether the rules begin with `+@all`, which also allows the commands of later versions.
    begins_with_all: bool,
    /// The rules after the initial `+@all` or `-@all`.
    rules: Vec<Rule>,
}

/// `+` or `-` with a command, a subcommand, a first argument or a category, in lower case.
#[derive(Clone, Debug, PartialEq)]
struct Rule {
    allows: bool,
    name: Vec<u8>,
}

impl Commands {
    /// No command at all.
    pub(crate) fn none() -> Self {
        Self { allowed: CommandSet::default(), begins_with_all: false, rules: Vec::new() }
    }

    /// Every command, also those of later versions.
    pub(crate) fn every() -> Self {
        Self { allowed: CommandSet::all(), begins_with_all: true, ..Self::none() }
    }

    /// Applies a rule. `name` is the text after the `+` or `-`. After an error, nothing has
    /// changed.
    pub(crate) fn apply(
        &mut self,
        allows: bool,
        name: &[u8],
        unknown: Unknown,
    ) -> Result<(), RuleError> {
        // Rules are stored with spaces between them, so this rule would come back as several.
        if unknown == Unknown::Refused && has_spaces(name) {
            return Err(RuleError::UnknownCommand);
        }
        let name = name.to_ascii_lowercase();
        if name == b"@all" {
            *self = if allows { Self::every() } else { Self::none() };
            return Ok(());
        }
        // A rule for a command that this version lacks has no effect here, but is kept.
        match self.change(allows, &name) {
            Err(RuleError::UnknownCommand)
                if unknown == Unknown::Kept || is_rule_of_redis(allows, &name) => {}
            outcome => outcome?,
        }
        self.remember(allows, name);
        Ok(())
    }

    /// Appends the rules that produce this set, in order.
    pub(crate) fn describe(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(if self.begins_with_all { b"+@all" } else { b"-@all" });
        for rule in &self.rules {
            out.extend_from_slice(if rule.allows { b" +" } else { b" -" });
            out.extend_from_slice(&rule.name);
        }
    }

    /// Updates the set for a rule whose name is in lower case.
    fn change(&mut self, allows: bool, name: &[u8]) -> Result<(), RuleError> {
        if let Some(name) = name.strip_prefix(b"@") {
            let category = Category::find(name).ok_or(RuleError::UnknownCommand)?;
            for spec in all() {
                if spec.categories.contains(&category) {
                    self.allowed.set(spec, allows);
                }
                // A subcommand has categories of its own.
                for sub in spec.subcommands.iter().filter(|sub| sub.categories.contains(&category))
                {
                    self.allowed.set(sub, allows);
                }
            }
            return Ok(());
        }
        if let Some(spec) = by_full_name(name) {
            self.allowed.set(spec, allows);
            return Ok(());
        }
        // The only other form is `command|first`, for a command without subcommands. As in Redis,
        // a rule can allow such a first argument, but can't forbid one.
        if !allows {
            return Err(RuleError::UnknownCommand);
        }
        let bar = name.iter().rposition(|byte| *byte == b'|');
        let (command, first) = name.split_at(bar.ok_or(RuleError::UnknownCommand)?);
        let spec = by_full_name(command).ok_or(RuleError::UnknownCommand)?;
        match &first[1..] {
            _ if spec.container().is_some() => return Err(RuleError::FirstArgumentOfSubcommand),
            [] => return Err(RuleError::Syntax),
            _ if !spec.subcommands.is_empty() => return Err(RuleError::UnknownCommand),
            first => self.allowed.allow_first_argument(spec, first),
        }
        Ok(())
    }

    /// Stores a rule, and drops earlier rules for the same name or for its `name|…` forms. The new
    /// rule decides all commands that those rules name, so the set stays the same.
    fn remember(&mut self, allows: bool, name: Vec<u8>) {
        let is_part = |rest: &[u8]| rest.first().is_none_or(|byte| *byte == b'|');
        self.rules.retain(|rule| !rule.name.strip_prefix(&name[..]).is_some_and(is_part));
        self.rules.push(Rule { allows, name });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(rules: &str) -> String {
        let mut commands = Commands::none();
        for rule in rules.split(' ') {
            let (sign, name) = rule.as_bytes().split_at(1);
            commands.apply(sign == b"+", name, Unknown::Refused).expect("a rule");
        }
        let mut out = Vec::new();
        commands.describe(&mut out);
        String::from_utf8(out).expect("names are ASCII")
    }

    #[test]
    fn later_rules_replace_earlier_ones_about_the_same() {
        for (rules, expected) in [
            ("+get +GET -set", "-@all +get -set"),
            ("+get -@read +get", "-@all -@read +get"),
            ("+config|get -config", "-@all -config"),
            ("+config -config|set", "-@all +config -config|set"),
            ("+select|0 +select|1", "-@all +select|0 +select|1"),
            ("+select|0 +select", "-@all +select"),
            ("+@all -@dangerous", "+@all -@dangerous"),
            ("+get +@all", "+@all"),
            ("+@all -@all", "-@all"),
        ] {
            assert_eq!(described(rules), expected, "{rules}");
        }
    }

    /// Such rules arrive when another node has been upgraded.
    #[test]
    fn rules_of_a_later_version_are_kept_without_an_effect() {
        let mut commands = Commands::none();
        for name in [&b"get"[..], b"future", b"@future", b"config|future"] {
            commands.apply(true, name, Unknown::Kept).expect("unknown names are kept");
        }
        let mut out = Vec::new();
        commands.describe(&mut out);
        assert_eq!(out, b"-@all +get +future +@future +config|future");
        let wrong = commands.apply(true, b"config|get|x", Unknown::Kept);
        assert_eq!(wrong, Err(RuleError::FirstArgumentOfSubcommand));
    }

    #[test]
    fn rules_may_name_commands_that_only_redis_has() {
        let rules = "-shutdown -save -replicaof +migrate +role -config|rewrite +module|list \
                     +replicaof|no +debug|jmap";
        assert_eq!(described(rules), format!("-@all {rules}"));
        let mut commands = Commands::none();
        commands.apply(true, b"module|load", Unknown::Refused).expect("Redis has it");
        assert_eq!(commands.allowed, Commands::none().allowed);
        for rule in ["+shutdwn", "+module|nosuch", "-replicaof|no", "+role|", "+config|rewrite|x"] {
            let (sign, name) = rule.as_bytes().split_at(1);
            assert!(commands.apply(sign == b"+", name, Unknown::Refused).is_err(), "{rule}");
        }
    }
}
