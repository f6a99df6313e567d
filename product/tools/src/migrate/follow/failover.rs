//! Notices that another server has taken the place of a followed master.
//!
//! After a failover, the old master stays a master until somebody demotes it. Meanwhile it has no
//! writers and no lag, which is exactly what a cut-over waits for. Two facts give it away:
//!
//! - The promoted server was one of its replicas. So the importer remembers those replicas, and
//!   asks each one that has left for its role.
//! - Every two seconds, each Sentinel publishes the present master's address in a hello message,
//!   also at the old master. The hellos reach the importer in the stream.
//!
//! Any client can publish a hello, so the importer never sends its password to such an address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::ToSocketAddrs as _;
use std::time::{Duration, Instant};

use anyhow::bail;
use flotilla_kv::Args;
use serde::{Deserialize, Serialize};

use crate::migrate::live::Role;
use crate::migrate::replay::is_among;

/// Each Sentinel publishes a hello within this time.
pub(super) const HELLO_EVERY: Duration = Duration::from_secs(2);
const HELLO_CHANNEL: &[u8] = b"__sentinel__:hello";
/// Sentinel demotes an old master that it reaches within this time: it reads the role every 10 s,
/// and then waits 8 s more.
const DEMOTED_WITHIN: Duration = Duration::from_secs(30);
/// A replica acknowledges once a second. After a longer silence, it may have left the master.
const SILENT_SECONDS_MAX: u64 = 1;

const ADVICE: &str = "Start `flotilla import --follow` again with the present master's URL. If \
                      the source is still that master, start it again with --replace";

/// The servers around one master, as the marker stores them for a later importer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Peers {
    /// The addresses of the master's replicas, and of former ones that may have been promoted.
    replicas: BTreeSet<String>,
    /// The master's own address in hellos, which may differ from the one that the importer uses.
    own_address: Option<String>,
}

/// The master that the hellos name.
#[derive(Debug)]
pub(super) struct Hello {
    address: String,
    /// Rises with each failover.
    epoch: u64,
    first_heard_at: Instant,
}

impl Peers {
    /// Remembers the replicas that the master lists.
    pub(super) fn note(&mut self, listed: &BTreeMap<String, u64>) {
        self.replicas.extend(listed.keys().cloned());
    }

    /// Fails if a former replica is a master, or may be one. `listed` has the master's present
    /// replicas, each with the seconds of its silence.
    pub(super) fn check_replicas(
        &mut self,
        listed: &BTreeMap<String, u64>,
        ask: impl Fn(&str) -> anyhow::Result<Role>,
    ) -> anyhow::Result<()> {
        let is_attached = |it: &String| listed.get(it).is_some_and(|it| *it <= SILENT_SECONDS_MAX);
        let mut newcomers = listed.keys().filter(|it| !self.replicas.contains(*it)).count();
        let missing: Vec<_> = self.replicas.iter().filter(|it| !is_attached(it)).cloned().collect();
        self.note(listed);
        let mut outcome = Ok(());
        for address in missing {
            let state = match ask(&address) {
                Ok(Role::Master) => "is a master now".to_owned(),
                Ok(Role::Replica | Role::Down) => {
                    self.replicas.remove(&address);
                    continue;
                }
                // A new replica has taken its place, as when a container gets another address.
                Err(_) if newcomers > 0 && !listed.contains_key(&address) => {
                    newcomers -= 1;
                    self.replicas.remove(&address);
                    continue;
                }
                Err(error) => format!("does not tell its role ({error:#})"),
            };
            outcome = Err(anyhow::anyhow!(
                "the source's replica {address} {state}, and may have newer writes. {ADVICE}"
            ));
        }
        outcome
    }

    /// Whether a hello is known to name the master, which the importer reaches at `address`. Fails
    /// if the hello names another server.
    pub(super) fn check_hello(&mut self, hello: &Hello, address: &str) -> anyhow::Result<bool> {
        let named = &hello.address;
        if self.own_address.as_ref() == Some(named) {
            return Ok(true);
        }
        if !is_same_server(named, address) {
            if self.own_address.is_some() {
                bail!("Sentinel has failed over to {named}, which may have newer writes. {ADVICE}");
            }
            // The address is either the master's in another network, or that of its successor.
            if hello.first_heard_at.elapsed() < DEMOTED_WITHIN {
                return Ok(false);
            }
        }
        self.own_address = Some(named.clone());
        Ok(true)
    }
}

impl Hello {
    /// Updates `newest` if a command of the stream is a hello of a later epoch.
    pub(super) fn note(newest: &mut Option<Self>, args: Args<'_>) {
        if let Some(hello) = Self::parse(args)
            && newest.as_ref().is_none_or(|newest| newest.epoch < hello.epoch)
        {
            *newest = Some(hello);
        }
    }

    fn parse(args: Args<'_>) -> Option<Self> {
        if !is_among(args, &[b"publish"]) || args.get(1)? != HELLO_CHANNEL {
            return None;
        }
        // The message ends with the master's host, port and epoch.
        let mut fields = str::from_utf8(args.get(2)?).ok()?.rsplit(',');
        let epoch = fields.next()?.parse().ok()?;
        let port = fields.next()?.parse().ok()?;
        let address = flotilla_shard::partitions::join(fields.next()?, port).ok()?;
        Some(Self { address, epoch, first_heard_at: Instant::now() })
    }
}

fn is_same_server(one: &str, other: &str) -> bool {
    let resolve = |it: &str| it.to_socket_addrs().into_iter().flatten().collect::<BTreeSet<_>>();
    !resolve(one).is_disjoint(&resolve(other))
}

#[cfg(test)]
mod tests {
    use flotilla_kv::ArgsBuf;

    use super::*;

    fn listed(replicas: &[(&str, u64)]) -> BTreeMap<String, u64> {
        replicas.iter().map(|&(address, seconds)| (address.to_owned(), seconds)).collect()
    }

    fn newest_hello(masters: &[&str]) -> Hello {
        let mut newest = None;
        for master in masters {
            let message = format!("127.0.0.1,26379,id,9,shop,{master}");
            let command = ArgsBuf::from_slices(&[b"PUBLISH", HELLO_CHANNEL, message.as_bytes()]);
            Hello::note(&mut newest, command.as_args());
        }
        newest.expect("the messages are hellos")
    }

    #[test]
    fn silent_replica_is_suspect_until_another_takes_its_place() {
        let mut peers = Peers::default();
        let mut passes = |replicas: &[(&str, u64)]| {
            peers.check_replicas(&listed(replicas), |_| bail!("timed out")).is_ok()
        };
        assert!(passes(&[("a:1", 1)]));
        assert!(!passes(&[("a:1", 2)]));
        assert!(!passes(&[]));
        assert!(passes(&[("b:1", 0)]));
        assert!(passes(&[("b:1", 0)]));
    }

    #[test]
    fn promoted_replica_is_suspect_until_it_stops() {
        let mut peers = Peers::default();
        peers.note(&listed(&[("a:1", 0)]));
        let others = listed(&[("b:1", 0)]);
        assert!(peers.check_replicas(&others, |_| Ok(Role::Master)).is_err());
        assert!(peers.check_replicas(&others, |_| Ok(Role::Down)).is_ok());
        assert_eq!(peers.replicas, ["b:1".to_owned()].into());
    }

    #[test]
    fn hello_of_the_highest_epoch_shows_a_failover() {
        let mut peers = Peers::default();
        let mut check = |masters| peers.check_hello(&newest_hello(masters), "127.0.0.1:1").ok();
        assert_eq!(check(&["127.0.0.1,1,0"]), Some(true));
        assert_eq!(check(&["127.0.0.1,1,0", "127.0.0.1,2,1", "127.0.0.1,1,0"]), None);
    }

    #[test]
    fn unknown_address_counts_as_the_master_only_if_no_demotion_follows() {
        let mut peers = Peers::default();
        let mut hello = newest_hello(&["127.0.0.1,2,1"]);
        assert_eq!(peers.check_hello(&hello, "127.0.0.1:1").ok(), Some(false));
        hello.first_heard_at -= DEMOTED_WITHIN;
        assert_eq!(peers.check_hello(&hello, "127.0.0.1:1").ok(), Some(true));
    }
}
