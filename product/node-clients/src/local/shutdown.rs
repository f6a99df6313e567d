//! `SHUTDOWN`. This file only reads the options; `saves.rs` writes the final dump.
//!
//! The command stops only this node. `NOW` and `FORCE` make the node stop without waiting for other
//! nodes. A stop can't be taken back, so `ABORT` always fails.

use flotilla_resp::encode;

use super::{Change, NodeAction, syntax_error};
use crate::connection::Client;

/// The options of a `SHUTDOWN`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shutdown {
    /// Whether the node writes a dump first; `None` leaves that to the setting `save`.
    pub(crate) saves: Option<bool>,
    /// Whether the node stops without waiting for other nodes.
    pub(crate) is_forced: bool,
    /// Whether the node stops even if the dump fails.
    pub(crate) ignores_failure: bool,
}

const OPTIONS: [&str; 5] = ["save", "nosave", "now", "force", "abort"];

/// Asks the node to stop. As in Redis, the client then gets no reply.
pub(super) fn reply(client: &Client, out: &mut Vec<u8>) -> Change {
    let words = || client.args().iter().skip(1);
    let is = |word: &[u8], option: &str| word.eq_ignore_ascii_case(option.as_bytes());
    let [save, no_save, now, force, abort] = OPTIONS.map(|it| words().any(|word| is(word, it)));
    let are_known = words().all(|word| OPTIONS.iter().any(|option| is(word, option)));
    if !are_known || (save && no_save) || (abort && (save || no_save || now || force)) {
        syntax_error(out);
    } else if abort {
        encode::error(out, "ERR No shutdown in progress.");
    } else {
        let saves = (save || no_save).then_some(save);
        let shutdown = Shutdown { saves, is_forced: now || force, ignores_failure: force };
        return NodeAction::Stop(shutdown).into();
    }
    Change::default()
}
