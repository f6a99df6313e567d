//! The command table's column that says where a command may have passwords.
//!
//! The node redacts these arguments wherever it shows a command, as in the slow log
//! (`node-clients/stats/timing/shown.rs`). A rule may cover more than the passwords, but never
//! less.

use super::find;

/// The arguments of a command that may be passwords. A container's rule holds for each of its
/// subcommands without a rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Passwords {
    /// No argument.
    #[default]
    None,
    /// All arguments.
    All,
    /// The two arguments after the option `AUTH` or `AUTH2`.
    AfterAuth,
    /// The value of a setting that holds a password.
    OfSettings,
    /// Those of another command, whose name is the argument with this number. The outer command's
    /// name is argument 0.
    OfCommandAt(u8),
}

impl Passwords {
    /// The rule for a request with this name and first argument, however malformed the request is.
    pub fn of(name: &[u8], verb: &[u8]) -> Self {
        match find(name) {
            Some(spec) => {
                let own = spec.subcommand(verb).map(|sub| sub.passwords);
                own.filter(|own| *own != Self::None).unwrap_or(spec.passwords)
            }
            // Only Redis has this command, but `ACL DRYRUN` and `COMMAND GETKEYS` may contain it.
            None if name.eq_ignore_ascii_case(b"migrate") => Self::AfterAuth,
            None => Self::None,
        }
    }
}
