//! The hello: the first packet of either side of a link, which identifies the sender.
//!
//! A node is identified by its disk, so the hello names the sender's disk and its boot. The hello
//! also reports the sender's knowledge of the receiver's disk, by which the receiver notices that
//! its disk was replaced or rolled back (P4). The layout (`founding.rs`) is the one with which the
//! cluster was founded.
//!
//! This module only encodes and decodes; `node-cluster/hello.rs` judges a hello. Nodes of different
//! releases must be able to read each other's hellos.

use flotilla_shard::{ClusterId, NodeId, StorageId};
use serde::{Deserialize, Serialize};

use super::LinkError;
use super::wire::{Reader, put_bytes};

/// The latest version of the link's format that this code supports.
pub const FORMAT: u16 = 14;

/// The earliest supported version. Two nodes use the latest version that both support.
pub const OLDEST_FORMAT: u16 = 13;

/// The first version whose hello has the seeds.
pub const SEEDS_FORMAT: u16 = 14;

/// The longest host name, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 261;

/// The most seeds in a hello: far more than a cluster has nodes.
const SEEDS_MAX: u64 = 4_096;

/// The upper limit of a node's disk number. The number becomes the high bits of an incarnation, and
/// must not overflow there.
const DISKS_MAX: u64 = 1 << 24;

/// The identity of the sender, and of the node that the sender expects at the other end.
///
/// All integers have a fixed width, and the format comes first in every version. A later format
/// adds fields at the end; an older receiver skips them.
///
/// | bytes | field | |
/// |---|---|---|
/// | 0..2 | format | u16, the latest that the sender supports |
/// | 2..4 | oldest_format | u16, the earliest |
/// | 4 | purpose | u8: 0 main, 1 snapshots, 2 introduction |
/// | 5 | known level | u8 |
/// | 6 | least level | u8 |
/// | 7..15 | map_version | u64 |
/// | 15..47 | layout_digest | 32 bytes |
/// | 47..51 | from | u32, at least 1 |
/// | 51..55 | to | u32, at least 1 |
/// | 55..71 | storage_id | 16 bytes |
/// | 71..79 | incarnation | u64 |
/// | 79..87 | nonce | u64 |
/// | 87..89 | lane | u16 |
/// | 89..91 | cluster_port | u16 |
/// | 91..93 | http_port | u16 |
/// | 93 | cluster follows | flag |
/// | 94..110 | cluster | 16 bytes, only after the flag |
/// | then | disk | u64 |
/// | | known follows | flag |
/// | | known: number, storage_id, alive, needed | u64, 16 bytes, two flags, only after the flag |
/// | | seen follows | flag, only if known follows |
/// | | seen: incarnation, nonce, durable_through, earlier | u64 each, only after the flag |
/// | | address, duplicate | bytes each, UTF-8 |
/// | | seeds: epoch, count | u64 each, from format 14 on |
/// | | seeds: addresses | bytes each, UTF-8 |
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The latest version of the link's format that the sender supports.
    pub format: u16,
    /// The earliest version that the sender supports.
    pub oldest_format: u16,
    /// The feature levels that the sender's binary and disk allow.
    pub levels: Levels,
    /// The version of the newest cluster map that the sender knows; 0 before the founding.
    pub map_version: u64,
    /// The purpose of the connection.
    pub purpose: Purpose,
    /// The digest of the sender's layout; node numbers are comparable only if the digests are
    /// equal.
    pub layout_digest: [u8; 32],
    /// The sender.
    pub from: NodeId,
    /// The expected receiver.
    pub to: NodeId,
    /// The id of the sender's disk.
    pub storage_id: StorageId,
    /// The number of the sender's boot, which rises with each start.
    pub incarnation: u64,
    /// A random number per boot; identifies the boot together with the incarnation.
    pub nonce: u64,
    /// The number of the sender's event loop, a part of the origin of its requests.
    pub lane: u16,
    /// The sender's cluster, once founded.
    pub cluster: Option<ClusterId>,
    /// The sender's cluster port, 0 if off.
    pub cluster_port: u16,
    /// The sender's HTTP port, 0 if off.
    pub http_port: u16,
    /// The number of the sender's disk: 0 is the disk from the founding, and each replacement has a
    /// higher number.
    pub disk: u64,
    /// The receiver's newest disk as the sender knows it, once founded.
    pub known: Option<KnownDisk>,
    /// The sender's address in this boot, `host:port`.
    pub address: String,
    /// The address of another process that runs with the receiver's disk; empty if there is none.
    /// The receiver then waits, since two copies of one disk would vote twice.
    pub duplicate: String,
    /// The sender's seeds; none, in epoch 0, in a format without them.
    pub seeds: Seeds,
}

/// The addresses at which a node looks for its cluster (`node-cluster/founding/seeds.rs`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Seeds {
    /// The addresses from the command line.
    pub addresses: Vec<String>,
    /// The number that tells a cluster from its clones.
    pub epoch: u64,
}

/// The feature levels of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Levels {
    /// The highest level that the binary supports.
    pub known: u8,
    /// The durable minimum level: the disk rejects binaries below this level.
    pub least: u8,
}

/// The newest disk of a node, as one of its peers knows it (P4).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownDisk {
    /// The disk's number.
    pub number: u64,
    /// The disk's id.
    pub storage_id: StorageId,
    /// Whether a link with the disk is up right now.
    pub alive: bool,
    /// Whether a shard with a voter on the disk has not proven a quorum lately: meanwhile no older
    /// disk may replace this disk.
    pub needed: bool,
    /// The latest observed position of the disk.
    pub seen: Option<DiskPosition>,
}

/// The latest position of a peer's disk that a node has observed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskPosition {
    /// The incarnation of the disk's latest boot.
    pub incarnation: u64,
    /// The nonce of that boot.
    pub nonce: u64,
    /// The last log frame that the peer reported as durable in that boot.
    pub durable_through: u64,
    /// The highest such frame of all earlier boots.
    pub earlier: u64,
}

/// The purpose of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    /// The packets of each turn: everything but snapshots.
    Main,
    /// Snapshots, which must not delay the other packets (P15).
    Snapshots,
    /// Hellos and directories only, with whichever node is at an address (P21).
    Introduction,
}

impl Hello {
    /// Appends the body of a packet.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.format.to_le_bytes());
        out.extend_from_slice(&self.oldest_format.to_le_bytes());
        let purpose = match self.purpose {
            Purpose::Main => 0,
            Purpose::Snapshots => 1,
            Purpose::Introduction => 2,
        };
        out.extend([purpose, self.levels.known, self.levels.least]);
        out.extend_from_slice(&self.map_version.to_le_bytes());
        out.extend_from_slice(&self.layout_digest);
        out.extend_from_slice(&self.from.0.to_le_bytes());
        out.extend_from_slice(&self.to.0.to_le_bytes());
        out.extend_from_slice(&self.storage_id.0);
        out.extend_from_slice(&self.incarnation.to_le_bytes());
        out.extend_from_slice(&self.nonce.to_le_bytes());
        for small in [self.lane, self.cluster_port, self.http_port] {
            out.extend_from_slice(&small.to_le_bytes());
        }
        out.push(u8::from(self.cluster.is_some()));
        if let Some(cluster) = self.cluster {
            out.extend_from_slice(&cluster.0);
        }
        out.extend_from_slice(&self.disk.to_le_bytes());
        out.push(u8::from(self.known.is_some()));
        if let Some(known) = &self.known {
            known.encode(out);
        }
        put_bytes(out, self.address.as_bytes());
        put_bytes(out, self.duplicate.as_bytes());
        if self.format >= SEEDS_FORMAT {
            self.seeds.encode(out);
        }
    }

    /// Reads the body of a packet. Fails with [`LinkError::Format`] if the two sides have no common
    /// format.
    pub fn decode(body: &[u8]) -> Result<Self, LinkError> {
        let mut reader = Reader::new(body);
        let format = u16::from_le_bytes(reader.array("format")?);
        // The two ranges of formats must overlap. These checks come first, since the rest of a
        // hello of another format may have any layout.
        if format < OLDEST_FORMAT {
            return Err(LinkError::Format { found: format });
        }
        let oldest_format = u16::from_le_bytes(reader.array("oldest format")?);
        if oldest_format > FORMAT {
            return Err(LinkError::Format { found: oldest_format });
        }
        let purpose = match reader.byte("purpose")? {
            0 => Purpose::Main,
            1 => Purpose::Snapshots,
            2 => Purpose::Introduction,
            _ => return Err(LinkError::Value { field: "purpose" }),
        };
        let hello = Self {
            format,
            oldest_format,
            purpose,
            levels: Levels {
                known: reader.byte("known level")?,
                least: reader.byte("least level")?,
            },
            map_version: reader.fixed_u64("version of the cluster map")?,
            layout_digest: reader.array("layout digest")?,
            from: node(&mut reader, "sender")?,
            to: node(&mut reader, "receiver")?,
            storage_id: StorageId(reader.array("storage id")?),
            incarnation: u64::from_le_bytes(reader.array("incarnation")?),
            nonce: u64::from_le_bytes(reader.array("nonce")?),
            lane: u16::from_le_bytes(reader.array("lane")?),
            cluster_port: u16::from_le_bytes(reader.array("cluster port")?),
            http_port: u16::from_le_bytes(reader.array("HTTP port")?),
            cluster: cluster(&mut reader)?,
            disk: u64::from_le_bytes(reader.array("disk")?),
            known: known(&mut reader)?,
            address: address(&mut reader, "address")?,
            duplicate: address(&mut reader, "address of the duplicate")?,
            seeds: if format >= SEEDS_FORMAT { seeds(&mut reader)? } else { Seeds::default() },
        };
        // Only a later format may have further fields.
        if format <= FORMAT {
            reader.finish()?;
        }
        let numbers = hello.known.as_ref().map_or(0, |known| known.number).max(hello.disk);
        if numbers > DISKS_MAX {
            return Err(LinkError::Value { field: "disk" });
        }
        Ok(hello)
    }
}

/// Reads an address. Addresses appear in logs and replies, so control characters are refused.
fn address(reader: &mut Reader<'_>, field: &'static str) -> Result<String, LinkError> {
    let text = str::from_utf8(reader.bytes(field)?).ok();
    let text = text.filter(|it| it.len() <= ADDRESS_BYTES_MAX && !it.contains(char::is_control));
    text.map(str::to_owned).ok_or(LinkError::Value { field })
}

fn cluster(reader: &mut Reader<'_>) -> Result<Option<ClusterId>, LinkError> {
    let follows = reader.flag("cluster")?;
    follows.then(|| reader.array("cluster").map(ClusterId)).transpose()
}

/// Lists with this many common addresses are alike. One address is too few, since a clone may have
/// got the address of a node that is down.
pub const COMMON_ADDRESSES_MIN: usize = 2;

impl Seeds {
    /// Whether a disk or a hello has no seeds.
    pub fn is_unknown(&self) -> bool {
        self.addresses.is_empty()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.epoch.to_le_bytes());
        out.extend_from_slice(&(self.addresses.len() as u64).to_le_bytes());
        for address in &self.addresses {
            put_bytes(out, address.as_bytes());
        }
    }

    /// Whether nodes with these seeds and with the `other` ones may link.
    pub fn admits(&self, other: &Self) -> bool {
        self.epoch == other.epoch || self.is_like(&other.addresses)
    }

    /// Whether these addresses are probably meant as the same list.
    pub fn is_like(&self, addresses: &[String]) -> bool {
        let common = self.addresses.iter().filter(|it| addresses.contains(it)).count();
        common >= COMMON_ADDRESSES_MIN || self.addresses == addresses
    }
}

fn seeds(reader: &mut Reader<'_>) -> Result<Seeds, LinkError> {
    let epoch = reader.fixed_u64("epoch of the seeds")?;
    let count = reader.fixed_u64("number of seeds")?;
    if count > SEEDS_MAX {
        return Err(LinkError::Value { field: "number of seeds" });
    }
    let addresses = (0..count).map(|_| address(reader, "seed")).collect::<Result<_, _>>()?;
    Ok(Seeds { addresses, epoch })
}

impl KnownDisk {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.number.to_le_bytes());
        out.extend_from_slice(&self.storage_id.0);
        out.push(u8::from(self.alive));
        out.push(u8::from(self.needed));
        out.push(u8::from(self.seen.is_some()));
        if let Some(seen) = self.seen {
            let DiskPosition { incarnation, nonce, durable_through, earlier } = seen;
            for number in [incarnation, nonce, durable_through, earlier] {
                out.extend_from_slice(&number.to_le_bytes());
            }
        }
    }
}

fn known(reader: &mut Reader<'_>) -> Result<Option<KnownDisk>, LinkError> {
    if !reader.flag("known disk")? {
        return Ok(None);
    }
    let mut known = KnownDisk {
        number: u64::from_le_bytes(reader.array("number of the known disk")?),
        storage_id: StorageId(reader.array("id of the known disk")?),
        alive: reader.flag("alive flag of the known disk")?,
        needed: reader.flag("needed flag of the known disk")?,
        seen: None,
    };
    if reader.flag("disk position")? {
        let mut number = || reader.array("disk position").map(u64::from_le_bytes);
        known.seen = Some(DiskPosition {
            incarnation: number()?,
            nonce: number()?,
            durable_through: number()?,
            earlier: number()?,
        });
    }
    Ok(Some(known))
}

fn node(reader: &mut Reader<'_>, field: &'static str) -> Result<NodeId, LinkError> {
    match u32::from_le_bytes(reader.array(field)?) {
        0 => Err(LinkError::Value { field }),
        number => Ok(NodeId(number)),
    }
}
