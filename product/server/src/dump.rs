//! Writes the dump of a save. Recovery never needs this file.
//!
//! When the node asks for a save, the event loop calls [`DumpWriter::begin`], and then
//! [`DumpWriter::poll`] in each turn. A thread connects to its own node as a client, and asks for a
//! copy of all keys with `SYNC`, as `redis-cli --rdb` does. So a slow disk slows the copy and fills
//! no memory. A save may take several tries, each with a new connection.
//!
//! # Invariants
//! - Only a complete and synced file replaces the old one.
//! - A file that this node has not written is renamed to `….old`, and not overwritten. If that
//!   name is taken, the file becomes `….old.2`, and replaces an earlier file of that name.
//! - At any crash, the [record](crate::known_files) knows the file that the node has written.
//! - The node hears one outcome for each save.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use flotilla_node::{Node, Startup};

use crate::config::{Config, ServerError};
use crate::known_files::{self, LAST_SAVE, is_own_dump};
use crate::network::Network;
use crate::text_log::{Level, log_line};
use crate::worker::Worker;

/// The most copies of one save that are repeated after the node has ended them. The node ends a
/// copy when a value needs a newer RDB format, and there are four newer formats.
const CUT_COPIES_MAX: u32 = 4;
/// The shards refuse a copy during a failover, and while keys change their owner. A save then tries
/// again for this long.
const SHARDS_WAIT_MAX: Duration = Duration::from_secs(8);
/// The pause after each such refusal.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The longest wait for the next bytes. The node sends line breaks while it waits for its shards,
/// so this only ends a paused copy.
const SILENCE_MAX: Duration = Duration::from_mins(1);
/// The Raft log may share the disk, so a dump leaves this much free, or a tenth of a small disk.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// Returns the settings of a start, with defaults for the path of dumps: `dump.rdb` in the data
/// directory.
pub(crate) fn with_dump_path(config: &Config) -> Startup {
    let mut startup = config.options.startup.clone();
    let data = std::path::absolute(&config.data).unwrap_or_else(|_| config.data.clone());
    startup.settings.entry("dir".to_owned()).or_insert_with(|| data.display().to_string());
    startup.settings.entry("dbfilename".to_owned()).or_insert_with(|| "dump.rdb".to_owned());
    startup
}

/// The event loop's side of the thread that writes dumps.
#[derive(Debug)]
pub(crate) struct DumpWriter {
    path: PathBuf,
    /// Takes a connection to the node for each attempt, and returns the attempt's outcome.
    thread: Worker<UnixStream, io::Result<()>>,
    /// The start of the running save.
    began: Option<Instant>,
    /// The copies of that save that the node has ended.
    cut_copies: u32,
    has_failed: bool,
}

impl DumpWriter {
    /// Starts the thread, and removes the partial file that a crash may have left.
    pub(crate) fn start(config: &Config, network: &Network) -> Result<Self, ServerError> {
        let settings = with_dump_path(config).settings;
        let path = Path::new(&settings["dir"]).join(&settings["dbfilename"]);
        // Servers may share `dir`. The inode is stable, so a start finds the file of a crash.
        let owner = config.data.metadata().map_or(0, |directory| directory.ino());
        let partial = path.with_file_name(format!("temp-{owner}.rdb"));
        // Usually there is no such file.
        let _ = fs::remove_file(&partial);
        let file = path.clone();
        let data = config.data.clone();
        let write = move |node| {
            let outcome = save(node, &partial, &file, &data);
            // The event loop retries at once, and must not sleep itself.
            if outcome.as_ref().is_err_and(is_refused) {
                std::thread::sleep(RETRY_PAUSE);
            }
            Some(outcome)
        };
        let thread = Worker::start("dump writer", network.waker(), write)?;
        Ok(Self { path, thread, began: None, cut_copies: 0, has_failed: false })
    }

    /// Begins an attempt to save.
    pub(crate) fn begin(
        &mut self,
        node: &mut Node,
        network: &mut Network,
    ) -> Result<(), ServerError> {
        self.began.get_or_insert_with(Instant::now);
        match network.connect_own_client() {
            Ok((conn, stream)) => {
                node.connect_dump_writer(conn);
                self.thread.enqueue(stream)?;
            }
            Err(error) => self.finish(node, Err(error)),
        }
        Ok(())
    }

    /// Handles the end of an attempt, if one has ended.
    pub(crate) fn poll(
        &mut self,
        node: &mut Node,
        network: &mut Network,
    ) -> Result<(), ServerError> {
        let Some(began) = self.began else { return Ok(()) };
        match self.thread.take()? {
            Some(Err(error)) if is_cut_off(&error) && self.cut_copies < CUT_COPIES_MAX => {
                self.cut_copies += 1;
                self.begin(node, network)?;
            }
            Some(Err(error)) if is_refused(&error) && began.elapsed() < SHARDS_WAIT_MAX => {
                self.begin(node, network)?;
            }
            Some(outcome) => self.finish(node, outcome),
            None => {}
        }
        Ok(())
    }

    /// Whether a save runs.
    pub(crate) fn is_running(&self) -> bool {
        self.began.is_some()
    }

    /// Whether the last save that has ended has failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed
    }

    /// Ends the save, and tells the node. An error becomes the text of the client's reply.
    fn finish(&mut self, node: &mut Node, outcome: io::Result<()>) {
        self.began = None;
        self.cut_copies = 0;
        self.has_failed = outcome.is_err();
        let path = self.path.display();
        let outcome = outcome.map_err(|error| {
            // A refusal keeps its code, by which clients know that they may try again.
            if is_refused(&error) {
                format!("{error}; {path} is not written")
            } else {
                format!("ERR can't write {path}: {error}")
            }
        });
        match &outcome {
            Ok(()) => log_line(Level::Info, format_args!("DB saved on disk: {path}")),
            Err(reason) => log_line(Level::Warning, format_args!("{reason}")),
        }
        node.finish_save(outcome);
    }
}

/// Runs one attempt: copies the node's RDB file to `partial`, and renames that file to `path`.
/// `data` is the data directory.
fn save(mut node: UnixStream, partial: &Path, path: &Path, data: &Path) -> io::Result<()> {
    node.set_read_timeout(Some(SILENCE_MAX))?;
    let mut file = File::create(partial)?;
    let mut write = || {
        node.write_all(b"REPLCONF capa eof rdb-only 1\r\nSYNC\r\n")?;
        receive(BufReader::with_capacity(1 << 16, &node), |bytes| append(&mut file, bytes))?;
        file.sync_all()?;
        keep_foreign_dump(path, data)?;
        known_files::announce_dump(data, partial, path)?;
        fs::rename(partial, path)?;
        File::create(data.join(LAST_SAVE))?.set_modified(file.metadata()?.modified()?)?;
        // Syncing the directory makes the rename durable.
        File::open(path.with_file_name("."))?.sync_all()?;
        known_files::confirm_dump(data, path)
    };
    write().inspect_err(|_| _ = fs::remove_file(partial))
}

/// Renames the file at `path`, unless this node has written it. The file may be that of a Redis,
/// with keys that the node has never imported.
fn keep_foreign_dump(path: &Path, data: &Path) -> io::Result<()> {
    if !path.is_file() || is_own_dump(path, data) {
        return Ok(());
    }
    // The node's own dump looks foreign after a crash during a save, or after a copy of the
    // directory, and must not replace Redis's file. Servers that share a path take each other's
    // dumps for foreign at every save, so further names would fill the disk.
    let first = path.with_added_extension("old");
    let kept = if first.try_exists()? { path.with_added_extension("old.2") } else { first };
    fs::rename(path, kept)
}

/// Appends to the partial file, unless the disk is nearly full.
fn append(file: &mut File, bytes: &[u8]) -> io::Result<()> {
    let disk = rustix::fs::fstatvfs(&*file)?;
    let reserve_bytes = FREE_BYTES_MIN.min(disk.f_blocks * disk.f_frsize / 10);
    if disk.f_bavail * disk.f_frsize < reserve_bytes {
        return Err(io::Error::other(
            "the disk is nearly full: free space, or run `flotilla export`",
        ));
    }
    file.write_all(bytes)
}

/// Passes the bytes between `$EOF:marker` and the marker to `write`. This is the framing of Redis's
/// diskless replication, whose marker is a random string.
fn receive(
    mut node: impl BufRead,
    mut write: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let marker = loop {
        // Any other line is skipped: the reply to `REPLCONF`, or a line break that keeps the
        // connection alive.
        let mut line = String::new();
        node.read_line(&mut line)?;
        if !line.ends_with('\n') {
            return Err(cut_off());
        } else if let Some(error) = line.strip_prefix("-NOMASTERLINK ") {
            return Err(io::Error::new(ErrorKind::NotConnected, error.trim_end()));
        } else if let Some(error) = line.strip_prefix('-') {
            return Err(io::Error::other(error.trim_end()));
        } else if let Some(marker) = line.strip_prefix("$EOF:") {
            break marker.trim_end().to_owned();
        }
    };
    // The last bytes may be a part of the marker, so they are held back. Nothing follows the
    // marker.
    let mut held = Vec::new();
    while held != marker.as_bytes() {
        let bytes = node.fill_buf()?;
        let count = bytes.len();
        if count == 0 {
            return Err(cut_off());
        }
        held.extend_from_slice(bytes);
        node.consume(count);
        let of_file = held.len().saturating_sub(marker.len());
        write(held.drain(..of_file).as_slice())?;
    }
    Ok(())
}

fn cut_off() -> io::Error {
    io::Error::new(ErrorKind::UnexpectedEof, "the node has ended the copy, and its log says why")
}

/// Whether the shards have refused to open the copy (`NOMASTERLINK`).
fn is_refused(error: &io::Error) -> bool {
    error.kind() == ErrorKind::NotConnected
}

/// Whether the node has closed the connection before the end of the copy.
fn is_cut_off(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_foreign_dump_is_never_replaced() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let data = directory.path();
        let path = data.join("dump.rdb");
        for content in ["of Redis", "second", "third"] {
            fs::write(&path, content).expect("the directory is writable");
            keep_foreign_dump(&path, data).expect("the directory is writable");
        }
        let read = |name: &str| fs::read_to_string(data.join(name)).expect("the file is kept");
        assert_eq!(read("dump.rdb.old"), "of Redis");
        assert_eq!(read("dump.rdb.old.2"), "third");
        assert!(!path.exists());
    }

    #[test]
    fn only_a_copy_with_its_marker_is_complete() {
        let sent = b"+OK\r\n\n\n$EOF:mark\r\nREDISmarmark";
        for piece in 1..sent.len() {
            let mut file = Vec::new();
            receive(BufReader::with_capacity(piece, &sent[..]), |bytes| file.write_all(bytes))
                .expect("it is whole");
            assert_eq!(file, b"REDISmar");
        }
        for end in 0..sent.len() {
            assert!(receive(&sent[..end], |_| Ok(())).is_err_and(|it| is_cut_off(&it)));
        }
        let refused = receive(&b"+OK\r\n-NOMASTERLINK CLUSTERDOWN no\r\n"[..], |_| Ok(()));
        assert!(refused.as_ref().is_err_and(is_refused));
        assert_eq!(refused.expect_err("there is no file").to_string(), "CLUSTERDOWN no");
    }
}
