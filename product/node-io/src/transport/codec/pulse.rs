//! The binary form of the control messages that even idle nodes send all the time.
//!
//! A packet is a list of messages. Each is a tag and the fields, in the order that `record!` names:
//!
//! | tag | message | fields |
//! |---|---|---|
//! | 1 | `Lease` | a [`MetadataLeaseMessage`] |
//! | 2 | `Probe` | number |
//! | 3 | `Echo` | number |
//! | 4 | `Vitals` | a [`Vitals`] |
//!
//! | field | form |
//! |---|---|
//! | integer, node, shard | number |
//! | boolean | flag |
//! | text | bytes, UTF-8 |
//! | option | flag, then the value if there is one |
//! | list, map | number of items, then the items; a map's item is its key and its value |
//! | [`Unfit`] | byte: 0 catching up, 1 lost, 2 halted |
//!
//! A *pulse* carries the lease on users and functions (P19), the probes that measure round trips,
//! and the health reports (P33). The form has no field names, so any change of a `record!` list
//! changes the wire format.

use std::collections::BTreeMap;

use flotilla_node_base::health::vitals::{LeadVitals, LinkVitals, NodeSet, Unfit, Vitals};
use flotilla_shard::{NodeId, ShardId};

use super::wire::{Reader, put_bytes, put_number};
use super::{Control, LinkError, MetadataLeaseMessage};

const LEASE: u8 = 1;
const PROBE: u8 = 2;
const ECHO: u8 = 3;
const VITALS: u8 = 4;

/// Encodes a message; `None` if it has only the JSON form.
pub(crate) fn encode(message: &Control) -> Option<Vec<u8>> {
    match message {
        Control::Lease(lease) => Some(tagged(LEASE, lease)),
        Control::Probe(at) => Some(tagged(PROBE, at)),
        Control::Echo(at) => Some(tagged(ECHO, at)),
        Control::Vitals(vitals) => Some(tagged(VITALS, &**vitals)),
        _ => None,
    }
}

/// Reads the body of a packet.
pub fn decode(body: &[u8]) -> Result<Vec<Control>, LinkError> {
    let reader = &mut Reader::new(body);
    let mut messages = Vec::new();
    while !reader.is_empty() {
        messages.push(match reader.byte("pulse's tag")? {
            LEASE => Control::Lease(Field::read(reader, "lease")?),
            PROBE => Control::Probe(Field::read(reader, "probe")?),
            ECHO => Control::Echo(Field::read(reader, "echo")?),
            VITALS => Control::Vitals(Box::new(Field::read(reader, "health report")?)),
            _ => return Err(LinkError::Value { field: "pulse's tag" }),
        });
    }
    Ok(messages)
}

fn tagged(tag: u8, value: &impl Field) -> Vec<u8> {
    let mut out = vec![tag];
    value.put(&mut out);
    out
}

/// A value with a binary form of at least one byte.
trait Field: Sized {
    fn put(&self, out: &mut Vec<u8>);
    /// Reads the value; `field` names it in an error.
    fn read(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, LinkError>;
}

/// Encodes a struct as its fields in this order. A missing field does not compile.
macro_rules! record {
    ($name:ident: $($member:ident),+) => {
        impl Field for $name {
            fn put(&self, out: &mut Vec<u8>) {
                $(self.$member.put(out);)+
            }

            fn read(reader: &mut Reader<'_>, _: &'static str) -> Result<Self, LinkError> {
                Ok(Self { $($member: Field::read(reader, stringify!($member))?),+ })
            }
        }
    };
}

record!(MetadataLeaseMessage: version, settled, asks_at, grants);
record!(Vitals: wait_micros, pause_micros, sync_micros, hung_sync_micros, used_memory, max_memory,
    shortages, heavy_shard, stopped_readers, is_in_cooldown, is_scanned, heard, links, unfit,
    reads_per_second, leads);
record!(NodeSet: runs);
record!(LinkVitals: baseline_micros, min_micros, mean_micros, max_micros, loss_permille, is_busy);
record!(LeadVitals: keys, details, bytes, writes_per_second, lag_entries, behind);

impl Field for u64 {
    fn put(&self, out: &mut Vec<u8>) {
        put_number(out, *self);
    }

    fn read(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, LinkError> {
        reader.number(field)
    }
}

impl Field for u8 {
    fn put(&self, out: &mut Vec<u8>) {
        put_number(out, u64::from(*self));
    }

    fn read(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, LinkError> {
        reader.small(field)
    }
}

impl Field for NodeId {
    fn put(&self, out: &mut Vec<u8>) {
        put_number(out, self.0.into());
    }

    fn read(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, LinkError> {
        reader.small(field).map(Self)
    }
}

impl Field for ShardId {
    fn put(&self, out: &mut Vec<u8>) {
        put_number(out, self.0.into());
    }

    fn read(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, LinkError> {
        reader.small(field).map(Self)
    }
}

impl Field for bool {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }

    fn read(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, LinkError> {
        reader.flag(field)
    }
}

impl Field for String {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.as_bytes());
    }

    fn read(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, LinkError> {
        Self::from_utf8(reader.bytes(field)?.to_vec()).map_err(|_| LinkError::Value { field })
    }
}

impl Field for Unfit {
    fn put(&self, out: &mut Vec<u8>) {
        out.push(match self {
            Self::CatchingUp => 0,
            Self::Lost => 1,
            Self::Halted => 2,
        });
    }

    fn read(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, LinkError> {
        match reader.byte(field)? {
            0 => Ok(Self::CatchingUp),
            1 => Ok(Self::Lost),
            2 => Ok(Self::Halted),
            _ => Err(LinkError::Value { field }),
        }
    }
}

impl<T: Field> Field for Option<T> {
    fn put(&self, out: &mut Vec<u8>) {
        self.is_some().put(out);
        if let Some(value) = self {
            value.put(out);
        }
    }

    fn read(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, LinkError> {
        if reader.flag(field)? { T::read(reader, field).map(Some) } else { Ok(None) }
    }
}

impl<T: Field> Field for Vec<T> {
    fn put(&self, out: &mut Vec<u8>) {
        put_number(out, self.len() as u64);
        for item in self {
            item.put(out);
        }
    }

    fn read(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, LinkError> {
        // Each item takes at least one byte, so the reader refuses a count above the bytes left.
        (0..reader.count(1, field)?).map(|_| T::read(reader, field)).collect()
    }
}

impl<K: Field + Ord, V: Field> Field for BTreeMap<K, V> {
    fn put(&self, out: &mut Vec<u8>) {
        put_number(out, self.len() as u64);
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }

    fn read(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, LinkError> {
        Vec::<(K, V)>::read(reader, field).map(Self::from_iter)
    }
}

impl<A: Field, B: Field> Field for (A, B) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
    }

    fn read(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, LinkError> {
        Ok((A::read(reader, field)?, B::read(reader, field)?))
    }
}

impl<A: Field, B: Field, C: Field> Field for (A, B, C) {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
        self.1.put(out);
        self.2.put(out);
    }

    fn read(reader: &mut Reader<'_>, field: &'static str) -> Result<Self, LinkError> {
        Ok((A::read(reader, field)?, B::read(reader, field)?, C::read(reader, field)?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::codec::laws;

    fn samples() -> Vec<Control> {
        let json = r#"{"wait":1,"pause":2,"sync":300,"hung_sync":4,"used_memory":5,"max_memory":6,
            "shortages":["disk"],"heavy_shard":[3,"tag"],"stopped_readers":["s3"],"is_resting":true,
            "links":{"2":{"baseline":1,"min":2,"mean":3,"max":4,"loss":5,"is_busy":true}},
            "unfit":{"1":"Lost","2":"Halted","3":"CatchingUp"},"reads":{"1":7},
            "leads":{"1":{"keys":1,"details":[1,[[2,3,4]]],"lag":{"2":4},"behind":[2]}}}"#;
        let mut report: Box<Vitals> = serde_json::from_str(json).expect("the report is valid");
        report.heard = NodeSet::of([1, 2, 300].map(NodeId));
        let lease =
            MetadataLeaseMessage { version: 2, settled: 1, asks_at: Some(u64::MAX), grants: None };
        vec![Control::Lease(lease), Control::Probe(7), Control::Echo(8), Control::Vitals(report)]
    }

    #[test]
    fn messages_share_a_packet_and_survive_the_round_trip() {
        let body: Vec<u8> = samples().iter().filter_map(encode).flatten().collect();
        assert_eq!(decode(&body), Ok(samples()));
    }

    #[test]
    fn cut_message_is_an_error_and_no_flipped_bit_panics() {
        for body in samples().iter().filter_map(encode) {
            assert!((1..body.len()).all(|length| decode(&body[..length]).is_err()));
            for bit in 0..8 * body.len() {
                let mut flipped = body.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                laws::pulses(&flipped);
            }
        }
    }
}
