//! ACLs: users, passwords, and the commands, keys and channels that each user may use.
//!
//! This crate implements the access control lists of Redis 7 as pure state, without connections,
//! network, clock or randomness. [`Users`] holds the users by name. [`User::with_rules`] applies
//! the rules of `ACL SETUSER`, and [`User::check`] authorizes a request.
//!
//! The meta shard stores each user as the text of its rules. Every node parses that text
//! (`node-clients/users`), and checks its own clients' commands. Rules resolve to the permissions
//! of `flotilla_kv::permissions`, which a script's call carries to its shard.
//!
//! ```
//! use flotilla_access::{Denied, Users};
//! use flotilla_kv::ArgsBuf;
//! use flotilla_kv::command::resolve;
//!
//! let mut users = Users::default();
//! let rules = [&b"on"[..], b">secret", b"%R~cart:*", b"+@read"];
//! let ann = users.changed(b"ann", rules).expect("rules of Redis");
//! users.set(ann);
//!
//! assert!(users.authenticate(b"ann", b"guess").is_none());
//! let ann = users.authenticate(b"ann", b"secret").expect("it is the password");
//! let check = |words: &[&[u8]]| {
//!     let request = ArgsBuf::from_slices(words);
//!     let spec = resolve(request.as_args()).expect("a known command");
//!     ann.check(spec, request.as_args())
//! };
//! assert_eq!(check(&[b"GET", b"cart:7"]), Ok(()));
//! assert_eq!(check(&[b"MGET", b"cart:7", b"order:7"]), Err(Denied::Key(2)));
//! assert_eq!(check(&[b"SET", b"cart:7", b"x"]), Err(Denied::Command));
//! ```
//!
//! # Invariants
//! - Only the SHA-256 of a password is stored. Neither the password nor its hash appears in an
//!   error or in `Debug` output.
//! - Applying the rules that describe a user recreates the same user.
//! - Checking an unrestricted user costs one branch. For other users, the check tests the command's
//!   bit in a set and matches each key against the patterns.
//!
//! # Differences from Redis
//! - Errors of `ACL SETUSER` redact passwords. The errors also redact words without a prefix
//!   character, which may be passwords.
//! - Command rules are reported as given, in their original order. Redis 7.0 computes a different
//!   but equivalent list.
//! - A rule for a Redis command that Flotilla lacks is kept, and has no effect.
//! - Valkey's `alldbs` is accepted. Its rules that limit a user to some databases are refused.
//! - `%~pattern`, which allows nothing, is a syntax error.
//! - A user has at most 64 KiB of rules, and a pattern 1 KiB.

mod commands;
mod error;
mod http;
mod limits;
mod link_secrets;
mod log;
mod missing_commands;
mod password;
mod pattern;
mod renames;
mod secrets;
mod selector;
mod user;
mod users;

pub use error::{RuleError, RulesError};
pub use flotilla_kv::permissions::{Denied, Refusal};
pub use http::{HttpDenial, HttpResource};
pub use limits::{ENTRIES_MAX, RULES_BYTES_MAX};
pub use link_secrets::{LinkSecrets, NO_PROOF, PROOF_BYTES};
pub use log::{AccessLog, Denial, DenialContext, Entry, Reason};
pub use password::PasswordHash;
pub use renames::{RenameError, Renames};
pub use secrets::Secrets;
pub use selector::SelectorDescription;
pub use user::{User, UserDescription};
pub use users::{DEFAULT, LineError, TextError, Users, is_name, line, with_all_channels};
