//! The clients' load: SETs or GETs of 64-byte values, 32 per turn.

use std::io::Write as _;

/// The number of commands per turn, of all clients together.
const TURN: u64 = 32;
/// The number of keys that exist before the measurement.
pub(crate) const KEYS: u64 = 10_000;
/// The length of a value, bytes.
pub(crate) const VALUE_BYTES: usize = 64;

/// The keys that the load sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keys {
    /// An existing key, chosen uniformly.
    Overwritten,
    /// A new key.
    New,
    /// None: the load reads existing keys.
    #[allow(dead_code, reason = "not all benches use this")]
    Read,
}

/// The placement of the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Placement {
    /// A connection for each command, all on the leader.
    Leader,
    /// One connection per command, spread evenly over the three nodes.
    Spread,
    /// One connection on the leader, with all commands at once.
    Pipelined,
    /// One connection on the leader, with one command per turn: measures the cost of a turn.
    Alone,
}

impl Placement {
    /// Parses the program's first argument; the default is `leader`.
    pub(crate) fn from_arguments() -> Self {
        match std::env::args().nth(1).as_deref() {
            None | Some("leader" | "reads" | "--bench") => Self::Leader,
            Some("spread") => Self::Spread,
            Some("pipelined") => Self::Pipelined,
            Some("alone") => Self::Alone,
            Some(other) => panic!("expected leader, spread, pipelined or alone, got {other}"),
        }
    }

    /// Returns the number of connections.
    pub(crate) fn connections(self) -> usize {
        match self {
            Self::Leader | Self::Spread => TURN as usize,
            Self::Pipelined | Self::Alone => 1,
        }
    }

    /// Returns the node that a client is connected to.
    pub(crate) fn node(self, client: usize, leader: usize) -> usize {
        match self {
            Self::Leader | Self::Pipelined | Self::Alone => leader,
            Self::Spread => client % super::NODES,
        }
    }
}

/// A generator of commands.
pub(crate) struct Load {
    keys: Keys,
    /// The number of existing keys.
    count: u64,
    /// The number of commands that one client sends per turn.
    pipeline: u64,
    random: u64,
}

impl Load {
    /// Creates a load over `count` existing keys.
    pub(crate) fn new(keys: Keys, count: u64, placement: Placement) -> Self {
        let commands = if placement == Placement::Alone { 1 } else { TURN };
        Self { keys, count, pipeline: commands / placement.connections() as u64, random: 1 }
    }

    /// Multiplies the commands per turn by `factor`.
    #[allow(dead_code, reason = "not all benches use this")]
    pub(crate) fn times(self, factor: u64) -> Self {
        Self { pipeline: self.pipeline * factor, ..self }
    }

    /// Returns the number of existing keys.
    #[allow(dead_code, reason = "not all benches use this")]
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Returns the next key; a new key counts as existing from now on.
    pub(crate) fn next_key(&mut self) -> [u8; 16] {
        let number = match self.keys {
            Keys::Overwritten | Keys::Read => self.word() % self.count,
            Keys::New => self.count,
        };
        self.count += u64::from(self.keys == Keys::New);
        let mut key = *b"key:000000000000";
        write!(&mut key[4..], "{number:012}").expect("the key has twelve digits");
        key
    }

    /// Returns the next value.
    pub(crate) fn next_value(&mut self) -> [u8; VALUE_BYTES] {
        let mut value = [b'v'; VALUE_BYTES];
        value[..8].copy_from_slice(&self.word().to_le_bytes());
        value
    }

    /// Appends one client's commands for a turn. Returns the number of commands.
    pub(crate) fn fill(&mut self, bytes: &mut Vec<u8>) -> u64 {
        for _ in 0..self.pipeline {
            if self.keys == Keys::Read {
                flotilla_resp::encode_command(&[b"GET", &self.next_key()], bytes);
                continue;
            }
            bytes.extend_from_slice(b"*3\r\n$3\r\nSET\r\n$16\r\n");
            bytes.extend_from_slice(&self.next_key());
            bytes.extend_from_slice(b"\r\n$64\r\n");
            bytes.extend_from_slice(&self.next_value());
            bytes.extend_from_slice(b"\r\n");
        }
        self.pipeline
    }

    /// Returns the first bytes and the length of each reply.
    pub(crate) fn reply(&self) -> (&'static [u8], usize) {
        if self.keys == Keys::Read { (b"$64\r\n", VALUE_BYTES + 7) } else { (b"+OK\r\n", 5) }
    }

    /// Returns a pseudo-random number [Steele et al., 2014].
    fn word(&mut self) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}
