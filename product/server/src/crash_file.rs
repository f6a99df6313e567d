//! The file `crash-notes` of a data directory, which holds the node's crash notes (P13).
//!
//! | offset | content |
//! |---|---|
//! | 0 | the [`Header`] |
//! | 4096 × (shard + 1) | that shard's note |
//!
//! Each is one line of JSON, and the rest of its page has no meaning. A write goes only to the
//! kernel's cache, which a killed process leaves complete. After a power cut the file may be older
//! or damaged. A line that can't be read counts as absent, which at worst costs two more deaths.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once, OnceLock};

use flotilla_node::crash_notes::{CrashNotes, Ending, ShardNote};
use flotilla_shard::ShardId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::process_setup::make_private;
use crate::text_log::{Level, log_line};

const NAME: &str = "crash-notes";
const PAGE_BYTES: usize = 4096;
/// The kernel draws this id whenever the machine starts.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The process that has written the file.
#[derive(Serialize, Deserialize)]
struct Header {
    /// The machine's boot id; empty if the kernel tells none.
    boot: String,
    /// False once the process has stopped by itself.
    is_running: bool,
}

/// The file of a node that holds its directory's lock.
#[derive(Debug)]
pub(crate) struct CrashFile {
    path: PathBuf,
    boot: String,
    /// Set once the node has accepted the directory. Until then, nothing is written.
    file: OnceLock<File>,
    warning: Once,
}

impl CrashFile {
    /// Reads the notes of a directory. Those beside a log that `is_fresh` are of another log.
    pub(crate) fn read(directory: &Path, is_fresh: bool) -> (Arc<Self>, Arc<CrashNotes>) {
        Self::read_in_boot(
            directory,
            is_fresh,
            std::fs::read_to_string(BOOT_ID).unwrap_or_default(),
        )
    }

    fn read_in_boot(
        directory: &Path,
        is_fresh: bool,
        boot: String,
    ) -> (Arc<Self>, Arc<CrashNotes>) {
        let path = directory.join(NAME);
        let bytes = if is_fresh { Vec::new() } else { std::fs::read(&path).unwrap_or_default() };
        let mut pages = bytes.chunks(PAGE_BYTES);
        let ending = match pages.next().and_then(parse::<Header>) {
            Some(header) if !header.is_running => Ending::Orderly,
            Some(header) if header.boot == boot => Ending::Killed,
            None if is_fresh => Ending::Orderly,
            _ => Ending::Unknown,
        };
        let note = |(shard, page)| Some((ShardId(shard), parse(page)?));
        let found: BTreeMap<ShardId, ShardNote> = (0..).zip(pages).filter_map(note).collect();
        let file = Arc::new(Self { path, boot, file: OnceLock::new(), warning: Once::new() });
        let writer = Arc::clone(&file);
        let store =
            move |shard: ShardId, note: &ShardNote| writer.write(u64::from(shard.0) + 1, note);
        (file, Arc::new(CrashNotes::new(found, ending, Box::new(store))))
    }

    /// Replaces the file by the notes of this process.
    pub(crate) fn begin(&self, notes: &CrashNotes) {
        // The notes name keys, and a copy of a directory may be readable by everybody.
        match File::create(&self.path).and_then(|file| make_private(&self.path).map(|()| file)) {
            Ok(file) => _ = self.file.set(file),
            Err(error) => self.warn(&error),
        }
        notes.store_all();
        self.write(0, &Header { boot: self.boot.clone(), is_running: true });
    }

    /// Records that the process stops by itself, perhaps while a job still applies an entry.
    pub(crate) fn end(&self) {
        self.write(0, &Header { boot: self.boot.clone(), is_running: false });
    }

    fn write(&self, page: u64, content: &impl Serialize) {
        let Some(file) = self.file.get() else { return };
        let mut line = serde_json::to_vec(content).expect("a note has no map");
        line.push(b'\n');
        assert!(line.len() <= PAGE_BYTES, "the texts of a note have a limit");
        if let Err(error) = file.write_all_at(&line, page * PAGE_BYTES as u64) {
            self.warn(&error);
        }
    }

    /// A node serves without its notes too, as it must on a full disk.
    fn warn(&self, error: &std::io::Error) {
        let path = self.path.display();
        self.warning.call_once(|| {
            log_line(
                Level::Warning,
                format_args!(
                    "can't write {path} ({error}): an entry that ends this process may end the \
                     next one too"
                ),
            );
        });
    }
}

/// Reads the first line of a page.
fn parse<T: DeserializeOwned>(page: &[u8]) -> Option<T> {
    serde_json::from_slice(page.split(|byte| *byte == b'\n').next()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(3);

    /// Starts a process in each of these boots of a machine. Each ends in entry 7, by itself if
    /// `is_orderly`. Returns whether that entry is fatal at the last start.
    fn is_fatal(boots: &[&str], is_orderly: bool) -> bool {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let mut is_fatal = false;
        for boot in boots {
            let (file, notes) =
                CrashFile::read_in_boot(directory.path(), false, (*boot).to_owned());
            file.begin(&notes);
            is_fatal = notes.read(SHARD, |note| note.fatal.is_some());
            notes.begin(SHARD, 7, None);
            if is_orderly {
                file.end();
            }
        }
        is_fatal
    }

    #[test]
    fn only_deaths_on_a_running_machine_count() {
        assert!(!is_fatal(&["a", "a"], false));
        assert!(is_fatal(&["a", "a", "a"], false));
        assert!(is_fatal(&["a", "a", "a", "b"], false), "a halt outlasts a restart of the machine");
        assert!(!is_fatal(&["a", "b", "c", "d"], false));
        assert!(!is_fatal(&["a", "a", "a", "a"], true));
    }

    #[test]
    fn damaged_file_is_a_crash_without_notes() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        std::fs::write(directory.path().join(NAME), vec![0xff; 5 * PAGE_BYTES])
            .expect("there is room");
        let (_, notes) = CrashFile::read(directory.path(), false);
        assert!(notes.follows_crash());
        assert_eq!(notes.read(SHARD, Clone::clone), ShardNote::default());
    }
}
