//! TLS for programs that ask nodes, as the tools of the binary do.

use std::io;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::certificates::{Own, connecting, read_authorities};
use crate::config::ServerError;

/// A connection to a node by TLS.
pub type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// What a program needs to ask nodes by TLS.
#[derive(Clone, Debug)]
pub struct TlsClient(Arc<ClientConfig>);

impl TlsClient {
    /// Trusts nodes with a certificate of these authorities, and shows them its own certificate, if
    /// it has one: that and its key.
    pub fn read(
        authorities: &Path,
        own: Option<(&PathBuf, &PathBuf)>,
    ) -> Result<Self, ServerError> {
        let read = || {
            let roots = Arc::new(read_authorities(authorities)?);
            let own = own.map(|(chain, key)| Own::read(chain, key)).transpose()?;
            connecting(roots, own.as_ref()).map_err(|error| error.to_string())
        };
        Ok(Self(Arc::new(read().map_err(ServerError::Tls)?)))
    }

    /// Does the handshake on a new connection to the node at `address`, which is `host:port`.
    pub fn cover(&self, socket: TcpStream, address: &str) -> io::Result<TlsStream> {
        let mut stream = self.over(socket, address)?;
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock)?;
        }
        Ok(stream)
    }

    /// The same before the handshake, which the first words bring about.
    pub(crate) fn over(&self, socket: TcpStream, address: &str) -> io::Result<TlsStream> {
        let name = server_name(address)?;
        let tls = ClientConnection::new(Arc::clone(&self.0), name).map_err(io::Error::other)?;
        Ok(StreamOwned::new(tls, socket))
    }
}

/// The name that the certificate of the node at `host:port` has to bear.
pub(crate) fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    ServerName::try_from(host).map_err(io::Error::other)
}
