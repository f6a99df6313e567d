//! The subcommands of `CLIENT` for client-side caching. The error texts are those of Redis 7.
//!
//! This file parses and checks the options, and returns the new mode as a [`NodeAction`].
//! `node-clients/tracking` records the keys and sends the invalidations.
//!
//! `CLIENT TRACKING ON` may be repeated, but can't switch between broadcast and the other modes,
//! and only adds prefixes. `node-clients/tracking` relies on both: it removes a client's prefixes
//! only at `OFF`.

use flotilla_node_base::limits::TRACKED_PREFIX_BYTES_MAX;
use flotilla_resp::encode;

use super::{Change, NodeAction, View, done, integer};
use crate::connection::{Client, TrackedKeys, TrackingMode};

const SYNTAX: &str = "ERR syntax error";
const NO_MODE: &str = "ERR CLIENT CACHING can be called only when the client is in tracking mode \
    with OPTIN or OPTOUT mode enabled";
/// Each prefix counts this many bytes against the limit, in addition to its length.
const PREFIX_BYTES: usize = 64;

/// The options of `CLIENT TRACKING`, as the client has written them.
#[derive(Default)]
struct Options<'a> {
    redirect: Option<u64>,
    prefixes: Vec<&'a [u8]>,
    is_broadcast: bool,
    is_opt_in: bool,
    is_opt_out: bool,
    is_no_loop: bool,
}

/// `CLIENT TRACKING ON | OFF [option …]`.
pub(super) fn switch(client: &Client, view: &dyn View, out: &mut Vec<u8>) -> Change {
    let word = client.args().get(2).unwrap_or_default().to_ascii_lowercase();
    let mode = options(client, view).and_then(|options| match word.as_slice() {
        b"on" => mode(client, &options).map(Some),
        b"off" => Ok(None),
        _ => Err(SYNTAX.into()),
    });
    answer(mode.map(NodeAction::Track), out)
}

/// `CLIENT CACHING YES | NO`.
pub(super) fn choose(client: &Client, out: &mut Vec<u8>) -> Change {
    let word = client.args().get(2).unwrap_or_default().to_ascii_lowercase();
    let only = |word, mode| {
        format!("ERR CLIENT CACHING {word} is only valid when tracking is enabled in {mode} mode.")
    };
    let chosen = match (client.tracker.as_ref().map(|it| &it.mode.keys), word.as_slice()) {
        (None, _) => Err(NO_MODE.into()),
        (Some(TrackedKeys::OptIn), b"yes") | (Some(TrackedKeys::OptOut), b"no") => {
            Ok(NodeAction::ChooseCaching)
        }
        (_, b"yes") => Err(only("YES", "OPTIN").into()),
        (_, b"no") => Err(only("NO", "OPTOUT").into()),
        _ => Err(SYNTAX.into()),
    };
    answer(chosen, out)
}

/// `CLIENT TRACKINGINFO`.
pub(super) fn info(client: &Client, out: &mut Vec<u8>) {
    let flags = client.tracker.as_ref().map_or(vec!["off"], |tracker| {
        let mode = &tracker.mode;
        let has_choice = tracker.has_caching_choice;
        let is_in = mode.keys == TrackedKeys::OptIn;
        let is_out = mode.keys == TrackedKeys::OptOut;
        let flags = [
            ("on", true),
            ("bcast", mode.is_broadcast()),
            ("optin", is_in),
            ("caching-yes", is_in && has_choice),
            ("optout", is_out),
            ("caching-no", is_out && has_choice),
            ("noloop", mode.is_no_loop),
            ("broken_redirect", tracker.is_redirect_broken),
        ];
        flags.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).collect()
    });
    let prefixes = client.tracker.as_ref().map_or_default(|it| it.mode.prefixes());
    encode::map_header(out, 3);
    encode::bulk(out, "flags");
    encode::set_header(out, flags.len());
    for flag in &flags {
        encode::bulk(out, flag);
    }
    encode::bulk(out, "redirect");
    encode::integer(out, client.redirect_id());
    encode::bulk(out, "prefixes");
    encode::array_header(out, prefixes.len());
    for prefix in prefixes {
        encode::bulk(out, prefix);
    }
}

/// Replies `OK` and returns the action, or else writes the error.
fn answer(action: Result<NodeAction, Vec<u8>>, out: &mut Vec<u8>) -> Change {
    match action {
        Ok(action) => done(action, out),
        Err(text) => {
            encode::error(out, text);
            Change::default()
        }
    }
}

/// Parses the options behind `ON` or `OFF`. An `Err` is the text of the client's error.
fn options<'a>(client: &'a Client, view: &dyn View) -> Result<Options<'a>, Vec<u8>> {
    let mut options = Options::default();
    let mut words = client.args().iter().skip(3);
    while let Some(word) = words.next() {
        match word.to_ascii_lowercase().as_slice() {
            b"bcast" => options.is_broadcast = true,
            b"optin" => options.is_opt_in = true,
            b"optout" => options.is_opt_out = true,
            b"noloop" => options.is_no_loop = true,
            b"prefix" => options.prefixes.push(words.next().ok_or(SYNTAX)?),
            b"redirect" => {
                let id = words.next().ok_or(SYNTAX)?;
                if options.redirect.is_some() {
                    return Err("ERR A client can only redirect to a single other client".into());
                }
                let id = integer(id).ok_or("ERR value is not an integer or out of range")? as u64;
                // The id of another node's client becomes a number that no connection has.
                let id = id.wrapping_sub(client.id_base);
                if id != client.id() && !view.has_client(id) {
                    return Err("ERR The client ID you want redirect to does not exist".into());
                }
                options.redirect = Some(id);
            }
            _ => return Err(SYNTAX.into()),
        }
    }
    Ok(options)
}

/// The client's mode after `CLIENT TRACKING ON` with these options.
fn mode(client: &Client, options: &Options<'_>) -> Result<TrackingMode, Vec<u8>> {
    let Options { redirect, is_broadcast, is_opt_in, is_opt_out, is_no_loop, .. } = *options;
    let before = client.tracker.as_ref().map(|tracker| &tracker.mode);
    let was = |keys| before.is_some_and(|mode| mode.keys == keys);
    let switching = |what| {
        format!(
            "ERR You can't switch {what} before disabling tracking for this client, and then \
             re-enabling it with a different mode."
        )
    };
    let keys = if !is_broadcast && !options.prefixes.is_empty() {
        return Err("ERR PREFIX option requires BCAST mode to be enabled".into());
    } else if before.is_some_and(|mode| mode.is_broadcast() != is_broadcast) {
        return Err(switching("BCAST mode on/off").into());
    } else if is_broadcast && (is_opt_in || is_opt_out) {
        return Err("ERR OPTIN and OPTOUT are not compatible with BCAST".into());
    } else if is_opt_in && is_opt_out {
        return Err("ERR You can't use both OPTIN and OPTOUT".into());
    } else if (is_opt_in && was(TrackedKeys::OptOut)) || (is_opt_out && was(TrackedKeys::OptIn)) {
        return Err(switching("OPTIN/OPTOUT mode").into());
    } else if is_broadcast {
        let present = before.map_or_default(TrackingMode::prefixes);
        TrackedKeys::Broadcast(with_prefixes(present, &options.prefixes)?)
    } else if is_opt_in {
        TrackedKeys::OptIn
    } else if is_opt_out {
        TrackedKeys::OptOut
    } else {
        TrackedKeys::Read
    };
    Ok(TrackingMode { keys, redirect, is_no_loop })
}

/// A client's prefixes after it has added some; no new prefix means the empty one.
fn with_prefixes(present: &[Vec<u8>], added: &[&[u8]]) -> Result<Vec<Vec<u8>>, Vec<u8>> {
    let all = || present.iter().map(Vec::as_slice).chain(added.iter().copied());
    if all().map(|prefix| prefix.len() + PREFIX_BYTES).sum::<usize>() > TRACKED_PREFIX_BYTES_MAX {
        let most = TRACKED_PREFIX_BYTES_MAX >> 10;
        return Err(format!("ERR a client's prefixes have at most {most} KiB: use fewer").into());
    }
    for (at, prefix) in added.iter().enumerate() {
        let existing = present.iter().map(|other| ("an existing", other.as_slice()));
        let provided = added.iter().skip(at + 1).map(|other| ("another provided", *other));
        let overlaps = |other: &[u8]| other.starts_with(prefix) || prefix.starts_with(other);
        if let Some((which, other)) = existing.chain(provided).find(|(_, other)| overlaps(other)) {
            let middle = format!("' overlaps with {which} prefix '");
            let end = b"'. Prefixes for a single client must not overlap.";
            return Err([b"ERR Prefix '", *prefix, middle.as_bytes(), other, end].concat());
        }
    }
    let mut prefixes: Vec<_> = all().map(<[u8]>::to_vec).collect();
    if added.is_empty() {
        prefixes.push(Vec::new());
    }
    prefixes.sort_unstable();
    prefixes.dedup();
    Ok(prefixes)
}
