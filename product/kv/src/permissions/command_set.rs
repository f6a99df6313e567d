//! The commands that one selector of an ACL user may run, as one bit for each number of the command
//! table.
//!
//! Subcommands have their own numbers. The numbers differ between versions, so a set is never
//! stored or sent as it is; `codec.rs` uses names. Beside the bits, a rule such as `+select|3`
//! allows a command only with a certain first argument, as in Redis.

use crate::args::Args;
use crate::command::{COMMAND_COUNT, Flag, Spec};

const WORDS: usize = COMMAND_COUNT.div_ceil(u64::BITS as usize);

/// The commands that a user may run. The default is the empty set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommandSet {
    /// Only [`CommandSet::all`] sets the bits that no command has.
    allowed: [u64; WORDS],
    /// The first arguments that allow a command outside the set, with the command's number.
    pub(super) first_arguments: Vec<(u16, Vec<u8>)>,
}

impl CommandSet {
    /// The set of all commands.
    pub fn all() -> Self {
        Self { allowed: [u64::MAX; WORDS], first_arguments: Vec::new() }
    }

    /// Allows or forbids a command with all its subcommands.
    pub fn set(&mut self, spec: &Spec, allows: bool) {
        // A rule for the whole command replaces the earlier rules for its first arguments.
        self.first_arguments.retain(|(number, _)| *number != spec.number);
        std::iter::once(spec).chain(spec.subcommands).for_each(|it| self.set_bit(it, allows));
    }

    /// Allows a command if its first argument is this word, in any case.
    pub fn allow_first_argument(&mut self, spec: &Spec, first: &[u8]) {
        let allowed = (spec.number, first.to_vec());
        self.first_arguments.retain(|known| *known != allowed);
        self.first_arguments.push(allowed);
    }

    /// Allows or forbids one row of the table, without its subcommands.
    pub(super) fn set_bit(&mut self, spec: &Spec, allows: bool) {
        let word = usize::from(spec.number) / 64;
        let bit = 1 << (spec.number % 64);
        if allows {
            self.allowed[word] |= bit;
        } else {
            self.allowed[word] &= !bit;
        }
    }

    /// Whether a request may run, whatever its keys are. As in Redis, no rule forbids a command
    /// that runs before authentication, such as `AUTH`.
    pub(super) fn allows(&self, spec: &Spec, args: Args<'_>) -> bool {
        self.has(spec) || spec.has(Flag::NoAuth) || self.allows_first(spec, args)
    }

    /// Whether the set began as [`CommandSet::all`], and lacks no command. A set that names each
    /// command singly does not count.
    pub(super) fn is_all(&self) -> bool {
        self.allowed == [u64::MAX; WORDS]
    }

    /// Whether the command is allowed with any arguments.
    pub(super) fn has(&self, spec: &Spec) -> bool {
        self.allowed[usize::from(spec.number) / 64] >> (spec.number % 64) & 1 == 1
    }

    /// Whether a rule allows the command with this first argument.
    #[cold]
    fn allows_first(&self, spec: &Spec, args: Args<'_>) -> bool {
        let mut known = self.first_arguments.iter().filter(|(number, _)| *number == spec.number);
        args.get(1).is_some_and(|first| known.any(|(_, it)| first.eq_ignore_ascii_case(it)))
    }
}
