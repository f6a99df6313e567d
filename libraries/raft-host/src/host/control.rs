//! The log entries that a leader appends for the host itself, and the versions that they raise.
//!
//! | tag, 1 byte | entry | fields, as in [`flotilla_raft::codec`] |
//! |---|---|---|
//! | 1 | versions | protocol, commands: numbers |
//! | 2 | digest | none |
//!
//! Such a *control entry* is shorter than the header of a batch (`batch.rs`), which tells the two
//! apart. `versions.rs` and `digests.rs` decide when one is due. The format is stored in logs.

use flotilla_raft::codec::{DecodeError, Reader, put_number};
use flotilla_raft::{Entry, EntryKind, Payload};

use super::batch::HEADER_BYTES;
use crate::Failure;

const VERSIONS: u8 = 1;
const DIGEST: u8 = 2;

/// The content of a control entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Control {
    /// Raises the group's versions to at least these.
    Versions(Versions),
    /// Each replica computes the digest of its state at this entry.
    Digest,
}

impl Control {
    /// Decodes an entry; `None` for a batch, and for an entry of the core.
    pub(super) fn of(entry: &Entry) -> Option<Self> {
        if entry.kind != EntryKind::Normal || entry.payload.len() >= HEADER_BYTES {
            return None;
        }
        match entry.payload.bytes() {
            [VERSIONS, fields @ ..] => {
                Versions::decode(&mut Reader::new(fields)).ok().map(Self::Versions)
            }
            [DIGEST] => Some(Self::Digest),
            _ => None,
        }
    }

    pub(super) fn to_payload(self) -> Payload {
        let mut bytes = Vec::new();
        match self {
            Self::Versions(versions) => {
                bytes.push(VERSIONS);
                versions.encode(&mut bytes);
            }
            Self::Digest => bytes.push(DIGEST),
        }
        assert!(bytes.len() < HEADER_BYTES, "a control entry is no batch");
        Payload::new(bytes)
    }
}

/// The versions of a group, or the highest that a replica can apply. Both begin at 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Versions {
    /// The version of this library's own rules (`packet.rs`).
    pub(super) protocol: u64,
    /// The version of the user's commands.
    pub(super) commands: u32,
}

impl Versions {
    /// The higher of each version.
    pub(super) fn highest(self, other: Self) -> Self {
        let protocol = self.protocol.max(other.protocol);
        Self { protocol, commands: self.commands.max(other.commands) }
    }

    /// The lower of each version.
    pub(super) fn lowest(self, other: Self) -> Self {
        let protocol = self.protocol.min(other.protocol);
        Self { protocol, commands: self.commands.min(other.commands) }
    }

    /// Checks that a replica with these versions can serve in a group with the versions `group`. An
    /// error is a text for the operator.
    pub(super) fn check_for(self, group: Self) -> Result<(), String> {
        if self.protocol < group.protocol {
            return Err("has an older release of flotilla-raft-host than its group".to_owned());
        }
        if self.commands < group.commands {
            let own = self.commands;
            return Err(format!("has version {own}, and its group version {}", group.commands));
        }
        Ok(())
    }

    /// Like [`Versions::check_for`], for this replica.
    pub(super) fn require(self, group: Self) -> Result<(), Failure> {
        self.check_for(group).map_err(Failure::Version)
    }

    pub(super) fn encode(self, out: &mut Vec<u8>) {
        put_number(out, self.protocol);
        put_number(out, self.commands.into());
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Ok(Self { protocol: reader.number("protocol")?, commands: reader.small("version")? })
    }
}

#[cfg(test)]
mod tests {
    use flotilla_raft::{Index, Term};

    use super::*;

    #[test]
    fn control_entries_have_their_stored_bytes() {
        let versions = Control::Versions(Versions { protocol: 1, commands: 300 });
        for (control, bytes) in [(versions, &[1, 1, 0xAC, 2][..]), (Control::Digest, &[2])] {
            let payload = control.to_payload();
            assert_eq!(payload.bytes(), bytes);
            let entry = Entry { index: Index(1), term: Term(1), kind: EntryKind::Normal, payload };
            assert_eq!(Control::of(&entry), Some(control));
        }
    }
}
