//! The internal commands with which a node registers a client's `WATCH` with a shard, and checks
//! it.
//!
//! Watches are replicated state (`keyspace/watches.rs`), so every replica runs these functions from
//! its log. A transaction checks its watch in its own entry, so no write can fall between the check
//! and the transaction's commands.
//!
//! The commands identify a watch by the client's node, the incarnation of that node (its number of
//! starts), and a number from that node.

use crate::execute::transaction_commands::{check_in, watched_keys};
use crate::execute::{Failure, Lookup, WriteCall};
use crate::keyspace::Watcher;
use flotilla_resp::encode;

use crate::level::Gate;

/// `FLOTILLA WATCH node incarnation client key [key ...]`: begins a watch, or adds keys to it.
pub(crate) fn watch(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let watcher = watcher(call)?;
    // A watch can follow its key to another shard only if the watch stores the key's name.
    let may_move = Gate::KeyMoves.is_open(call.state.context.level);
    for key in watched_keys(call.args) {
        let at = call.table_of(key);
        // A key that has expired is absent for the client already. Its later purge would break the
        // watch, although nothing has changed.
        let now_ms = call.state.expiry_clock_of(call.args.database(), key, call.scope.now_ms);
        call.state.keyspace.purge_key(at, key, now_ms);
        call.state.keyspace.watch(watcher, (at, key), may_move, call.scope.now_ms);
    }
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA UNWATCH node incarnation client`: ends a watch, if the shard has it.
pub(crate) fn unwatch(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let watcher = watcher(call)?;
    call.state.keyspace.unwatch(watcher);
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA UNTOUCHED node incarnation client`: ends a watch, and replies null if the watch is
/// broken or gone. The machine then skips the transaction's commands, which are joined to this one.
pub(crate) fn untouched(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let watch = check_in(call.args).ok_or(Failure::NotInteger)?;
    let is_untouched = call.state.keyspace.untouched(watch, call.scope.now_ms).is_some();
    call.state.keyspace.unwatch(watch.watcher);
    if is_untouched {
        encode::ok(out);
    } else {
        call.state.context.is_aborted = true;
        encode::null(out);
    }
    Ok(())
}

fn watcher(call: &WriteCall<'_>) -> Result<Watcher, Failure> {
    Watcher::of(call.args).ok_or(Failure::NotInteger)
}
