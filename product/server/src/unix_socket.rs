//! The file of a Unix socket for clients: Redis's `unixsocket`.
//!
//! `start.rs` opens the socket, and the event loop treats its clients like those of the plain port.
//! A start never takes the path from a running server, and never deletes a file with content.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use crate::config::ServerError;

/// A listening socket. Dropping it removes its file.
#[derive(Debug)]
pub(crate) struct UnixSocket {
    pub(crate) listener: mio::net::UnixListener,
    path: PathBuf,
}

impl UnixSocket {
    /// Listens at a path, with the permissions `mode`. Replaces the socket of a process that has
    /// died, and an empty file, as `mktemp` makes one, but no other file.
    pub(crate) fn open(path: &Path, mode: u32) -> Result<Self, ServerError> {
        let open = || -> io::Result<Self> {
            let is_dead = || {
                UnixStream::connect(path).is_err_and(|it| it.kind() == ErrorKind::ConnectionRefused)
            };
            let is_unused = |file: fs::Metadata| {
                (file.file_type().is_socket() && is_dead()) || (file.is_file() && file.len() == 0)
            };
            if fs::symlink_metadata(path).is_ok_and(is_unused) {
                fs::remove_file(path)?;
            }
            let listener = UnixListener::bind(path)?;
            listener.set_nonblocking(true)?;
            let listener = mio::net::UnixListener::from_std(listener);
            // From here on, a failure removes the file.
            let socket = Self { listener, path: path.to_owned() };
            fs::set_permissions(path, Permissions::from_mode(mode))?;
            Ok(socket)
        };
        open().map_err(|source| ServerError::UnixSocket { path: path.to_owned(), source })
    }

    /// Accepts a client. The event loop only reads, writes and shuts down a client's socket, and
    /// those calls are the same for TCP, so one type serves both.
    pub(crate) fn accept(&self) -> io::Result<mio::net::TcpStream> {
        let (stream, _) = self.listener.accept()?;
        Ok(mio::net::TcpStream::from_std(std::os::fd::OwnedFd::from(stream).into()))
    }

    /// The address of both ends of a connection, as Redis shows it.
    pub(crate) fn address(&self) -> String {
        format!("{}:0", self.path.display())
    }
}

impl Drop for UnixSocket {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}
