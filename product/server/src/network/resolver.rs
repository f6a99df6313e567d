//! Resolves host names for connections to other nodes: again for each connection, since a node's
//! address may change, and never on the thread of the event loop.
//!
//! Each lookup has its own thread, since the system's resolver blocks; a name has at most one
//! lookup at a time. A connection waits two seconds for the answer, and uses the previous answer if
//! the lookup is late or fails. A name's addresses are tried round-robin, and those that failed to
//! connect are skipped until all have failed.
//!
//! `outputs.rs` calls [`Resolver::resolve`] for a dial, and [`Resolver::take_resolved`] in each
//! turn. Invariant: that function returns each connection once, unless it was cancelled.

use std::collections::HashMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use flotilla_node::ConnId;
use mio::Waker;

use crate::text_log::{Level, log_line};

/// A connection waits this long for a lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// A name and its addresses, or the reason why there are none.
type Resolution = (String, Result<Vec<SocketAddr>, String>);

/// The lookups of a lane.
#[derive(Debug)]
pub(super) struct Resolver {
    /// The state of each name, by `host:port`.
    names: HashMap<String, Name>,
    /// The waiting connections, each with its name and deadline. The earliest deadline is first.
    waiting: Vec<(ConnId, String, Instant)>,
    /// The channel from the threads of the lookups.
    answers: (Sender<Resolution>, Receiver<Resolution>),
    waker: Arc<Waker>,
}

/// The lookups and the addresses of one `host:port`.
#[derive(Debug, Default)]
struct Name {
    is_resolving: bool,
    /// Whether the last lookup failed, which has been logged.
    has_failed: bool,
    /// The last answer, the next address first.
    addresses: Vec<SocketAddr>,
    /// The addresses that were dialled and have not connected since.
    unconfirmed: Vec<SocketAddr>,
}

impl Resolver {
    pub(super) fn new(waker: Arc<Waker>) -> Self {
        Self { names: HashMap::new(), waiting: Vec::new(), answers: channel(), waker }
    }

    /// Begins to resolve `host:port` for a connection.
    pub(super) fn resolve(&mut self, conn: ConnId, address: &str) {
        self.waiting.push((conn, address.to_owned(), Instant::now() + LOOKUP_TIMEOUT));
        let name = self.names.entry(address.to_owned()).or_default();
        if name.is_resolving {
            return;
        }
        let address = address.to_owned();
        let answers = self.answers.0.clone();
        let waker = Arc::clone(&self.waker);
        let lookup = std::thread::Builder::new().name("resolver".to_owned()).spawn(move || {
            let found = address.to_socket_addrs().map(Iterator::collect);
            // The lane may have ended.
            let _ = answers.send((address, found.map_err(|error| error.to_string())));
            let _ = waker.wake();
        });
        // Without a thread, the connection takes the previous answer at once.
        name.is_resolving = lookup.is_ok();
    }

    /// Cancels a connection's wait for a lookup.
    pub(super) fn cancel(&mut self, conn: ConnId) {
        self.waiting.retain(|(waits, ..)| *waits != conn);
    }

    /// Records a successful connection to this address of a name.
    pub(super) fn on_connected(&mut self, name: &str, address: SocketAddr) {
        if let Some(name) = self.names.get_mut(name) {
            name.unconfirmed.retain(|other| *other != address);
        }
    }

    /// Returns the earliest deadline of the waiting connections.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.waiting.first().map(|(_, _, until)| *until)
    }

    /// Returns the connections whose wait is over, each with its name and address to dial, if any.
    pub(super) fn take_resolved(&mut self) -> Vec<(ConnId, String, Option<SocketAddr>)> {
        // This runs in each turn. A late answer stays in the channel until a connection waits.
        if self.waiting.is_empty() {
            return Vec::new();
        }
        for (address, found) in self.answers.1.try_iter() {
            self.names.entry(address.clone()).or_default().take_answer(&address, found);
        }
        let now = Instant::now();
        let names = &mut self.names;
        let is_over = |(_, address, until): &mut (ConnId, String, Instant)| {
            *until <= now || !names[address.as_str()].is_resolving
        };
        let over: Vec<_> = self.waiting.extract_if(.., is_over).collect();
        let resolved = over.into_iter().map(|(conn, address, _)| {
            let next = names.get_mut(&address).and_then(Name::next_address);
            (conn, address, next)
        });
        resolved.collect()
    }
}

impl Name {
    /// Stores the result of a lookup. After a failure, the previous addresses stay.
    fn take_answer(&mut self, address: &str, found: Result<Vec<SocketAddr>, String>) {
        self.is_resolving = false;
        match found {
            Ok(mut addresses) => {
                // New addresses come first, and known ones keep their order in the rotation.
                addresses.sort_by_key(|new| self.addresses.iter().position(|old| old == new));
                self.unconfirmed.retain(|old| addresses.contains(old));
                self.addresses = addresses;
                self.has_failed = false;
            }
            Err(_) if self.has_failed => {}
            Err(reason) => {
                self.has_failed = true;
                log_line(Level::Warning, format_args!("can't resolve {address}: {reason}"));
            }
        }
    }

    /// Returns the address to dial, and moves it to the end; `None` if the name has no address.
    fn next_address(&mut self) -> Option<SocketAddr> {
        if self.addresses.iter().all(|address| self.unconfirmed.contains(address)) {
            self.unconfirmed.clear();
        }
        let at = self.addresses.iter().position(|address| !self.unconfirmed.contains(address))?;
        let address = self.addresses.remove(at);
        self.addresses.push(address);
        self.unconfirmed.push(address);
        Some(address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_addresses_are_tried_and_the_last_answer_outlives_a_failed_lookup() {
        let [one, two] = ["127.0.0.1:1", "127.0.0.2:1"].map(|it| it.parse().expect("an address"));
        let mut name = Name::default();
        assert_eq!(name.next_address(), None);
        name.take_answer("a:1", Ok(vec![one, two]));
        assert_eq!(name.next_address(), Some(one));
        name.take_answer("a:1", Ok(vec![one, two]));
        assert_eq!(name.next_address(), Some(two), "the first did not connect");
        name.unconfirmed.retain(|address| *address != two);
        name.take_answer("a:1", Err("the resolver is down".to_owned()));
        assert_eq!(name.next_address(), Some(two), "the second connected");
    }
}
