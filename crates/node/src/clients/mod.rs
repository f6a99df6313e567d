//! The client side of a node: connections, and their requests until the replies arrive.

pub mod connection;

pub(crate) mod answers;
pub(crate) mod blocking;
pub(crate) mod coordinator;
pub(crate) mod dispatch;
pub(crate) mod documents;
mod eval;
mod exec;
mod lifecycle;
pub(crate) mod local;
mod local_commands;
mod multi;
pub(crate) mod plan;
pub(crate) mod pubsub;
pub(crate) mod requests;
mod rights;
pub(crate) mod scripts;
pub(crate) mod settings;
pub(crate) mod stats;
mod transactions;
pub(crate) mod users;
mod wakeups;

use flotilla_raft::Time;
use flotilla_shard::NodeId;

use crate::clients::blocking::BlockedClients;
use crate::clients::connection::Connections;
use crate::clients::coordinator::Coordinator;
use crate::clients::coordinator::gather::Gathers;
use crate::clients::documents::DocumentState;
use crate::clients::pubsub::PubSub;
use crate::clients::requests::Requests;
use crate::clients::scripts::Scripts;
use crate::clients::settings::Settings;
use crate::clients::stats::Stats;
use crate::clients::users::Acl;
use crate::context::Context;

/// The clients of a node, and their pending requests.
#[derive(Debug)]
pub(crate) struct Clients {
    pub(crate) connections: Connections,

    pub(crate) requests: Requests,
    gathers: Gathers,
    pub(crate) coordinator: Coordinator,
    pub(crate) blocked: BlockedClients,
    pub(crate) pubsub: PubSub,
    pub(crate) scripts: Scripts,

    pub(crate) acl: Acl,
    pub(crate) documents: DocumentState,
    /// The settings that clients have changed and that only the client side uses.
    pub(crate) settings: Settings,
    pub(crate) stats: Stats,
}

impl Clients {
    /// Creates the state of a node without clients.
    pub(crate) fn new(cx: &Context, acl: Acl) -> Self {
        Self {
            connections: Connections::new(cx.started.time),
            requests: Requests::default(),
            gathers: Gathers::default(),
            coordinator: Coordinator::default(),
            blocked: BlockedClients::default(),
            pubsub: PubSub::default(),
            scripts: Scripts::default(),
            acl,
            documents: DocumentState::new(cx),
            settings: Settings::default(),
            stats: Stats::new(&Settings::default()),
        }
    }

    /// Handles a lost link to a node: the outcome of the requests sent there is unknown.
    pub(crate) fn on_peer_lost(&mut self, node: NodeId, now: Time) {
        self.requests.on_peer_lost(node, now);
        self.blocked.on_peer_lost(node);
    }
}
