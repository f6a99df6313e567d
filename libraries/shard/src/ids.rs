//! The ids of nodes, disks and clusters.
//!
//! These ids are stored in logs and sent between nodes, so their serialized forms must not change:
//! nodes are JSON numbers, and disks and clusters are 32 hex digits.

use core::fmt;
use core::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};

/// A node's number, from 1. The founders are numbered in the layout's order, and each node that
/// joins gets the next number. No number is used twice.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct NodeId(pub u32);

impl NodeId {
    /// The node at `position` of a list, counted from 0. Panics above 4 billion nodes.
    pub fn at(position: usize) -> Self {
        Self(u32::try_from(position + 1).expect("there are fewer than 4 billion nodes"))
    }

    /// The position in a list, counted from 0; `None` for node 0, which does not exist.
    pub fn position(self) -> Option<usize> {
        self.0.checked_sub(1).map(|position| position as usize)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A random id that a node logs at its first boot. A node that loses its log loses the id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StorageId(pub [u8; 16]);

impl StorageId {
    /// The node's name in `CLUSTER NODES`: a digest of the id in 40 hex digits. The name never
    /// changes.
    pub fn node_name(&self) -> String {
        let digest: [u8; 32] = Sha256::digest(self.0).into();
        // `INFO` names each node, and `hex::encode` is slow.
        let mut digits = [0; 40];
        hex::encode_to_slice(&digest[..20], &mut digits).expect("a byte has two digits");
        String::from_utf8_lossy(&digits).into_owned()
    }
}

/// The id of a cluster: the digest of its founding record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub [u8; 16]);

/// The text is not 32 hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an id is 32 hex digits")]
pub struct IdError;

macro_rules! in_hex {
    ($name:ident) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&hex::encode(self.0))
            }
        }

        impl FromStr for $name {
            type Err = IdError;

            fn from_str(text: &str) -> Result<Self, IdError> {
                hex::FromHex::from_hex(text).map(Self).map_err(|_| IdError)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                text.parse().map_err(serde::de::Error::custom)
            }
        }
    };
}

in_hex!(StorageId);
in_hex!(ClusterId);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_written_and_read_in_hex() {
        let id = StorageId(*b"\x00\x01\x7f\x80\xff0123456789a");
        assert_eq!(id.to_string(), "00017f80ff3031323334353637383961");
        assert_eq!(id.to_string().parse(), Ok(id));
        for wrong in ["", "0", "zz017f80ff3031323334353637383961", "é0017f80ff30313233343536373839"]
        {
            assert_eq!(wrong.parse::<ClusterId>(), Err(IdError), "{wrong}");
        }
    }

    #[test]
    fn a_node_name_is_40_hex_digits_and_never_changes() {
        let name = StorageId([7; 16]).node_name();
        assert_eq!(name.len(), 40);
        assert_eq!(name, "d761d406af2a4a5a15f67c924378ed88d1f85c13");
    }
}
