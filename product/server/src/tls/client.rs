//! TLS over blocking sockets, for the binary's tools that connect to nodes or to a Redis.
//!
//! A client verifies each server by the given authorities, never by those of the system.
//! `verifier.rs` has the rules. The event loop of a node uses `session.rs` instead.
//!
//! A client follows its files (`reloading.rs`), and takes changed ones once a server has answered
//! with them.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::advice::explain;
use super::certificates::{Identity, client_config};
use super::verifier::{Trust, Verifier};
use crate::config::ServerError;
use crate::reloading::Reloading;

/// A TLS connection to a node.
pub type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// The configuration for connecting to nodes over TLS.
#[derive(Clone, Debug)]
pub struct TlsClient(Arc<Reloading<ClientConfig>>);

impl TlsClient {
    /// Reads the authorities by which to verify nodes and, optionally, the client's own certificate
    /// and key.
    pub fn read(
        authorities: &Path,
        own: Option<(&PathBuf, &PathBuf)>,
    ) -> Result<Self, ServerError> {
        Self::read_with(authorities, own, Trust::default())
    }

    /// Like [`TlsClient::read`], and also accepts the certificates that `trust` describes.
    pub fn read_with(
        authorities: &Path,
        own: Option<(&PathBuf, &PathBuf)>,
        trust: Trust<'_>,
    ) -> Result<Self, ServerError> {
        let authorities = authorities.to_owned();
        let own = own.map(|(chain, key)| [chain.clone(), key.clone()]);
        let files = own.iter().flatten().chain([&authorities]).cloned().collect();
        let name = trust.name.map(str::to_owned);
        let is_private = trust.is_private;
        let config = Reloading::read("TLS files", files, move |_| {
            let trust = Trust { name: name.as_deref(), is_private };
            let verifier = Arc::new(Verifier::read(&authorities, trust)?);
            // A private setup may also have a client certificate of X.509 version 1.
            let read = if is_private { Identity::read_any } else { Identity::read };
            let own = own.as_ref().map(|[chain, key]| read(chain, key)).transpose()?;
            client_config(verifier, own.as_ref(), &super::TlsCiphers::default())
                .map_err(|error| explain(&error))
        });
        Ok(Self(Arc::new(config.map_err(ServerError::Tls)?)))
    }

    /// If the files have changed, tries them on a connection to `address` that `connect` opens.
    pub fn try_changed_files(&self, address: &str, connect: impl FnOnce() -> Option<TcpStream>) {
        self.0.check(Duration::ZERO);
        let Some(changed) = self.0.candidate() else { return };
        let Some(socket) = connect() else { return };
        // In TLS 1.3, only the first answer shows that the server accepts a client's certificate.
        // Any answer will do, also that of an HTTP port.
        let answered = stream_with(Arc::clone(&changed), socket, address).and_then(|mut stream| {
            stream.write_all(b"PING\r\n")?;
            stream.read_exact(&mut [0])
        });
        match answered {
            Ok(()) => self.0.adopt(&changed),
            // An error of the network says nothing about the files.
            Err(error) if cause_in_tls(&error).is_none() => {}
            Err(error) => self.0.refuse(format!(
                "with the changed ones, no connection works: {}",
                Self::explained(error)
            )),
        }
    }

    /// Runs the handshake on a new connection to the node at `address`, which is `host:port`. The
    /// socket's own timeouts bound the wait.
    pub fn handshake(&self, socket: TcpStream, address: &str) -> io::Result<TlsStream> {
        let mut stream = self.over(socket, address)?;
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock).map_err(|error| match error.kind() {
                io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => io::Error::new(
                    io::ErrorKind::TimedOut,
                    "no reply to the TLS handshake: the node hangs, or does not use TLS; in that \
                     case omit --tls-ca",
                ),
                _ => Self::explained(error),
            })?;
        }
        Ok(stream)
    }

    /// Adds cause and cure to an error of a [`TlsStream`], if TLS has caused that error.
    pub fn explained(error: io::Error) -> io::Error {
        match cause_in_tls(&error) {
            Some(cause) => io::Error::new(error.kind(), explain(cause)),
            None => error,
        }
    }

    /// Wraps a socket without a handshake; the first read or write then runs the handshake.
    pub(crate) fn over(&self, socket: TcpStream, address: &str) -> io::Result<TlsStream> {
        stream_with(self.0.in_force(), socket, address)
    }
}

fn stream_with(
    config: Arc<ClientConfig>,
    socket: TcpStream,
    address: &str,
) -> io::Result<TlsStream> {
    let tls = ClientConnection::new(config, server_name(address)?).map_err(io::Error::other)?;
    Ok(StreamOwned::new(tls, socket))
}

fn cause_in_tls(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Returns the name that the certificate of the node at `host:port` must contain.
pub(crate) fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    // An IPv6 address stands in brackets.
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    ServerName::try_from(host).map_err(io::Error::other)
}
