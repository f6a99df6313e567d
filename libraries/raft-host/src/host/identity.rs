//! The identity of a replica: its directory, its group, and the ids of the group's members.
//!
//! The identity is stored in the log, and each link's first packet carries it (`network.rs`).
//!
//! Users name members by address, but Raft is safe only if an id never outlives its disk. So each
//! directory draws a random [`DiskId`], and the *roster* binds each replica id to one address and
//! one disk. A replica on an emptied directory matches no binding, and takes part in nothing until
//! a leader binds a new id to its disk.
//!
//! The roster needs no consensus. It only grows, and no two replicas bind the same id: the first
//! founder binds the ids below [`IDS_PER_TERM`], and the leader of a term binds the ids of that
//! term. Members merge the rosters that they see.
//!
//! | field | encoding, as in [`flotilla_raft::codec`] |
//! |---|---|
//! | magic and version | the 8 bytes `FLOTRH01` |
//! | address, disk | bytes, number |
//! | is outdated, has a group | flag, flag |
//! | group, own id, count | numbers; only with a group |
//! | each binding's id, address, disk | number, bytes, number |

use std::collections::BTreeMap;

use flotilla_raft::codec::{DecodeError, Reader, put_bytes, put_number};
use flotilla_raft::{Configuration, ReplicaId, SplitMix64, Term};

use super::packet::take_text;

const MAGIC: [u8; 8] = *b"FLOTRH01";
/// The size of each term's range of replica ids. Term 0 has the founders.
const IDS_PER_TERM: u64 = 1 << 16;
/// A leader binds no id once the group has had this many members.
pub(super) const ROSTER_MAX: usize = 4096;

/// The random number that a directory gets at its first start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DiskId(pub(super) u64);

/// The durable identity of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) address: String,
    pub(super) disk: DiskId,
    /// Whether a peer has shown that the directory is an old copy, which must not run again.
    pub(super) is_outdated: bool,
    /// `None` until the replica founds a group, or finds its disk in a roster.
    pub(super) group: Option<Group>,
}

/// A group, as one of its replicas knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Group {
    /// Tells this group from others, whose replicas have the same ids.
    pub(super) id: u64,
    /// This replica's id.
    pub(super) own: ReplicaId,
    /// All current, former and future members.
    pub(super) roster: BTreeMap<ReplicaId, Binding>,
}

/// The only address and disk with which a replica id may ever run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Binding {
    pub(super) address: String,
    pub(super) disk: DiskId,
}

impl Identity {
    /// Merges the roster of a peer in the same group. A replica without a group joins the peer's
    /// group if that roster binds an id to this disk. Returns whether this identity has changed,
    /// and so must be written.
    pub(super) fn learn(&mut self, peer: &Self) -> bool {
        let Some(theirs) = &peer.group else { return false };
        let Some(ours) = &mut self.group else {
            let own = theirs.id_of(&self.binding());
            self.group = own.map(|own| Group { own, ..theirs.clone() });
            return own.is_some();
        };
        if ours.id != theirs.id {
            return false;
        }
        let before = ours.roster.len();
        for (id, binding) in &theirs.roster {
            ours.roster.entry(*id).or_insert_with(|| binding.clone());
        }
        ours.roster.len() > before
    }

    /// Changes this replica's address, and the binding of its id. Only the sole member of a new
    /// group may do so, since no peer has that group's roster yet.
    pub(super) fn move_to(&mut self, address: &str) {
        address.clone_into(&mut self.address);
        let binding = self.binding();
        let group = self.group.as_mut().expect("only a member moves");
        group.roster.insert(group.own, binding);
    }

    /// This replica's address and disk.
    pub(super) fn binding(&self) -> Binding {
        Binding { address: self.address.clone(), disk: self.disk }
    }

    /// The replica id of `peer`, if both replicas belong to the same group.
    pub(super) fn replica_id_of(&self, peer: &Self) -> Option<ReplicaId> {
        let ours = self.group.as_ref()?;
        let theirs = peer.group.as_ref()?;
        (ours.id == theirs.id).then_some(theirs.own)
    }

    /// Whether any current, former or future member has this address.
    pub(super) fn knows_address(&self, address: &str) -> bool {
        self.group.iter().flat_map(|group| group.roster.values()).any(|it| it.address == address)
    }

    pub(super) fn address_of(&self, id: ReplicaId) -> Option<&String> {
        Some(&self.group.as_ref()?.roster.get(&id)?.address)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend(MAGIC);
        put_bytes(out, self.address.as_bytes());
        put_number(out, self.disk.0);
        out.extend([self.is_outdated, self.group.is_some()].map(u8::from));
        let Some(group) = &self.group else { return };
        for number in [group.id, group.own.0, group.roster.len() as u64] {
            put_number(out, number);
        }
        for (id, binding) in &group.roster {
            put_number(out, id.0);
            put_bytes(out, binding.address.as_bytes());
            put_number(out, binding.disk.0);
        }
    }

    pub(super) fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        bytes
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        if reader.array::<8>("version")? != MAGIC {
            return Err(DecodeError::Value { field: "version" });
        }
        let address = take_text(reader, "address")?;
        let disk = DiskId(reader.number("disk")?);
        let is_outdated = reader.flag("state of the disk")?;
        let has_group = reader.flag("group")?;
        let group = has_group.then(|| Group::decode(reader)).transpose()?;
        Ok(Self { address, disk, is_outdated, group })
    }
}

impl Group {
    /// Founds a group, as the first of these founders, which are in the order of their addresses.
    pub(super) fn found(founders: Vec<Binding>) -> Self {
        // A founder that crashes before its write must found the same group again.
        let mix = |id: u64, founder: &Binding| SplitMix64::new(id ^ founder.disk.0).draw();
        let id = founders.iter().fold(0, mix);
        Self { id, own: ReplicaId(1), roster: (1..).map(ReplicaId).zip(founders).collect() }
    }

    /// Binds a new id, as the leader of `term`. The id is above all ids of earlier leaders. Returns
    /// `None` if the roster is full.
    pub(super) fn bind(&mut self, term: Term, binding: Binding) -> Option<ReplicaId> {
        if self.roster.len() >= ROSTER_MAX {
            return None;
        }
        // The roster only grows, and `ROSTER_MAX` is below `IDS_PER_TERM`. So its length gives a
        // new id within the term's range.
        let id = ReplicaId(term.0 * IDS_PER_TERM + self.roster.len() as u64);
        let former = self.roster.insert(id, binding);
        assert!(former.is_none(), "a replica id is bound once");
        Some(id)
    }

    /// The highest id that is bound to this address and disk.
    pub(super) fn id_of(&self, binding: &Binding) -> Option<ReplicaId> {
        self.roster.iter().rfind(|(_, known)| *known == binding).map(|(id, _)| *id)
    }

    /// The term of the last leader that has bound an id.
    pub(super) fn last_binding_term(&self) -> Term {
        Term(self.roster.last_key_value().map_or(0, |(id, _)| id.0 / IDS_PER_TERM))
    }

    /// The addresses of the founders, in ascending order.
    pub(super) fn founders(&self) -> impl Iterator<Item = &String> {
        self.roster.range(..ReplicaId(IDS_PER_TERM)).map(|(_, founder)| &founder.address)
    }

    /// The configuration with which every replica's log begins.
    pub(super) fn first_configuration(&self) -> Configuration {
        Configuration::of_voters(self.roster.range(..ReplicaId(IDS_PER_TERM)).map(|(id, _)| *id))
    }

    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let id = reader.number("group")?;
        let own = ReplicaId(reader.number("replica")?);
        let mut roster = BTreeMap::new();
        // Each of a binding's three fields takes at least a byte.
        for _ in 0..reader.count(3, "roster")? {
            let id = ReplicaId(reader.number("member")?);
            let address = take_text(reader, "address of a member")?;
            let disk = DiskId(reader.number("disk of a member")?);
            roster.insert(id, Binding { address, disk });
        }
        Ok(Self { id, own, roster })
    }
}
