//! Protected mode: while the user `default` needs no password, the node serves only its own
//! machine, unless the setting `protected-mode` is `no`.
//!
//! As in Redis, the own machine is a loopback address or a Unix socket, and a client that is logged
//! in stays. Links are no clients, and `server/admin.rs` applies the mode to the HTTP port.
//!
//! A password that the meta shard stores replaces the one of the start. So a starting node knows
//! whether it is protected only once it has applied the users that it had before.
//!
//! Earlier releases served all machines by default. A node of such a cluster would come back from
//! its upgrade without its clients, and pass every health check. That node refuses to run until the
//! operator gives the setting or a password, so that a rolling upgrade stops at its first node.

use core::net::SocketAddr;
use flotilla_node_base::event::Notice;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_io::Io;

use crate::settings::table::PROTECTED_MODE;
use crate::{Backend, Clients};

/// The reply to a client that protected mode refuses. Client libraries know its first words.
const DENIED: &[u8] = b"-DENIED Redis is running in protected mode: the user 'default' has no \
    password, so only clients on the loopback interface are served. Set a password with \
    --password-file or requirepass or, on a trusted network, set protected-mode to no\r\n";
/// The reply to such a client while a stored password may still turn up.
const LOADING: &[u8] = b"-LOADING this node has not loaded the cluster's users yet, and serves \
    other machines only if they include a password\r\n";
const WOULD_REFUSE_CLIENTS: &str = "this version refuses clients on other machines while the user \
    'default' has no password, and this node of an earlier version has none. Start it with \
    --protected-mode no to serve them as before, or with --protected-mode yes to refuse them. Or \
    give the cluster a password";

/// The facts of a start that protected mode needs.
#[derive(Debug, Default)]
pub(super) struct ProtectedMode {
    /// The version of the users that the node had applied before this start.
    former_users: u64,
    /// Whether the node may have served other machines by an earlier default, and has yet to find
    /// out whether it still does.
    is_upgrade_unchecked: bool,
}

impl Clients {
    /// Notes the version of the users that the node had applied before this start. Fails if an
    /// upgraded node would refuse its clients.
    pub fn begin_protected_mode(&mut self, facts: &Facts, former_users: u64) -> Result<(), String> {
        let is_upgraded = facts.record.is_some() && !facts.has(Gate::ProtectedByDefault);
        let is_upgrade_unchecked =
            is_upgraded && facts.options.is_on_network && !self.settings.is_set(PROTECTED_MODE);
        self.protected_mode = ProtectedMode { former_users, is_upgrade_unchecked };
        self.check_upgrade()
    }

    /// Applies protected mode to new users. `was_protected` is the state under the former users.
    pub(super) fn update_protected_mode(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        was_protected: bool,
    ) {
        if let Err(reason) = self.check_upgrade() {
            io.notice(Notice::Fatal(reason));
        }
        if was_protected || !self.is_protected() {
            return;
        }
        // Differs: Redis lets these clients in, although they have never known the password.
        let strangers = self
            .connections
            .ids_where(|it| !it.client.has_logged_in() && is_remote(it.client.remote()));
        for conn in strangers {
            self.disconnect(facts, io, backend, conn);
        }
    }

    /// Fails if an upgraded node would refuse its clients. Decides once, when the users are known.
    fn check_upgrade(&mut self) -> Result<(), String> {
        if !self.protected_mode.is_upgrade_unchecked || !self.has_former_users() {
            return Ok(());
        }
        self.protected_mode.is_upgrade_unchecked = false;
        if self.is_protected() { Err(WOULD_REFUSE_CLIENTS.to_owned()) } else { Ok(()) }
    }

    /// Whether protected mode refuses the clients of other machines now.
    pub fn is_protected(&self) -> bool {
        self.acl.users().default_user().needs_no_password() && self.settings.has_protected_mode()
    }

    /// The error for a new client at the address `remote`, if protected mode refuses the client.
    pub(super) fn protected_mode_error(&self, remote: &str) -> Option<&'static [u8]> {
        if !is_remote(remote) || !self.is_protected() {
            return None;
        }
        Some(if self.has_former_users() { DENIED } else { LOADING })
    }

    fn has_former_users(&self) -> bool {
        self.acl.version() >= self.protected_mode.former_users
    }
}

/// Whether a client's address is of another machine. The address of a Unix socket is a path.
fn is_remote(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|address| !address.ip().is_loopback())
}
