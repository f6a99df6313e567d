//! Splits the addresses and URLs of servers, as users give them on the command line.
//!
//! These functions only cut text, and resolve no name: a wrong host shows when a tool connects.

use percent_encoding::percent_decode_str;

/// The default port of a URL.
const URL_PORT: u16 = 6379;

/// The parts of `redis://[[USER:]PASSWORD@]HOST[:PORT][/DATABASE]`. A missing part is empty.
pub struct Url {
    /// Whether the scheme is `rediss`.
    pub has_tls: bool,
    /// The user, decoded.
    pub user: String,
    /// The password, decoded.
    pub password: String,
    /// The host and the port.
    pub address: String,
    /// The number of the database.
    pub database: String,
}

impl Url {
    /// Splits a URL; `None` if its scheme is neither `redis` nor `rediss`.
    pub fn parse(url: &str) -> Option<Self> {
        let (scheme @ ("redis" | "rediss"), rest) = url.split_once("://")? else { return None };
        // The last `@` counts, so a password may have one without an escape.
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        let (node, database) = rest.split_once('/').unwrap_or((rest, ""));
        let node =
            if is_like_address(node) { node.to_owned() } else { format!("{node}:{URL_PORT}") };
        let [user, password, address, database] = [user, password, &node, database]
            .map(|part| percent_decode_str(part).decode_utf8_lossy().into_owned());
        Some(Self { has_tls: scheme == "rediss", user, password, address, database })
    }
}

/// Whether a word is a URL, or ends with a port.
pub fn is_like_address(word: &str) -> bool {
    word.contains("://") || word.rsplit_once(':').is_some_and(|(_, it)| it.parse::<u16>().is_ok())
}

/// Splits an address that has already been validated. Without a port, returns the whole text and 0.
pub fn host_and_port(address: &str) -> (&str, u16) {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    parts.unwrap_or((address, 0))
}
