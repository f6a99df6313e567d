//! `CLIENT INFO` and `CLIENT LIST`, and the types of clients by which `CLIENT LIST` and
//! `CLIENT KILL` filter.
//!
//! `control.rs` has the rest of `CLIENT LIST`, and `connection/description.rs` makes each client's
//! line.

use std::collections::BTreeSet;

use super::{View, error_about, integer, text};
use crate::connection::{Client, Listed};

/// `CLIENT INFO`.
pub(super) fn info(client: &Client, view: &dyn View, out: &mut Vec<u8>) {
    text(out, &(client.description(Listed::Asking, view.now()) + "\n"));
}

/// The id and the line of each selected client of this node, except the one with the id `caller`.
pub(super) fn lines_of_others(
    selection: &Selection,
    caller: u64,
    view: &dyn View,
) -> Vec<(u64, String)> {
    let mut blocked = view.blocked_clients();
    blocked.sort_unstable();
    let mut lines = Vec::new();
    view.each_client(&mut |other| {
        if other.public_id() == caller || !selection.includes(other) {
            return;
        }
        // Redis shows a client that waits for `CLIENT PAUSE` as blocked too.
        let is_blocked =
            blocked.binary_search(&other.id()).is_ok() || view.is_client_paused(other.id());
        let listed = if is_blocked { Listed::Blocked } else { Listed::Other };
        lines.push((other.public_id(), other.description(listed, view.now())));
    });
    lines
}

/// The reply of `CLIENT LIST`: the calling client among the `others`, by id.
pub(super) fn list(
    client: &Client,
    selection: &Selection,
    others: &[(u64, String)],
    view: &dyn View,
    out: &mut Vec<u8>,
) {
    let own = (client.public_id(), client.description(Listed::Asking, view.now()));
    let mut lines: Vec<_> = others.iter().collect();
    if selection.includes(client) {
        lines.push(&own);
    }
    lines.sort_unstable();
    let mut all = String::new();
    for (_, line) in lines {
        all.push_str(line);
        all.push('\n');
    }
    text(out, &all);
}

/// A client's type, in Redis's terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Normal,
    /// A pub/sub subscriber.
    Subscriber,
    /// A Redis that replicates the cluster.
    Replica,
    /// No client of Flotilla has this type.
    Master,
}

impl Kind {
    /// The type of a client.
    pub(super) fn of(client: &Client) -> Self {
        if client.is_replica() {
            Self::Replica
        } else if client.is_subscribed() {
            Self::Subscriber
        } else {
            Self::Normal
        }
    }
}

/// Parses the name of a client type.
pub(super) fn kind_named(name: &[u8]) -> Result<Kind, Vec<u8>> {
    match name.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(Kind::Normal),
        b"pubsub" => Ok(Kind::Subscriber),
        b"replica" | b"slave" => Ok(Kind::Replica),
        b"master" => Ok(Kind::Master),
        _ => Err(error_about("ERR Unknown client type '", name, "'")),
    }
}

/// The filter of `CLIENT LIST`.
#[derive(Debug)]
pub(crate) enum Selection {
    All,
    Kind(Kind),
    Ids(BTreeSet<i64>),
}

impl Selection {
    fn includes(&self, client: &Client) -> bool {
        match self {
            Self::All => true,
            Self::Kind(kind) => Kind::of(client) == *kind,
            Self::Ids(ids) => ids.contains(&(client.public_id() as i64)),
        }
    }
}

/// Parses the filter of `CLIENT LIST`. An `Err` is the text of the client's error.
pub(super) fn selection(words: &[&[u8]]) -> Result<Selection, Vec<u8>> {
    match words {
        [] => Ok(Selection::All),
        [option, kind] if option.eq_ignore_ascii_case(b"type") => {
            kind_named(kind).map(Selection::Kind)
        }
        [option, ids @ ..] if option.eq_ignore_ascii_case(b"id") && !ids.is_empty() => {
            let ids: Option<BTreeSet<i64>> = ids.iter().map(|id| integer(id)).collect();
            ids.map(Selection::Ids).ok_or_else(|| b"ERR Invalid client ID".to_vec())
        }
        _ => Err(b"ERR syntax error".to_vec()),
    }
}
