//! The records in which a machine on disk stores the [`Ledger`], atomically with its own changes.
//!
//! A *full* record has the whole ledger. Each later record has only the batches since the one
//! before it, until those records outgrow the ledger. So the bytes written stay within about twice
//! the size of the changes.
//!
//! A record is a body with its length, and the body's CRC-32C (4 bytes, little-endian). The body is
//! encoded as in [`flotilla_raft::codec`]:
//!
//! | field | encoding |
//! |---|---|
//! | format | the byte 1 |
//! | the id of the replica's directory | number |
//! | index and term of the last applied entry | numbers |
//! | is full | flag |
//! | if full: the ledger | as in `ledger.rs`, to the end |
//! | otherwise, for each batch: index, header, replies | number, 32 bytes as in `batch.rs`, bytes |

use crc_fast::crc32_iscsi;
use flotilla_raft::codec::{DecodeError, Reader, put_bytes, put_number};
use flotilla_raft::{Index, Payload, Term};

use super::batch::{HEADER_BYTES, Header};
use super::control::Versions;
use super::identity::DiskId;
use super::ledger::Ledger;
use crate::{Failure, Record};

const FORMAT: u8 = 1;
/// No full record is due before the later ones have this size, since replacing all records may cost
/// a machine more than adding one.
const PARTIAL_BYTES_MIN: usize = 64 << 10;

/// Writes the records of one machine.
pub(super) struct Recorder {
    disk: DiskId,
    /// The encoded batches for the next record.
    batches: Vec<u8>,
    /// The versions in the last full record; `None` if the next record must be full.
    versions: Option<Versions>,
    /// The size of the records since the last full one.
    partial_bytes: usize,
}

impl Recorder {
    /// Creates a recorder whose first record is full.
    pub(super) fn new(disk: DiskId) -> Self {
        Self { disk, batches: Vec::new(), versions: None, partial_bytes: 0 }
    }

    /// Returns the ledger in a machine's records, and begins anew with a full record.
    pub(super) fn read(&mut self, records: &[u8]) -> Result<Ledger, Failure> {
        *self = Self::new(self.disk);
        let mut ledger = Ledger::default();
        let mut reader: Reader<'_> = Reader::new(records);
        while !reader.is_empty() {
            let is_first = reader.position() == 0;
            let disk = read_record(&mut reader, is_first, &mut ledger).map_err(|error| {
                Failure::StateMachine(format!(
                    "its records are damaged ({error}): delete its files, and start again"
                ))
            })?;
            if disk != self.disk {
                return Err(Failure::StateMachine(
                    "its files belong to another directory, or to one that was emptied: delete \
                     those files, or correct the path"
                        .to_owned(),
                ));
            }
        }
        Ok(ledger)
    }

    /// Adds a batch to the next record, with the result of [`Ledger::apply_batch`].
    pub(super) fn on_batch(&mut self, index: Index, header: Header, replies: Option<&Payload>) {
        put_number(&mut self.batches, index.0);
        self.batches.extend(header.to_bytes());
        put_bytes(&mut self.batches, replies.map_or(&[], Payload::bytes));
    }

    /// Returns the record that brings the stored ledger up to `ledger`.
    pub(super) fn next_record(&mut self, ledger: &Ledger) -> Record {
        let batches = std::mem::take(&mut self.batches);
        let bytes_max = ledger.sessions.approximate_bytes().max(PARTIAL_BYTES_MIN);
        // Only a full record has the versions.
        if self.versions != Some(ledger.versions) || self.partial_bytes + batches.len() > bytes_max
        {
            self.versions = Some(ledger.versions);
            self.partial_bytes = 0;
            return self.full_record(ledger);
        }
        let record = self.record(ledger, false, |body| body.extend(batches));
        self.partial_bytes += record.bytes.len();
        record
    }

    /// Returns a record that has all of `ledger`.
    pub(super) fn full_record(&self, ledger: &Ledger) -> Record {
        self.record(ledger, true, |body| ledger.encode(body))
    }

    fn record(&self, ledger: &Ledger, is_full: bool, content: impl FnOnce(&mut Vec<u8>)) -> Record {
        let mut body = vec![FORMAT];
        for number in [self.disk.0, ledger.index.0, ledger.term.0] {
            put_number(&mut body, number);
        }
        body.push(is_full.into());
        content(&mut body);
        let mut bytes = Vec::new();
        put_bytes(&mut bytes, &body);
        bytes.extend(crc32_iscsi(&body).to_le_bytes());
        Record { bytes, replaces_earlier: is_full }
    }
}

/// Applies the next record to `ledger`, and returns the id of its directory.
fn read_record(
    records: &mut Reader<'_>,
    is_first: bool,
    ledger: &mut Ledger,
) -> Result<DiskId, DecodeError> {
    let body = records.bytes("record")?;
    if u32::from_le_bytes(records.array("checksum")?) != crc32_iscsi(body) {
        return Err(DecodeError::Value { field: "checksum" });
    }
    let mut reader: Reader<'_> = Reader::new(body);
    if reader.byte("format")? != FORMAT {
        return Err(DecodeError::Value { field: "format" });
    }
    let disk = DiskId(reader.number("directory")?);
    let index = Index(reader.number("index")?);
    let term = Term(reader.number("term")?);
    let is_full = reader.flag("kind of record")?;
    if index <= ledger.index || (is_first && !is_full) {
        return Err(DecodeError::Value { field: "order of the records" });
    }
    if is_full {
        *ledger = Ledger::decode(index, term, &body[reader.position()..])?;
        return Ok(disk);
    }
    while !reader.is_empty() {
        let index = Index(reader.number("index of a batch")?);
        let header = reader.array::<HEADER_BYTES>("header")?;
        let (header, _) = Header::split(&header).expect("these are the bytes of a header");
        let replies = reader.bytes("replies")?;
        // The table decides as it did the first time, and takes the replies only of a new batch.
        ledger.apply_batch(index, header, || Ok(Payload::new(replies.to_vec())))?;
    }
    ledger.index = index;
    ledger.term = term;
    Ok(disk)
}

#[cfg(test)]
mod tests {
    use super::super::batch::BatchId;
    use super::*;

    const DISK: DiskId = DiskId(7);

    /// Applies a batch of a new session, and stores its record.
    fn apply(ledger: &mut Ledger, recorder: &mut Recorder, stored: &mut Vec<u8>, bytes: usize) {
        let index = ledger.index.next();
        let header = Header { id: BatchId { session: index.0, number: 0 }, floor: 0, since: index };
        let replies = || Ok::<_, ()>(Payload::new(vec![9; bytes]));
        let replies = ledger.apply_batch(index, header, replies).expect("no error");
        recorder.on_batch(index, header, replies.as_ref());
        ledger.index = index;
        let record = recorder.next_record(ledger);
        if record.replaces_earlier {
            stored.clear();
        }
        stored.extend(record.bytes);
    }

    #[test]
    fn records_yield_the_ledger_and_stay_within_twice_its_size() {
        let mut ledger = Ledger::default();
        let mut recorder = Recorder::new(DISK);
        let mut stored = Vec::new();
        for round in 0..60 {
            ledger.versions.commands = round / 50;
            apply(&mut ledger, &mut recorder, &mut stored, 5000);
            assert_eq!(Recorder::new(DISK).read(&stored).as_ref(), Ok(&ledger));
            assert!(stored.len() <= 2 * ledger.sessions.approximate_bytes() + PARTIAL_BYTES_MIN);
        }
    }

    #[test]
    fn stored_format_is_read_and_any_flipped_bit_is_an_error() {
        let mut ledger = Ledger { term: Term(3), ..Ledger::default() };
        ledger.versions = Versions { protocol: 1, commands: 2 };
        let mut recorder = Recorder::new(DISK);
        let mut stored = Vec::new();
        apply(&mut ledger, &mut recorder, &mut stored, 1);
        apply(&mut ledger, &mut recorder, &mut stored, 2);
        let hex: Vec<String> = stored.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex.concat(), include_str!("../../tests/fixtures/records-1.hex").trim());
        assert_eq!(recorder.read(&stored), Ok(ledger));
        for position in 0..stored.len() {
            let mut flipped = stored.clone();
            flipped[position] ^= 1;
            assert!(recorder.read(&flipped).is_err(), "byte {position}");
        }
    }
}
