//! Client-side caching is not supported: a key can change through any node, and no node sees all
//! changes. `CLIENT TRACKING ON` is rejected, and the related commands report that tracking is off.

use flotilla_resp::encode;

use super::Client;
use super::local::{ok, syntax_error};

const NOT_TRACKED: &str = "ERR client-side caching is not possible: a key can change through \
     any node, and this node is not notified of every change";
const NO_MODE: &str = "ERR CLIENT CACHING can be called only when the client is in tracking mode \
     with OPTIN or OPTOUT mode enabled";

/// `CLIENT TRACKING`, `CACHING`, `GETREDIR` and `TRACKINGINFO`.
pub(super) fn reply(client: &Client, verb: &str, out: &mut Vec<u8>) {
    let first = client.args().get(2).unwrap_or_default();
    match verb {
        "tracking" if first.eq_ignore_ascii_case(b"on") => encode::error(out, NOT_TRACKED),
        "tracking" if first.eq_ignore_ascii_case(b"off") => ok(out),
        "tracking" => syntax_error(out),
        "caching" => encode::error(out, NO_MODE),
        "getredir" => encode::integer(out, -1),
        _ => {
            encode::map_header(out, 3);
            encode::bulk(out, "flags");
            encode::set_header(out, 1);
            encode::bulk(out, "off");
            encode::bulk(out, "redirect");
            encode::integer(out, -1);
            encode::bulk(out, "prefixes");
            encode::array_header(out, 0);
        }
    }
}
