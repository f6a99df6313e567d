//! Invariants for any bytes given as a file, shared by tests and fuzzing.

use std::io::{self, Read};

use flotilla_rdb::aof::{Commands, manifest};
use flotilla_rdb::{Error, Payload, Problem, Reader, Record, Writer};

/// A source that returns a few bytes per read.
struct Trickle<'a>(&'a [u8]);

impl Read for Trickle<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.by_ref().take(3).read(buffer)
    }
}

/// A line for each record, piece and omission of a snapshot.
pub(crate) fn lines(bytes: &[u8]) -> Result<Vec<String>, Error> {
    let (mut reader, mut lines) = (Reader::open(Box::new(Trickle(bytes)))?.with_json(), Vec::new());
    while let Some(record) = reader.next_record()? {
        lines.push(format!("{record:?}"));
        let omission = reader.value(&mut |piece| lines.push(format!("{piece:?}")))?;
        lines.extend(omission.map(|omission| format!("{omission:?}")));
    }
    Ok(lines)
}

/// A snapshot is rejected at an offset within it, or else each value is also a valid payload, and a
/// file written from these payloads reads the same.
pub(crate) fn snapshots(bytes: &[u8]) {
    let mut expected = match lines(bytes) {
        Ok(lines) => lines,
        Err(error) => return assert!(error.offset <= bytes.len() as u64, "{error}"),
    };
    let (mut reader, mut writer) = (Reader::open(Box::new(bytes)).expect("it was read"), None);
    let mut again = Vec::new();
    while let Some(record) = reader.next_record().expect("it was read") {
        let Record::Key(key) = record else { continue };
        let payload = reader.payload(usize::MAX, &mut |_| ()).expect("it was read");
        let payload = payload.expect("there is no limit");
        let payload = Payload::open(&payload).expect("the checksum is right");
        let read = payload.value(usize::MAX, &mut |_| ());
        // Only files have the types of newer servers.
        if matches!(read, Err(Problem::Type(23 | 24 | 29..=36))) {
            return;
        }
        assert_eq!(read.expect("one parser reads both").0, key.kind);
        let writer = writer.get_or_insert_with(|| Writer::new(Vec::new(), payload.version.max(5)));
        writer.key(key.database, &key.name, key.expires_at_ms, payload.body).expect("memory");
    }
    if let Some(writer) = writer {
        again = lines(&writer.finish().expect("memory")).expect("what was written is read");
    }
    let dropped = ["Functions", "ModuleData", "Metadata", "Blessing"];
    expected.retain(|line| !dropped.iter().any(|start| line.starts_with(start)));
    assert_eq!(again, expected);
}

/// Commands end within the file, and a manifest names no file outside its directory. Returns the
/// number of commands, if the bytes are commands.
pub(crate) fn append_only_files(bytes: &[u8]) -> Option<usize> {
    assert!(manifest(bytes).unwrap_or_default().iter().all(|name| !name.contains('/')));
    let (mut commands, mut count) = (Commands::new(Box::new(Trickle(bytes)), 0), 0);
    while let Some(words) = commands.next_with(|words| words.len()).ok()? {
        assert!(words > 0 && commands.offset() <= bytes.len() as u64);
        count += 1;
    }
    Some(count)
}
