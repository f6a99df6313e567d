//! The commands with which a node registers a client's `WATCH` with a shard. The commands identify
//! the watch by the client's node, the incarnation of that node, and a number from that node.

use crate::execute::transaction_commands::{check_in, watched_keys};
use crate::execute::{Failure, Lookup, WriteCall};
use crate::keyspace::Watcher;
use flotilla_resp::encode;
use flotilla_shard::Gate;

/// `FLOTILLA WATCH node incarnation client key [key ...]`
pub(crate) fn watch(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let watcher = watcher(call)?;
    let may_move = Gate::KeyMoves.is_open(call.state.context.level);
    for key in watched_keys(call.args) {
        let at = call.table_of(key);
        call.state.keyspace.purge_key(at, key, call.state.expiry_clock(call.scope.now_ms));
        call.state.keyspace.watch(watcher, (at, key), may_move, call.scope.now_ms);
    }
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA UNWATCH node incarnation client`
pub(crate) fn unwatch(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let watcher = watcher(call)?;
    call.state.keyspace.unwatch(watcher);
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA UNTOUCHED node incarnation client`: ends a watch, and answers null if one of its keys
/// was touched. The joined commands are then skipped.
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
