//! The addresses of nodes that a tool reaches only through another node, by `FLOTILLA RELAY`.
//!
//! Behind a forwarded port, a tool can reach one node, but not the addresses that this node lists.
//! `product/tools/src/status.rs` finds that out when it first asks all nodes, and notes the routes
//! here. `login.rs` follows them for every later connection. An address without a route is never
//! relayed.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The routes of a login, which its clones share.
#[derive(Clone, Debug, Default)]
pub struct Routes(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    /// The addresses that the user has given, as `host:port,…`.
    entries: Option<String>,
    routes: BTreeMap<String, Route>,
}

/// The way to try first; the other way follows if no connection comes about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// A connection to the address itself.
    Direct,
    /// A relay at one of the addresses that the user has given.
    Relayed,
}

impl Routes {
    /// Notes the addresses that the user has given. Later calls change nothing.
    pub fn enter_at(&self, addresses: &str) {
        self.lock().entries.get_or_insert_with(|| addresses.to_owned());
    }

    /// Allows relays to an address. A relayed route stays so.
    pub fn add(&self, address: &str, route: Route) {
        let routes = &mut self.lock().routes;
        let known = routes.entry(address.to_owned()).or_insert(route);
        if route == Route::Relayed {
            *known = route;
        }
    }

    /// Returns separate routes that relay to this address. A trial with them changes nothing here.
    pub fn trying(&self, address: &str) -> Self {
        let routes = [(address.to_owned(), Route::Relayed)].into();
        Self(Arc::new(Mutex::new(Known { entries: self.lock().entries.clone(), routes })))
    }

    /// The route to an address and the addresses that can relay, if relays to it are allowed.
    pub(crate) fn to(&self, address: &str) -> Option<(Route, String)> {
        let known = self.lock();
        Some((*known.routes.get(address)?, known.entries.clone()?))
    }

    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
