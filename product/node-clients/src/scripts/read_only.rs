//! Finds scripts whose text shows that they can't write, although they don't declare that.
//!
//! A replica with a read lease answers reads from its own table, unless an unapplied entry may
//! change the key. A script may change any key, so each call would send all those reads to the
//! leader.
//!
//! `job.rs` therefore sends a script that only reads like `EVAL_RO`. The shard enforces that mode,
//! so no read depends on this search. But a script that was wrongly taken for read-only would fail,
//! so the search accepts only what it can prove.
//!
//! A script runs commands only through `call` and `pcall` of the table `redis`, alias `server`. The
//! script gets that table only by these names, through `_G`, or from code that it loads. The search
//! takes strings and comments for code, which can only make it refuse.

use flotilla_kv::command::{Spec, find};

/// A longer text is not read, and may write.
const TEXT_BYTES_MAX: usize = 256 << 10;

/// Whether all commands that a script or a library can call are reads.
pub(super) fn only_reads(mut text: &[u8]) -> bool {
    if text.len() > TEXT_BYTES_MAX {
        return false;
    }
    while !text.is_empty() {
        let (word, rest) = split_word(text);
        match word {
            b"_G" | b"load" | b"loadstring" => return false,
            b"redis" | b"server" if !is_harmless_use(rest) => return false,
            // The byte behind a word belongs to no word.
            _ => text = rest.get(1..).unwrap_or_default(),
        }
    }
    true
}

/// Whether the text after the table's name calls a read, or selects a field that runs no command.
fn is_harmless_use(text: &[u8]) -> bool {
    match text.strip_prefix(b".").map(split_word) {
        // The table itself may be stored, or indexed by a computed name.
        None | Some((b"", _)) => false,
        Some((b"call" | b"pcall", arguments)) => called_command(arguments)
            .is_some_and(|spec| !spec.is_write() && !spec.subcommands.iter().any(Spec::is_write)),
        Some(_) => true,
    }
}

/// The command of arguments such as `('GET', key)`, if a plain string is the whole first one.
fn called_command(arguments: &[u8]) -> Option<&'static Spec> {
    let first = arguments.trim_ascii_start().strip_prefix(b"(")?.trim_ascii_start();
    let [quote @ (b'\'' | b'"'), quoted @ ..] = first else { return None };
    let (name, rest) = split_word(quoted);
    match rest.strip_prefix(&[*quote])?.trim_ascii_start() {
        [b',' | b')', ..] => find(name),
        _ => None,
    }
}

/// Splits a text after its leading letters, digits and underscores.
fn split_word(text: &[u8]) -> (&[u8], &[u8]) {
    let word = text.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_');
    text.split_at(word.count())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_that_names_only_reads_is_read_only() {
        for text in [
            "return 1",
            "return redis.call('GET', KEYS[1]) or redis.error_reply('set it')",
            "local now = server.pcall ( \"time\" ) return redis.call('XINFO', ARGV[1], payload)",
        ] {
            assert!(only_reads(text.as_bytes()), "{text}");
        }
    }

    #[test]
    fn script_that_writes_or_hides_a_command_is_not_read_only() {
        for text in [
            "redis.call('GET', 'a') server.pcall('SET', 'a', 1)",
            "return ''..redis.call('INCR', 'a')",
            "redis.call('XGROUP', 'DESTROY', 'a', 'g')",
            "redis.call(ARGV[1], 'a')",
            "redis.call('GET' .. 'DEL', 'a')",
            "redis.call('GET' and 'DEL', 'a')",
            "redis.call('GET\\68EL', 'a')",
            "redis.call'FLUSHDB'",
            "redis. call('DEL', 'a')",
            "redis['call']('DEL', 'a')",
            "local r = redis r.call('DEL', 'a')",
            "pcall(redis.call, 'DEL', 'a')",
            "_G['red' .. 'is'].call('DEL', 'a')",
            "loadstring(ARGV[1])()",
            "load(next_piece)()",
            "redis.call('",
        ] {
            assert!(!only_reads(text.as_bytes()), "{text}");
        }
    }
}
