//! The wire protocols: Redis, whose replies come in request order, and etcd, whose replies have
//! ids.
//!
//! `connection.rs` encodes and parses through a [`Wire`], and so serves both protocols alike. A
//! wire does no IO: its methods append to the caller's send buffer. For etcd, a GET is a `Range`
//! and a SET a `Put`.

use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use anyhow::Context as _;

use super::commands::Commands;
use super::etcd::Etcd;
use super::replies::{InvalidReply, Replies, Reply};

/// The prefix of etcd addresses.
const ETCD_SCHEME: &str = "etcd://";
/// The timeout for connecting to each address of a host name.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// A protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Redis,
    Etcd,
}

/// One connection's side of a protocol.
#[derive(Debug)]
pub(crate) enum Wire {
    Redis(Replies),
    Etcd(Box<Etcd>),
}

impl Protocol {
    /// Splits a command-line address into its protocol and the rest.
    pub(crate) fn of_address(address: &str) -> (Self, &str) {
        match address.strip_prefix(ETCD_SCHEME) {
            Some(address) => (Self::Etcd, address),
            None => (Self::Redis, address),
        }
    }
}

/// Resolves an address of the command line, with or without `etcd://`. For a name with several
/// addresses, this tries to connect.
pub(crate) fn resolve(address: &str) -> anyhow::Result<SocketAddr> {
    let (_, plain) = Protocol::of_address(address);
    let found: Vec<SocketAddr> = plain.to_socket_addrs().map_or_default(Iterator::collect);
    one_that_answers(&found)
        .with_context(|| format!("cannot resolve '{address}': use ip:port or etcd://ip:port"))
}

/// Returns the first reachable address, or else the first address. A host name may resolve to
/// several addresses, and `localhost` may include one without a listener.
fn one_that_answers(addresses: &[SocketAddr]) -> Option<SocketAddr> {
    if let [only] = addresses {
        return Some(*only);
    }
    let answers = |one: &&SocketAddr| flotilla_server::connect(**one, ANSWER_TIMEOUT).is_ok();
    addresses.iter().find(answers).or(addresses.first()).copied()
}

impl Wire {
    /// Starts a connection, and appends the protocol's opening bytes to `out`.
    pub(crate) fn new(protocol: Protocol, out: &mut Vec<u8>) -> Self {
        match protocol {
            Protocol::Redis => Self::Redis(Replies::default()),
            Protocol::Etcd => Self::Etcd(Box::new(Etcd::new(out))),
        }
    }

    /// Appends a GET. Returns the id of its reply, or 0 if the protocol has no ids.
    pub(crate) fn get(&mut self, key: u64, commands: &Commands, out: &mut Vec<u8>) -> u32 {
        match self {
            Self::Redis(_) => {
                commands.get(key, out);
                0
            }
            Self::Etcd(etcd) => etcd.get(key, out),
        }
    }

    /// Appends a SET, and returns an id as [`Self::get`] does.
    pub(crate) fn set(
        &mut self,
        key: u64,
        value_bytes: usize,
        commands: &Commands,
        out: &mut Vec<u8>,
    ) -> u32 {
        match self {
            Self::Redis(_) => {
                commands.set(key, value_bytes, out);
                0
            }
            Self::Etcd(etcd) => etcd.set(key, commands.value(value_bytes), out),
        }
    }

    /// Parses received bytes, and calls `on_reply` with each completed reply and its request's id,
    /// where `None` means the oldest request. Appends any protocol messages to send to `out`.
    pub(crate) fn feed(
        &mut self,
        bytes: &[u8],
        out: &mut Vec<u8>,
        mut on_reply: impl FnMut(Option<u32>, Reply<'_>),
    ) -> Result<(), InvalidReply> {
        match self {
            Self::Redis(replies) => replies.feed(bytes, |reply| on_reply(None, reply)),
            Self::Etcd(etcd) => {
                etcd.feed(bytes, out, |number, reply| on_reply(Some(number), reply))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_name_stands_for_whoever_answers() {
        let [there, gone] = [0, 1].map(|_| TcpListener::bind("127.0.0.1:0").expect("a port"));
        let address = |one: &TcpListener| one.local_addr().expect("it is bound");
        let (somebody, nobody) = (address(&there), address(&gone));
        drop(gone);
        assert_eq!(one_that_answers(&[nobody, somebody]), Some(somebody));
        assert_eq!(one_that_answers(&[nobody, nobody]), Some(nobody));
        assert_eq!(one_that_answers(&[]), None);
    }

    #[test]
    fn addresses_name_their_protocol() {
        assert_eq!(Protocol::of_address("1.2.3.4:5"), (Protocol::Redis, "1.2.3.4:5"));
        assert_eq!(Protocol::of_address("etcd://1.2.3.4:5"), (Protocol::Etcd, "1.2.3.4:5"));
        let port = resolve("etcd://127.0.0.1:2379").expect("an address").port();
        assert_eq!(port, 2379);
        let error = resolve("nonsense").expect_err("it has no port").to_string();
        assert!(error.contains("cannot resolve 'nonsense'"), "{error}");
    }
}
