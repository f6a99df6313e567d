//! The manifest of a backup: its list of files, and the checksums that verify them.
//!
//! The manifest is written last. A directory without a manifest holds no backup, whatever other
//! files it contains.
//!
//! A manifest is sealed by a checksum over its own fields, as this program serializes them. So the
//! order of the fields is a part of the format, and a new field must be left out while it is empty,
//! or older manifests would fail their checksum. `check.rs` compares the files with the manifest.

use std::path::Path;

use anyhow::{Context as _, bail};
use flotilla_kv::{Audited, KeySums};
use flotilla_server::utc;
use flotilla_shard::Settings;
use flotilla_storage::SnapshotFile;
use serde::{Deserialize, Serialize};

use super::owners::Owners;

/// The manifest's file name.
pub(crate) const FILE: &str = "manifest.json";
/// The format version of the manifest and of the files that it lists. Format 1 is the same without
/// `users`, `settings`, `owners` and `warnings`.
const FORMAT: u64 = 2;

/// The description of a backup. 64-bit values other than counts are in hex, because many JSON
/// parsers round large numbers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Manifest {
    /// The version of this format.
    pub(crate) format: u64,
    /// The name and version of the program that wrote the backup.
    pub(crate) program: String,
    /// The backup's own id: 32 random hex digits.
    pub(crate) id: String,
    /// The id of the cluster.
    pub(crate) cluster: String,
    /// The cluster's hash seed, from which digests are computed.
    pub(crate) hash_seed: String,
    /// The start time. Unless there are warnings, the backup contains every write acknowledged
    /// before this time.
    pub(crate) began: String,
    /// The time at which the last shard and the functions had been copied.
    pub(crate) ended: String,
    /// The shards, ascending.
    pub(crate) shards: Vec<ShardCopy>,
    /// The function libraries as `FUNCTION RESTORE` takes them, in hex; left out if there are none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) functions: String,
    /// The copy of the meta shard, with the users, caches, groups and search indexes. A single
    /// backup without any of these lacks the copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) users: Option<ShardCopy>,
    /// The settings of `flotilla set`; a cluster of feature level 0 has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) settings: Option<Settings>,
    /// Only if data directories end on different sides of a move: the keys that each copy owns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) owners: Option<Owners>,
    /// The data that may be missing or surplus, a line each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
    /// CRC-64/NVMe of this manifest without white space and with this field empty.
    pub(crate) checksum: String,
}

/// The snapshot of one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ShardCopy {
    /// The shard's number.
    pub(crate) shard: u32,
    /// The shard's slots, as inclusive ranges separated by spaces.
    pub(crate) slots: String,
    /// The index of the last entry applied.
    pub(crate) index: u64,
    /// The term of that entry.
    pub(crate) term: u64,
    /// The shard's clock at that entry, milliseconds since 1970.
    pub(crate) clock_ms: u64,
    /// `clock_ms` in readable form; empty if no entry has set the clock.
    pub(crate) clock: String,
    /// Keys that had not expired by that clock.
    pub(crate) keys: u64,
    /// Keys in the file that had expired and were not yet purged.
    pub(crate) expired_keys: u64,
    /// The total size of the unexpired keys and their values, in bytes.
    pub(crate) bytes: u64,
    /// The sum of the digests of these keys, covering their values and expiry times.
    pub(crate) digest: String,
    /// The address of the node that sent the snapshot, or the data directory that had the shard.
    pub(crate) node: String,
    /// The file name.
    pub(crate) file: String,
    /// The size of the file, bytes.
    pub(crate) file_bytes: u64,
    /// CRC-64/NVMe of the file's header and chunk list, as stored in the file's trailer.
    pub(crate) file_digest: String,
}

impl ShardCopy {
    /// Describes a verified snapshot file that came from `node`.
    pub(crate) fn new(file: &SnapshotFile, audited: &Audited, node: &str) -> Self {
        let slots = audited.slots.iter().map(|(first, last)| format!("{first}-{last}"));
        Self {
            shard: file.shard.0,
            slots: slots.collect::<Vec<_>>().join(" "),
            index: audited.applied_index,
            term: file.meta.term.0,
            clock_ms: audited.clock_ms,
            clock: if audited.clock_ms > 0 { utc(audited.clock_ms) } else { String::new() },
            keys: audited.live.keys,
            expired_keys: audited.expired_keys,
            bytes: audited.live.bytes,
            digest: hex(audited.live.digest),
            node: node.to_owned(),
            file: file.name.clone(),
            file_bytes: file.bytes,
            file_digest: hex(file.digest),
        }
    }

    /// Expands the slot ranges into single slots.
    pub(crate) fn slots(&self) -> anyhow::Result<Vec<u16>> {
        let mut slots = Vec::new();
        for range in self.slots.split_whitespace() {
            let ends = range.split_once('-').context("invalid slot range in the manifest")?;
            let first: u16 = ends.0.parse()?;
            let last: u16 = ends.1.parse()?;
            slots.extend(first..=last);
        }
        Ok(slots)
    }
}

impl Manifest {
    /// Creates a manifest with no shards and no checksum yet.
    pub(crate) fn new(cluster: &str, id: &str, hash_seed: u64, began_ms: u64) -> Self {
        Self {
            format: FORMAT,
            program: format!("flotilla {}", env!("CARGO_PKG_VERSION")),
            id: id.to_owned(),
            cluster: cluster.to_owned(),
            hash_seed: hex(hash_seed),
            began: utc(began_ms),
            ended: String::new(),
            shards: Vec::new(),
            functions: String::new(),
            users: None,
            settings: None,
            owners: None,
            warnings: Vec::new(),
            checksum: String::new(),
        }
    }

    /// All snapshot files.
    pub(crate) fn copies(&self) -> impl Iterator<Item = &ShardCopy> {
        self.shards.iter().chain(&self.users)
    }

    /// The hash seed from which digests are computed.
    pub(crate) fn seed(&self) -> anyhow::Result<u64> {
        u64::from_str_radix(&self.hash_seed, 16).context("the hash seed is not hexadecimal")
    }

    /// The sums over all keys of all shards.
    pub(crate) fn totals(&self) -> anyhow::Result<KeySums> {
        self.shards.iter().try_fold(KeySums::default(), |sum, shard| {
            let digest =
                u64::from_str_radix(&shard.digest, 16).context("a digest is not in hex")?;
            Ok(sum.with(KeySums { keys: shard.keys, bytes: shard.bytes, digest }))
        })
    }

    /// Stores the payload of `FUNCTION DUMP`.
    pub(crate) fn set_functions(&mut self, payload: &[u8]) {
        self.functions = hex::encode(payload);
    }

    /// The payload of `FUNCTION DUMP`, if the backup has functions.
    pub(crate) fn functions(&self) -> anyhow::Result<Option<Vec<u8>>> {
        let bytes = hex::decode(&self.functions).ok().context("the functions are not in hex")?;
        Ok(Some(bytes).filter(|bytes| !bytes.is_empty()))
    }

    /// Returns the manifest with its checksum filled in.
    pub(crate) fn sealed(mut self) -> anyhow::Result<Self> {
        self.checksum = self.checksum_now()?;
        Ok(self)
    }

    /// The text of the file.
    pub(crate) fn text(&self) -> anyhow::Result<String> {
        Ok(serde_json::to_string_pretty(self)? + "\n")
    }

    /// Reads the manifest of a directory.
    ///
    /// # Errors
    /// The manifest is missing, has another format version, or is damaged. The error names the
    /// file.
    pub(crate) fn read(directory: &Path) -> anyhow::Result<Self> {
        let path = directory.join(FILE);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => bail!(
                "{} holds no complete backup: {FILE}, which a backup writes last, is missing",
                directory.display()
            ),
            Err(error) => return Err(error).with_context(|| path.display().to_string()),
        };
        Self::parse(&text).with_context(|| format!("{} is damaged", path.display()))
    }

    /// Decodes and checks the text of the file.
    pub(crate) fn parse(text: &str) -> anyhow::Result<Self> {
        let value: serde_json::Value = serde_json::from_str(text)?;
        // The format is checked first, since a later one has fields that would fail as unknown.
        let format = value.get("format").and_then(serde_json::Value::as_u64);
        if let Some(format) = format.filter(|format| !(1..=FORMAT).contains(format)) {
            bail!("its format is {format}, but this version supports only formats 1 to {FORMAT}");
        }
        let manifest: Self = serde_json::from_value(value)?;
        if manifest.checksum != manifest.checksum_now()? {
            bail!("checksum mismatch");
        }
        // Callers join these names to a directory, and must not get outside it.
        if let Some(shard) = manifest.copies().find(|shard| shard.file.contains('/')) {
            bail!("'{}' is not a file name within the backup directory", shard.file);
        }
        // The hexadecimal fields must fail here, and not in the middle of a restore.
        manifest.totals()?;
        manifest.seed()?;
        manifest.functions()?;
        Ok(manifest)
    }

    /// The checksum of the present fields.
    fn checksum_now(&self) -> anyhow::Result<String> {
        let blank = Self { checksum: String::new(), ..self.clone() };
        let text = serde_json::to_string(&blank)?;
        Ok(hex(crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Nvme, text.as_bytes())))
    }
}

/// Formats a number as 16 hex digits.
pub(crate) fn hex(number: u64) -> String {
    format!("{number:016x}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest() -> Manifest {
        let mut manifest = Manifest::new("c0ffee", "1d", 7, 1_700_000_000_000);
        manifest.shards.push(ShardCopy {
            shard: 1,
            slots: "0-16382 16383-16383".into(),
            index: 9,
            term: 2,
            clock_ms: 1_700_000_000_123,
            clock: utc(1_700_000_000_123),
            keys: 3,
            expired_keys: 1,
            bytes: 77,
            digest: hex(u64::MAX),
            node: "127.0.0.1:7001".into(),
            file: "shard-1.snap".into(),
            file_bytes: 500,
            file_digest: hex(1),
        });
        manifest
    }

    fn sealed_text(manifest: Manifest) -> String {
        manifest.sealed().and_then(|sealed| sealed.text()).expect("it can be written")
    }

    #[test]
    fn it_is_read_as_it_was_written() {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let none = Manifest::read(directory.path()).expect_err("there is none").to_string();
        assert!(none.contains("no complete backup"), "{none}");
        let text = sealed_text(manifest());
        std::fs::write(directory.path().join(FILE), &text).expect("there is room");
        let read = Manifest::read(directory.path()).expect("it is whole");
        assert_eq!(Manifest { checksum: String::new(), ..read }, manifest());
        assert_eq!(manifest().shards[0].slots().expect("ranges").len(), 16384);
        let totals = manifest().totals().expect("digests are in hex");
        assert_eq!(totals, KeySums { keys: 3, bytes: 77, digest: u64::MAX });
        assert!(!text.contains("functions"), "the checksum of format 1 has no empty field");
        let mut with_functions = manifest();
        assert_eq!(with_functions.functions().expect("there are none"), None);
        with_functions.set_functions(b"\x00\xffx");
        assert_eq!(with_functions.functions().expect("it is hex"), Some(b"\x00\xffx".to_vec()));
    }

    /// The text is the output of commit `708b51f`.
    #[test]
    fn format_1_has_no_users_and_no_settings() {
        let text = include_str!("../../tests/fixtures/manifest-by-708b51f.json");
        let read = Manifest::parse(text).expect("format 1 is known");
        assert_eq!((read.format, read.shards.len(), read.settings), (1, 16, None));
        assert!(read.users.is_none() && read.warnings.is_empty());
    }

    #[test]
    fn no_letter_or_digit_can_change_unnoticed() {
        let text = sealed_text(manifest());
        for (at, byte) in text.bytes().enumerate().filter(|(_, byte)| byte.is_ascii_graphic()) {
            for bit in [1, 2, 16] {
                let mut bytes = text.clone().into_bytes();
                bytes[at] ^= bit;
                let changed = String::from_utf8(bytes).expect("it is still ASCII");
                assert!(Manifest::parse(&changed).is_err(), "{at}: '{}'", char::from(byte));
            }
        }
    }

    #[test]
    fn another_format_and_another_directory_are_refused() {
        let mut other = manifest();
        other.format = 3;
        let error = Manifest::parse(&sealed_text(other)).expect_err("a later version");
        assert!(error.to_string().contains("format is 3"), "{error}");
        let mut outside = manifest();
        outside.shards[0].file = "../x".into();
        let error = Manifest::parse(&sealed_text(outside)).expect_err("another place");
        assert!(error.to_string().contains("'../x'"), "{error}");
    }
}
