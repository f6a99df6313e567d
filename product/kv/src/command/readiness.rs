//! The keys that a blocking command waits for, and whether a key can serve the command (P17).
//!
//! The client's node registers these keys with their leaders. A leader computes a key's
//! [`Readiness`] (`machine/awaited.rs`), and wakes as many blocked clients as the key can serve.

use super::Spec;
use crate::args::Args;

/// The state of a key, from the view of a blocked command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The key has nothing to serve.
    Nothing,
    /// The key can serve this many clients.
    For(usize),
    /// A value of another type: an error on the first attempt, while a blocked client keeps
    /// waiting. Also a stream that has nothing for this command, but may have entries for others.
    WrongKind,
}

/// The keys that a command waits for, in the order in which it checks them. Excludes destination
/// keys.
pub fn awaited_keys<'a>(spec: &Spec, args: Args<'a>) -> impl Iterator<Item = &'a [u8]> {
    // Only a blocking command that moves an element has other flags for its later key, the
    // destination.
    let count = if spec.other_key_flag_list.is_empty() { usize::MAX } else { 1 };
    spec.keys(args).into_iter().flatten().map(|(_, key)| key).take(count)
}
