//! A filter withholds no message from a peer whose client has the reply to a matching `SUBSCRIBE`
//! (P18).

use flotilla_kv::scripts::Message;
use flotilla_shard::NodeId;

use super::View;

/// Beyond this drift, two clocks may differ in rate by more than the fifth that a lease allows.
const DRIFT_PPM_MAX: u64 = 90_000;

/// Checks a message that the machine `at` has withheld. Returns whether the message was judged.
pub(super) fn check(
    view: View<'_>,
    at: usize,
    peer: NodeId,
    message: &Message,
) -> Result<bool, String> {
    let Some(&other) = view.hosts.machines.get(&peer) else { return Ok(false) };
    let Some(process) = &view.machines[other].process else { return Ok(false) };
    if view.config.drift_ppm > DRIFT_PPM_MAX {
        return Ok(false);
    }
    // A node that can't be reached may have given up the session, and the notice is on its way.
    if process.node.has_confirmed_subscriber(message) && view.network.are_linked(at, other) {
        let channel = message.channel.escape_ascii();
        return Err(format!("withholds a message on {channel} from a subscriber of node {peer}"));
    }
    Ok(true)
}
