//! Resolves a request to its table entry, or to the error text for the client.
//!
//! The texts are Redis's, byte for byte, since client libraries and test suites compare them.
//!
//! The node resolves each request of a client here, and a script does so for each of its commands.
//! A resolved command exists and has an allowed number of arguments; its options are not checked
//! yet.
//!
//! Differs: the error for an unknown command hides the arguments that may be passwords.

use super::table::SET;
use super::{Route, Spec, find};
use crate::args::Args;
use crate::parse::until_nul;
use flotilla_resp::encode;

/// Maximum bytes that an error echoes of a command's name, and of all its arguments together.
const ECHOED_BYTES_MAX: usize = 128;

/// The placeholder for a password.
const REDACTED: &[u8] = b"(redacted)";

/// The prefix of an error of `EXEC` itself.
const EXEC_REFUSED: &str = "EXECABORT Transaction discarded because of:";

/// The reason why a request resolves to no executable command.
#[derive(Clone, Copy, Debug)]
pub enum Rejected<'a> {
    /// No command has this name; holds the whole request for the error text.
    UnknownCommand(Args<'a>),
    /// The container has no subcommand of this name.
    UnknownSubcommand {
        /// The container, e.g. `CLIENT`.
        container: &'static Spec,
        /// The name as the client wrote it.
        verb: &'a [u8],
    },
    /// The command is known, the number of its arguments is wrong.
    WrongArity(&'static Spec),
}

/// The table entry of a request, or of its subcommand, after checking the number of arguments.
///
/// An empty request (no name at all) is an unknown command.
#[inline]
pub fn resolve(args: Args<'_>) -> Result<&'static Spec, Rejected<'_>> {
    // The most frequent request needs no lookup.
    if args.plain_set().is_some() { Ok(SET) } else { look_up(args) }
}

fn look_up(args: Args<'_>) -> Result<&'static Spec, Rejected<'_>> {
    let spec = args.name().and_then(find).ok_or(Rejected::UnknownCommand(args))?;
    let spec = if spec.subcommands.is_empty() {
        spec
    } else if let Some(verb) = args.get(1) {
        spec.subcommand(verb).ok_or(Rejected::UnknownSubcommand { container: spec, verb })?
    } else {
        // A container without a subcommand is judged by its own arity: `COMMAND` may stand alone.
        spec
    };
    spec.check_arity(args.len())?;
    Ok(spec)
}

impl Rejected<'_> {
    /// The error text, code first; the echoed arguments may contain any bytes.
    pub fn text(&self) -> Vec<u8> {
        let mut text = Vec::new();
        match self {
            Self::UnknownCommand(args) => unknown_command(*args, &mut text),
            Self::UnknownSubcommand { container, verb } => {
                text.extend_from_slice(b"ERR unknown subcommand '");
                text.extend_from_slice(clipped(verb, ECHOED_BYTES_MAX));
                text.extend_from_slice(b"'. Try ");
                text.extend_from_slice(container.name.to_ascii_uppercase().as_bytes());
                text.extend_from_slice(b" HELP.");
            }
            Self::WrongArity(spec) => {
                // A malformed `EXEC` also discards its transaction.
                let is_exec = spec.route == Route::Exec;
                let code = if is_exec { EXEC_REFUSED } else { "ERR" };
                text.extend_from_slice(code.as_bytes());
                text.extend_from_slice(b" wrong number of arguments for '");
                text.extend_from_slice(spec.name.as_bytes());
                text.extend_from_slice(b"' command");
            }
        }
        text
    }

    /// Appends the error as a reply.
    pub fn write_to(&self, out: &mut Vec<u8>) {
        encode::error(out, self.text());
    }
}

/// Repeats the name and as many arguments as fit, so that a typing mistake is easy to see.
fn unknown_command(args: Args<'_>, text: &mut Vec<u8>) {
    text.extend_from_slice(b"ERR unknown command '");
    text.extend_from_slice(clipped(args.get(0).unwrap_or_default(), ECHOED_BYTES_MAX));
    text.extend_from_slice(b"', with args beginning with: ");
    let start = text.len();
    // Flotilla lacks Redis's `MIGRATE`, in which a password follows `AUTH`, and a user and a
    // password follow `AUTH2`. This counts the arguments that are still to be hidden.
    let mut passwords = 0;
    for arg in args.iter().skip(1) {
        let written = text.len() - start;
        if written >= ECHOED_BYTES_MAX {
            break;
        }
        text.push(b'\'');
        let is_secret = passwords > 0;
        let arg = if is_secret { REDACTED } else { arg };
        text.extend_from_slice(clipped(arg, ECHOED_BYTES_MAX - written));
        text.extend_from_slice(b"' ");
        passwords = match arg {
            _ if is_secret => passwords - 1,
            _ if arg.eq_ignore_ascii_case(b"auth") => 1,
            _ if arg.eq_ignore_ascii_case(b"auth2") => 2,
            _ => 0,
        };
    }
}

/// The start of a word as Redis prints it: up to the first zero byte, and at most `bytes_max`
/// bytes.
fn clipped(word: &[u8], bytes_max: usize) -> &[u8] {
    let word = until_nul(word);
    &word[..word.len().min(bytes_max)]
}
