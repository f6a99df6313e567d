//! The default transport: a TCP port for each replica.

use std::io;
use std::net::SocketAddr;

use flotilla_address::{is_loopback, listening_ip, wildcard_ip};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::spawn_blocking;

use super::aborted;
use crate::config::host_and_port;
use crate::transport::AnyTransport;
use crate::{Config, Failure, Transport};

/// Returns the user's transport, or else listens on the replica's port.
pub(super) async fn open_transport(config: &Config) -> Result<AnyTransport, Failure> {
    if let Some(transport) = &config.transport {
        return Ok(transport.clone());
    }
    let settings = config.clone();
    let listen = spawn_blocking(move || listening_address(&settings)).await.map_err(aborted)?;
    let listener = TcpListener::bind(&listen).await;
    let listener = listener.map_err(|error| Failure::Listen(format!("{listen}: {error}")))?;
    log::info!("{}: listens on {listen}", config.address);
    Ok(AnyTransport::new(Tcp(listener)))
}

/// Returns the `host:port` to listen on. Blocks while it resolves names.
///
/// Many systems map their own name to a loopback address, as Debian does with `127.0.1.1`. Other
/// machines could not reach a replica there. So that replica listens on all addresses, unless the
/// other founders show that the group is on one machine.
fn listening_address(config: &Config) -> String {
    let address = &config.address;
    if let Some(listen) = &config.listen {
        return listen.clone();
    }
    let (host, port) = host_and_port(address).expect("the settings are valid");
    if !is_outer_name(host) || !is_loopback(address) {
        return address.clone();
    }
    let others: Vec<String> = config.founders.iter().filter(|it| *it != address).cloned().collect();
    // A sole founder, or a replica that joins, can't know where its future peers run.
    let ip = if others.is_empty() { wildcard_ip(address) } else { listening_ip(address, &others) };
    SocketAddr::new(ip, port).to_string()
}

/// Whether a host is a name that may mean this machine to other machines too [RFC 6761 §6.3].
fn is_outer_name(host: &str) -> bool {
    let host = host.trim_end_matches('.').to_lowercase();
    let is_localhost = host == "localhost" || host.ends_with(".localhost");
    !is_localhost && host.parse::<std::net::IpAddr>().is_err()
}

struct Tcp(TcpListener);

impl Transport for Tcp {
    type Stream = TcpStream;

    async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        Ok(socket)
    }

    async fn accept(&self) -> io::Result<TcpStream> {
        let (socket, _) = self.0.accept().await?;
        socket.set_nodelay(true)?;
        Ok(socket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rust takes this for a name, and the C library resolves it to `127.0.1.1`, as it does a
    /// machine's own name on Debian.
    const OWN_NAME: &str = "127.0.257:1";

    fn listens(address: &str, founders: &[&str]) -> String {
        listening_address(&Config::new("", address, founders.iter().copied()))
    }

    #[test]
    fn name_of_a_loopback_address_listens_on_all_addresses_unless_the_group_is_local() {
        assert_eq!(listens(OWN_NAME, &[OWN_NAME, "192.0.2.1:1"]), "0.0.0.0:1");
        assert_eq!(listens(OWN_NAME, &[OWN_NAME]), "0.0.0.0:1");
        assert_eq!(listens(OWN_NAME, &[]), "0.0.0.0:1");
        assert_eq!(listens(OWN_NAME, &[OWN_NAME, "localhost:2"]), "127.0.1.1:1");
    }

    #[test]
    fn other_addresses_listen_only_where_they_point() {
        // The last is a name of an outer address.
        for address in ["localhost:1", "127.0.0.1:1", "[::1]:1", "192.0.513:1"] {
            assert_eq!(listens(address, &[]), address);
        }
    }
}
