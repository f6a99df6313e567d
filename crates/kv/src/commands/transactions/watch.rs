//! The commands with which a node registers a client's `WATCH` with a shard. The commands identify
//! the watch by the client's node, the incarnation of that node, and a number from that node.

use crate::execute::{Failure, Lookup, WriteCall};
use crate::keyspace::Watcher;
use flotilla_resp::encode;

/// `FLOTILLA WATCH node incarnation client key [key ...]`
pub(crate) fn watch(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let watcher = watcher(call)?;
    for key in call.args.iter().skip(5) {
        let at = call.table_of(key);
        call.state.keyspace.purge_key(at, key, call.state.expiry_clock(call.scope.now_ms));
        call.state.keyspace.watch(watcher, at, key, call.scope.now_ms);
    }
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA WATCHMORE node incarnation client key [key ...]`: adds keys to a watch. A watch that
/// the shard has dropped must not begin anew without its earlier keys.
pub(crate) fn watch_more(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let watcher = watcher(call)?;
    if call.state.keyspace.watches().and_then(|watches| watches.since_ms(watcher)).is_some() {
        return watch(call, out);
    }
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA UNWATCH node incarnation client`
pub(crate) fn unwatch(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let watcher = watcher(call)?;
    call.state.keyspace.unwatch(watcher, call.scope.now_ms);
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA UNTOUCHED node incarnation client`: ends a watch, and answers null if one of its keys
/// was touched. The joined commands are then skipped.
pub(crate) fn untouched(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let watcher = watcher(call)?;
    if call.state.keyspace.unwatch(watcher, call.scope.now_ms) {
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
