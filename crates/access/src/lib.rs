//! Users, passwords and rules: who may run which command with which keys and channels.
//!
//! These are the access control lists of Redis 7, as a state without connections, network, clock or
//! randomness. [`Users`] has the users by name; [`User::with_rules`] follows the rules of `ACL
//! SETUSER`, and [`User::check`] says whether a request may be done.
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
//! - Only the SHA-256 of a password is kept. Neither is in an error or in `Debug` output.
//! - The rules that describe a user make the same user again.
//! - A user who may do everything costs one branch. For others a command is a bit in a set, and a
//!   key is compared with the patterns.
//!
//! # Differences from Redis
//! - `ACL SETUSER` tells no passwords in errors, nor words without a sign, which may be passwords.
//! - The rules about commands are described as they were given, in their order. Redis 7.0 finds
//!   others that allow the same.
//! - A rule about a command of Redis that Flotilla lacks is kept, and has no effect.
//! - `%~pattern`, which allows nothing, is a syntax error.
//! - A user has at most 64 KiB of rules, and a pattern 1 KiB.

mod category;
mod commands;
mod error;
mod http;
mod link_secrets;
mod log;
mod missing_commands;
mod password;
mod pattern;
mod secrets;
mod selector;
mod user;
mod users;

pub use category::{CATEGORIES, category, commands_of};
pub use error::{RuleError, RulesError};
pub use flotilla_kv::permissions::Denied;
pub use http::{Wanted, Withheld};
pub use link_secrets::{LinkSecrets, PROOF_BYTES};
pub use log::{AccessLog, Denial, ENTRIES_MAX, Entry, Place, Reason};
pub use password::PasswordHash;
pub use secrets::Secrets;
pub use selector::SelectorDescription;
pub use user::{RULES_BYTES_MAX, User, UserDescription};
pub use users::{DEFAULT, LineError, TextError, Users, is_name, line};
