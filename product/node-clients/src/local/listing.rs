//! `CLIENT INFO` and `CLIENT LIST`, and the types of clients by which `CLIENT LIST` and
//! `CLIENT KILL` filter.
//!
//! As in Redis Cluster, a listing has only this node's clients. `connection/description.rs` makes
//! each client's line.

use std::collections::BTreeSet;

use flotilla_resp::encode;

use super::{View, error_about, integer, text};
use crate::connection::{Client, Listed};

/// `CLIENT INFO`.
pub(super) fn info(client: &Client, view: &dyn View, out: &mut Vec<u8>) {
    text(out, &(client.description(Listed::Asking, view.now()) + "\n"));
}

/// `CLIENT LIST [TYPE type | ID id [id …]]`: one line per client, by id.
pub(super) fn list(client: &Client, view: &dyn View, out: &mut Vec<u8>) {
    let mut lines = Vec::new();
    match selection(client) {
        Err(error) => return encode::error(out, error),
        Ok(selection) => {
            let now = view.now();
            let mut blocked = view.blocked_clients();
            blocked.sort_unstable();
            let mut visit = |other: &Client| {
                if selection.includes(other) {
                    let listed = match other.id() {
                        id if id == client.id() => Listed::Asking,
                        id if blocked.binary_search(&id).is_ok() => Listed::Blocked,
                        // Redis shows a client that waits for `CLIENT PAUSE` as blocked too.
                        id if view.is_client_paused(id) => Listed::Blocked,
                        _ => Listed::Other,
                    };
                    lines.push((other.id(), other.description(listed, now)));
                }
            };
            // `each_client` may or may not visit the calling client.
            visit(client);
            view.each_client(&mut |other| {
                if other.id() != client.id() {
                    visit(other);
                }
            });
        }
    }
    lines.sort_unstable();
    let mut all = String::new();
    for (_, line) in lines {
        all.push_str(&line);
        all.push('\n');
    }
    text(out, &all);
}

/// A client's type, in Redis's terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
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
enum Selection {
    All,
    Kind(Kind),
    Ids(BTreeSet<i64>),
}

impl Selection {
    fn includes(&self, client: &Client) -> bool {
        match self {
            Self::All => true,
            Self::Kind(kind) => Kind::of(client) == *kind,
            Self::Ids(ids) => ids.contains(&(client.id() as i64)),
        }
    }
}

/// Parses the filter of `CLIENT LIST`. An `Err` is the text of the client's error.
fn selection(client: &Client) -> Result<Selection, Vec<u8>> {
    let args: Vec<&[u8]> = client.args().iter().skip(2).collect();
    match args.as_slice() {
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
