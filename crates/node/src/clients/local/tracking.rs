//! Client-side caching is not supported: a key can change through any node, and no node sees all
//! changes. `CLIENT TRACKING ON` is rejected, and the related commands report that tracking is off.

use flotilla_resp::encode;

use super::{ok, syntax_error};
use crate::clients::connection::Client;

const NOT_TRACKED: &str = "ERR client-side caching is not possible: a key can change through \
     any node, and this node is not notified of every change";
/// The reply to `CLIENT CACHING`.
pub(super) const NO_MODE: &str = "ERR CLIENT CACHING can be called only when the client is in \
     tracking mode with OPTIN or OPTOUT mode enabled";

/// `CLIENT TRACKING ON | OFF`.
pub(super) fn switch(client: &Client, out: &mut Vec<u8>) {
    match client.args().get(2).unwrap_or_default().to_ascii_lowercase().as_slice() {
        b"on" => encode::error(out, NOT_TRACKED),
        b"off" => ok(out),
        _ => syntax_error(out),
    }
}

/// `CLIENT TRACKINGINFO`.
pub(super) fn info(out: &mut Vec<u8>) {
    encode::map_header(out, 3);
    encode::bulk(out, "flags");
    encode::set_header(out, 1);
    encode::bulk(out, "off");
    encode::bulk(out, "redirect");
    encode::integer(out, -1);
    encode::bulk(out, "prefixes");
    encode::array_header(out, 0);
}
