//! The settings of a replica, and their checks. `host/settings.rs` converts them for the Raft core.

use std::path::PathBuf;
use std::time::Duration;

use crate::transport::AnyTransport;
use crate::{Failure, Transport};

/// The most members that a group may have at a time.
pub(crate) const MEMBERS_MAX: usize = 64;
/// The longest name in the DNS, and a port.
const ADDRESS_BYTES_MAX: usize = 253 + ":65535".len();
const HEARTBEATS_PER_TIMEOUT: u32 = 10;
/// The heartbeat interval is a tenth of the election timeout, and timers have a resolution of a
/// millisecond.
const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(10);
/// Keeps all sums of times far from an overflow.
const TIMEOUT_MAX: Duration = Duration::from_hours(24);

/// The settings of a [`Replica`](crate::Replica).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The directory of the log and the snapshots. The first start creates it.
    pub directory: PathBuf,
    /// The `host:port` at which the other members reach this replica. The address is also the
    /// member's name, so all members must spell it alike, and it stays with the directory.
    pub address: String,
    /// The addresses of the group's first voters, in any order; empty for a replica that joins.
    pub founders: Vec<String>,
    /// The `host:port` to listen on, if that differs from the address, such as `0.0.0.0:7000`.
    ///
    /// Without this, a replica whose host name resolves to a loopback address listens on all
    /// addresses, unless the name is `localhost` or all other founders are on this machine too.
    pub listen: Option<String>,
    /// A voter campaigns after one to two of these times without a leader, or at once when the
    /// leader's process dies. The default is 500 ms; allow at least ten round trips.
    pub election_timeout: Duration,
    /// The replica retries a proposal or a read for this long. The default is 10 s.
    pub request_timeout: Duration,
    /// The replica takes a snapshot once its log exceeds both this size and that of the last
    /// snapshot. With a [`DiskMachine`](crate::DiskMachine), the replica instead keeps one to two
    /// times this much log, from which other members catch up. The default is 32 MiB.
    pub snapshot_after_bytes: u64,
    /// The newest version of your commands that this program can apply; see
    /// [`Replica::group_version`](crate::Replica::group_version). The default is 0.
    pub version: u32,
    /// The time between two comparisons of the replicas' [digests](crate::StateMachine::digest).
    /// The leader's setting counts. The default is ten minutes.
    pub digest_interval: Duration,
    /// A leader sends entries at once only to the fastest quorum, and to the other followers in
    /// batches with this period, at most a tenth of the election timeout. That saves their syncs
    /// while all requests arrive at the leader. The default is 10 ms, and zero defers nothing.
    pub deferred_replication: Duration,
    /// The certificates for the links. Without them, anybody who reaches the port can change the
    /// state.
    #[cfg(feature = "tls")]
    pub tls: Option<crate::Tls>,
    /// The user's transport; `None` for TCP.
    pub(crate) transport: Option<AnyTransport>,
}

impl Config {
    /// Returns the settings for one of the `founders` of a group. The group begins once all
    /// founders have run at the same time; after that a majority is enough.
    pub fn new(
        directory: impl Into<PathBuf>,
        address: impl Into<String>,
        founders: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        let founders = founders.into_iter().map(Into::into).collect();
        Self { founders, ..Self::joining(directory, address) }
    }

    /// Returns the settings for a replica that never founds a group. On an empty directory, the
    /// replica waits for a member to add it, as by
    /// [`Replica::add_voter`](crate::Replica::add_voter).
    pub fn joining(directory: impl Into<PathBuf>, address: impl Into<String>) -> Self {
        Self {
            directory: directory.into(),
            address: address.into(),
            founders: Vec::new(),
            listen: None,
            election_timeout: Duration::from_millis(500),
            request_timeout: Duration::from_secs(10),
            snapshot_after_bytes: 32 << 20,
            version: 0,
            digest_interval: Duration::from_mins(10),
            deferred_replication: Duration::from_millis(10),
            #[cfg(feature = "tls")]
            tls: None,
            transport: None,
        }
    }

    /// Returns these settings with a transport of your own. The replica then opens no port, and
    /// passes its peers' addresses to [`Transport::connect`]. TLS, if set, runs over the streams.
    pub fn with_transport(self, transport: impl Transport) -> Self {
        Self { transport: Some(AnyTransport::new(transport)), ..self }
    }

    pub(crate) fn heartbeat_interval(&self) -> Duration {
        self.election_timeout / HEARTBEATS_PER_TIMEOUT
    }

    /// Checks the settings before a start touches the directory. The Raft core would panic at
    /// invalid timeouts.
    pub(crate) fn validate(&self) -> Result<(), Failure> {
        check_addresses([&self.address]).map_err(Failure::Config)?;
        check_addresses(&self.founders).map_err(Failure::Config)?;
        let problem = if !self.founders.is_empty() && !self.founders.contains(&self.address) {
            format!("{} is none of the founders; use Config::joining to join", self.address)
        } else if self.listen.is_some() && self.transport.is_some() {
            "listen has no effect with a transport of your own; remove it".to_owned()
        } else if !(ELECTION_TIMEOUT_MIN..=TIMEOUT_MAX).contains(&self.election_timeout) {
            "election_timeout must be between 10 ms and a day".to_owned()
        } else if self.request_timeout.is_zero() || self.request_timeout > TIMEOUT_MAX {
            "request_timeout must be above zero, and at most a day".to_owned()
        } else {
            return Ok(());
        };
        Err(Failure::Config(problem))
    }
}

/// Checks that the addresses could be those of one group's members. An error is a text for the
/// user.
pub(crate) fn check_addresses<'a>(
    addresses: impl IntoIterator<Item = &'a String>,
) -> Result<(), String> {
    let mut seen = Vec::new();
    for address in addresses {
        if host_and_port(address).is_none() || address.len() > ADDRESS_BYTES_MAX {
            return Err(format!("'{address}' is no address of the form host:port"));
        }
        if seen.contains(&address) {
            return Err(format!("{address} is listed twice"));
        }
        if seen.len() == MEMBERS_MAX {
            return Err(format!("a group has at most {MEMBERS_MAX} members"));
        }
        seen.push(address);
    }
    Ok(())
}

/// Splits a `host:port`, and drops the brackets of an IPv6 address; `None` for any other text.
pub(crate) fn host_and_port(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let port = port.parse().ok()?;
    (port > 0 && !host.is_empty()).then(|| (host.trim_matches(['[', ']']), port))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(address: &str, founders: &[&str]) -> String {
        let checked = Config::new("data", address, founders.iter().copied()).validate();
        checked.map_or_else(|failure| failure.to_string(), |()| "none".to_owned())
    }

    #[test]
    fn invalid_addresses_are_named() {
        assert_eq!(problem("[::1]:1", &["[::1]:1", "b:2"]), "none");
        assert!(problem("a", &[]).contains("'a' is no address"));
        assert!(problem("a:1", &["a:1", "b:0"]).contains("'b:0' is no address"));
        assert!(problem("a:1", &["a:1", "a:1"]).contains("a:1 is listed twice"));
        assert!(problem("a:1", &["b:1"]).contains("a:1 is none of the founders"));
    }
}
