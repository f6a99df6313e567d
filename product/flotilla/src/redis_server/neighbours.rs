//! Several servers in one directory, as test suites start them.
//!
//! The first server takes the default data directory, and notes its port there. A server that
//! starts beside it on another port gets a directory with that port in its name, and finds that
//! directory at every later start.
//!
//! Redis lets servers share `dir`, but each node needs a data directory of its own. `mod.rs` makes
//! a [`Claim`] before the node starts. A server that starts alone takes the default directory on
//! any port, unless it has one of its own, so a changed port loses no data.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

/// A data directory, and the lock that shows other starts that it is in use.
pub(super) struct Claim {
    pub(super) data: PathBuf,
    /// The locked file `listener` in the default directory, which names its server. `None` for a
    /// directory with a port in its name.
    _lock: Option<File>,
}

impl Claim {
    /// Chooses the directory of the server with this port, or with this name of a Unix socket.
    pub(super) fn new(default: &Path, listener: &str) -> io::Result<Self> {
        let own = default.with_extension(format!("{listener}.flotilla"));
        if own.try_exists()? {
            return Ok(Self { data: own, _lock: None });
        }
        flotilla_server::create_durably(default)?;
        // Starts take turns, so that none reads the note before the lock's holder has written it.
        let turn = File::create(default.join("start.lock"))?;
        turn.lock()?;
        let note = default.join("listener");
        let lock = File::options().append(true).create(true).open(&note)?;
        match lock.try_lock() {
            Ok(()) => fs::write(&note, listener)?,
            // A second start of the same server must fail, as it will at the port or at the
            // directory's lock. A new directory would hide its data.
            Err(TryLockError::WouldBlock) if fs::read(&note)? == listener.as_bytes() => {}
            Err(TryLockError::WouldBlock) => return Ok(Self { data: own, _lock: None }),
            Err(TryLockError::Error(error)) => return Err(error),
        }
        Ok(Self { data: default.to_owned(), _lock: Some(lock) })
    }
}
