//! Frames: packets cut into pieces of at most 256 KiB, each with checksums of its own.
//!
//! | bytes | field | |
//! |---|---|---|
//! | 0..2 | magic | u16, 0xF17A |
//! | 2 | kind | u8, a [`PacketKind`]; the same in all frames of a packet |
//! | 3 | flags | u8, bit 0 = MORE: the packet continues in the next frame, and this body is full |
//! | 4..8 | length | u32, of the body, at most [`MAX_BODY`] |
//! | 8..16 | wall_ms | u64, the sender's wall clock when it made the packet, for P9 |
//! | 16..20 | head | u32, CRC-32C of bytes 0..16, exclusive-or the frame's number |
//! | 20..24 | crc | u32, CRC-32C of bytes 0..16 and the body |
//! | 24.. | body | |
//!
//! The header has its own checksum, since the receiver relies on the length before the body
//! arrives: one flipped bit of the length would make the receiver wait for 256 KiB that are never
//! sent, and ignore all packets meanwhile.
//!
//! Each direction of a connection numbers its frames from 0, modulo 2³² ([`FrameNumber`]). The
//! number costs no byte: the receiver knows the expected number, and `head` without that number
//! must be the checksum. So the first 24 bytes reveal a missing, repeated or reordered frame, like
//! a wrong checksum, and the connection is closed: in-order delivery on a connection (P8) rests on
//! these numbers, not on TCP alone. Frame 0, the hello's, has a plain checksum as in formats
//! without frame numbers, so that a binary of another format can be told about the mismatch.
//!
//! A packet is at most [`MAX_PACKET`] long; the frames of one packet follow each other.

use std::collections::VecDeque;
use std::sync::Arc;

use crc_fast::{CrcAlgorithm, Digest, crc32_iscsi};
use flotilla_kv::limits::WRITE_BYTES_MAX;
use flotilla_node_base::limits::FORWARDED_REPLY_BYTES_MAX;

use super::{LinkError, Packet, PacketKind};

/// The longest body of a frame, bytes (P15).
pub(crate) const MAX_BODY: usize = 256 << 10;

/// The longest packet, bytes.
pub(crate) const MAX_PACKET: usize = 640 << 20;

/// The capacity up to which a buffer is not shrunk and may be reused, bytes.
const SHORT_BODY: usize = 128;

/// The reader reserves memory for a frame's declared length, but at most this multiple of the bytes
/// received. A frame thus needs few reallocations, and a peer can't take memory by a header alone.
const RESERVE_FACTOR: usize = 8;

const MAGIC: u16 = 0xF17A;
/// The length of a frame's header.
const HEADER: usize = 24;
/// The length of the fields that both checksums cover, and so the offset of `head`.
const CHECKED: usize = 16;
/// The offset of `crc`.
const BODY_CHECKED: usize = 20;
/// The flag of a frame whose packet continues in the next frame.
const MORE: u8 = 1;

/// A damaged header also yields a frame number, most likely a random one: only a number within this
/// distance of the expected one is reported as out of order.
const NEAR: u32 = 1 << 16;

/// The sequence number of a frame in one direction of a connection, from 0, modulo 2³².
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FrameNumber(pub u32);

impl FrameNumber {
    /// Returns this number and increments it.
    fn take(&mut self) -> Self {
        let number = *self;
        self.0 = self.0.wrapping_add(1);
        number
    }

    /// Whether the two numbers are at most [`NEAR`] apart, in either direction and across the wrap.
    fn is_near(self, other: Self) -> bool {
        let ahead = self.0.wrapping_sub(other.0);
        ahead.min(ahead.wrapping_neg()) <= NEAR
    }
}

/// Cuts packets into the next frames of a connection.
#[derive(Debug)]
pub struct FrameWriter<'a> {
    out: Vec<u8>,
    /// The number of the next frame.
    next: &'a mut FrameNumber,
}

impl<'a> FrameWriter<'a> {
    /// Creates a writer for the next frames of a connection; `next` is that connection's counter,
    /// and advances with each frame.
    pub fn new(next: &'a mut FrameNumber) -> Self {
        Self { out: Vec::new(), next }
    }

    /// Like `new`, but writes into the empty buffer `memory`, with capacity for `bytes` of packets.
    pub(crate) fn with_buffer(
        next: &'a mut FrameNumber,
        mut memory: Vec<u8>,
        bytes: usize,
    ) -> Self {
        // A turn usually has up to four packets, each with a last frame that is not full. More
        // packets only make the buffer grow.
        let frames = bytes / MAX_BODY + 4;
        let room = bytes + frames * HEADER;
        if memory.capacity() < room {
            // Growing a buffer copies it, even if the buffer is empty.
            memory = Vec::with_capacity(room);
        }
        Self { out: memory, next }
    }

    /// Appends a packet. Panics if `body` is longer than [`MAX_PACKET`].
    pub fn packet(&mut self, kind: PacketKind, body: &[u8], wall_ms: u64) {
        self.packet_with(kind, wall_ms, |out| out.extend_from_slice(body));
    }

    /// Appends a packet. `encode` appends the body to a buffer that already holds other bytes.
    /// Panics if the body is longer than [`MAX_PACKET`].
    pub fn packet_with(
        &mut self,
        kind: PacketKind,
        wall_ms: u64,
        encode: impl FnOnce(&mut Vec<u8>),
    ) {
        let start = self.out.len();
        self.out.resize(start + HEADER, 0);
        encode(&mut self.out);
        assert!(self.out.len() >= start + HEADER, "a packet's encoder only appends");
        let length = self.out.len() - start - HEADER;
        assert!(length <= MAX_PACKET, "a packet of {length} bytes is above the limit");
        // An empty packet has one frame too.
        let frames = length.div_ceil(MAX_BODY).max(1);
        self.spread(start, length, frames);
        for number in 0..frames {
            let more = number + 1 < frames;
            let body = if more { MAX_BODY } else { length - number * MAX_BODY };
            let frame = start + number * (HEADER + MAX_BODY);
            self.put_header(frame, body, FrameHeader { kind: kind as u8, more, body, wall_ms });
        }
    }

    /// Returns the bytes of all frames so far, and empties the writer.
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.out)
    }

    /// Makes space for the headers of a long packet's other frames. The body has `length` bytes,
    /// and follows the header at offset `start`. The last piece moves first, so that no piece
    /// overwrites one that has yet to move.
    fn spread(&mut self, start: usize, length: usize, frames: usize) {
        self.out.resize(self.out.len() + (frames - 1) * HEADER, 0);
        for number in (1..frames).rev() {
            let from = number * MAX_BODY;
            let to = (from + MAX_BODY).min(length);
            let shift = start + HEADER;
            self.out.copy_within(shift + from..shift + to, shift + from + number * HEADER);
        }
    }

    /// Fills in the header of the frame at offset `frame`, whose body has `body` bytes, and uses up
    /// one frame number.
    fn put_header(&mut self, frame: usize, body: usize, header: FrameHeader) {
        let FrameNumber(number) = self.next.take();
        let bytes = &mut self.out[frame..frame + HEADER + body];
        bytes[..CHECKED].copy_from_slice(&header.encode());
        let (head, crc) = checksums(&bytes[..CHECKED], &bytes[HEADER..]);
        bytes[CHECKED..BODY_CHECKED].copy_from_slice(&(head ^ number).to_le_bytes());
        bytes[BODY_CHECKED..HEADER].copy_from_slice(&crc.to_le_bytes());
    }
}

/// Reassembles packets from bytes that arrive in pieces of any length.
#[derive(Debug, Default)]
pub struct FrameReader {
    /// The expected number of the next frame.
    due: FrameNumber,
    /// Whether the next frame may have any number.
    mid_connection: bool,
    /// The current frame's header, of which `header_length` bytes have arrived.
    header: [u8; HEADER],
    header_length: usize,
    /// The header of the frame whose body is being received.
    frame: Option<FrameHeader>,
    /// The packet so far.
    body: Vec<u8>,
    /// The offset in `body` of the frame being received.
    frame_start: usize,
    /// The kind of the packet that continues in the next frame.
    continued_kind: Option<u8>,
    /// The complete packets that the caller has not taken yet.
    packets: VecDeque<Packet>,
    /// An empty, unshared buffer of an earlier packet, for reuse.
    reusable: Option<Arc<Vec<u8>>>,
    /// The first error, after which the reader accepts nothing.
    failed: Option<LinkError>,
}

impl FrameReader {
    /// Creates a reader that starts mid-connection, for traces: the first frame may have any
    /// number.
    pub(crate) fn mid_connection() -> Self {
        Self { mid_connection: true, ..Self::default() }
    }

    /// Accepts the next received bytes. After an error they are ignored.
    pub fn feed(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() && self.failed.is_none() {
            let taken = match self.step(bytes) {
                Ok(taken) => taken,
                Err(error) => {
                    self.failed = Some(error);
                    self.body = Vec::new();
                    return;
                }
            };
            bytes = &bytes[taken..];
        }
    }

    /// Takes back a processed packet. Its buffer is reused if the packet was short and its body is
    /// no longer shared, as with every acknowledgement.
    pub fn reuse(&mut self, packet: Packet) {
        let mut memory = packet.body;
        if let Some(body) = Arc::get_mut(&mut memory)
            && body.capacity() <= SHORT_BODY
        {
            body.clear();
            self.reusable = Some(memory);
        }
    }

    /// Returns the number of bytes received of the current packet. The reader allows [`MAX_PACKET`]
    /// to anybody, so the caller must limit a stranger by this number.
    pub fn unfinished(&self) -> usize {
        self.body.len()
    }

    /// Returns the next whole packet, if there is one. An error comes after all packets before it,
    /// and then on every call.
    pub fn next_packet(&mut self) -> Result<Option<Packet>, LinkError> {
        match (self.packets.pop_front(), self.failed) {
            (Some(packet), _) => Ok(Some(packet)),
            (None, Some(error)) => Err(error),
            (None, None) => Ok(None),
        }
    }

    /// Consumes a prefix of `bytes`, which is not empty. Returns the length of the prefix.
    fn step(&mut self, bytes: &[u8]) -> Result<usize, LinkError> {
        let taken;
        if let Some(frame) = self.frame {
            let missing = frame.body - (self.body.len() - self.frame_start);
            taken = missing.min(bytes.len());
            if self.body.len() + taken > self.body.capacity() {
                let received = self.body.len() + taken;
                self.body.reserve(missing.min(received * RESERVE_FACTOR));
            }
            self.body.extend_from_slice(&bytes[..taken]);
        } else {
            taken = (HEADER - self.header_length).min(bytes.len());
            let end = self.header_length + taken;
            self.header[self.header_length..end].copy_from_slice(&bytes[..taken]);
            self.header_length = end;
            if end == HEADER {
                self.begin_frame()?;
            }
        }
        // This check also follows a header, since a frame may have an empty body.
        match self.frame {
            Some(frame) if self.body.len() - self.frame_start == frame.body => {
                self.end_frame(frame)?;
            }
            _ => {}
        }
        Ok(taken)
    }

    /// Checks a complete header, and prepares for its body.
    fn begin_frame(&mut self) -> Result<(), LinkError> {
        self.check_header()?;
        let frame = FrameHeader::decode(&self.header)?;
        if self.continued_kind.is_some_and(|kind| kind != frame.kind) {
            return Err(LinkError::Kind { kind: frame.kind });
        }
        if self.body.len() + frame.body > MAX_PACKET {
            return Err(LinkError::PacketLength);
        }
        self.frame = Some(frame);
        self.frame_start = self.body.len();
        Ok(())
    }

    /// Checks, before any field is used, that the header is intact and has the expected frame
    /// number.
    fn check_header(&mut self) -> Result<(), LinkError> {
        if self.header[..2] != MAGIC.to_le_bytes() {
            // A server that has taken the link for a client answers with an error.
            let is_reply = self.header.starts_with(b"-ERR ");
            return Err(if is_reply { LinkError::ErrorReply } else { LinkError::Magic });
        }
        let mut head = [0; 4];
        head.copy_from_slice(&self.header[CHECKED..BODY_CHECKED]);
        let checksum = crc32_iscsi(&self.header[..CHECKED]);
        let number = FrameNumber(u32::from_le_bytes(head) ^ checksum);
        if std::mem::take(&mut self.mid_connection) {
            self.due = number;
        }
        let due = self.due.take();
        if number == due {
            return Ok(());
        }
        let turn = LinkError::OutOfOrder { number: number.0, due: due.0 };
        Err(if number.is_near(due) { turn } else { LinkError::Checksum })
    }

    /// Checks a complete frame, and queues its packet if the frame is the last one.
    fn end_frame(&mut self, frame: FrameHeader) -> Result<(), LinkError> {
        let (_, crc) = checksums(&self.header[..CHECKED], &self.body[self.frame_start..]);
        if crc.to_le_bytes() != self.header[BODY_CHECKED..] {
            return Err(LinkError::Checksum);
        }
        let kind = PacketKind::from_byte(frame.kind).ok_or(LinkError::Kind { kind: frame.kind })?;
        self.frame = None;
        self.header_length = 0;
        self.continued_kind = frame.more.then_some(frame.kind);
        if !frame.more {
            // A log entry may keep the body in memory for long, so the body gives up a capacity
            // that exceeds its length by more than a quarter.
            let unused = self.body.capacity() - self.body.len();
            if unused > self.body.len() / 4 && self.body.capacity() > SHORT_BODY {
                self.body.shrink_to_fit();
            }
            let mut body = self.reusable.take().unwrap_or_default();
            let memory = Arc::get_mut(&mut body).expect("a reused buffer is not shared");
            // The packet gets the bytes, and the reader gets the empty buffer for the next packet.
            std::mem::swap(memory, &mut self.body);
            self.packets.push_back(Packet { kind, wall_ms: frame.wall_ms, body });
        }
        Ok(())
    }
}

/// The fields of a frame's header, without the magic number and the checksums.
#[derive(Clone, Copy, Debug)]
struct FrameHeader {
    kind: u8,
    more: bool,
    /// The length of the frame's body, bytes.
    body: usize,
    wall_ms: u64,
}

impl FrameHeader {
    fn encode(self) -> [u8; CHECKED] {
        let mut bytes = [0; CHECKED];
        bytes[..2].copy_from_slice(&MAGIC.to_le_bytes());
        bytes[2] = self.kind;
        bytes[3] = if self.more { MORE } else { 0 };
        bytes[4..8].copy_from_slice(&(self.body as u32).to_le_bytes());
        bytes[8..].copy_from_slice(&self.wall_ms.to_le_bytes());
        bytes
    }

    /// Reads the fields of a header whose checksum is right.
    fn decode(bytes: &[u8; HEADER]) -> Result<Self, LinkError> {
        let flags = bytes[3];
        let length = u32::from_le_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]);
        if length as usize > MAX_BODY {
            return Err(LinkError::FrameLength { length });
        }
        let more = flags == MORE;
        if flags & !MORE != 0 || (more && length as usize != MAX_BODY) {
            return Err(LinkError::Flags { flags });
        }
        let mut wall = [0; 8];
        wall.copy_from_slice(&bytes[8..CHECKED]);
        let wall_ms = u64::from_le_bytes(wall);
        Ok(Self { kind: bytes[2], more, body: length as usize, wall_ms })
    }
}

/// Returns the checksum of the header's fields, and the checksum of the fields and the body.
fn checksums(fields: &[u8], body: &[u8]) -> (u32, u32) {
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(fields);
    let head = digest.finalize() as u32;
    digest.update(body);
    (head, digest.finalize() as u32)
}

// Every request and every reply fits into a packet.
const _: () = assert!(WRITE_BYTES_MAX < MAX_PACKET && FORWARDED_REPLY_BYTES_MAX < MAX_PACKET);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_of_a_short_packet_is_used_again_if_nobody_kept_it() {
        let mut number = FrameNumber::default();
        let mut writer = FrameWriter::new(&mut number);
        let bodies = [vec![1; 60], vec![2; 50], vec![3; 40], vec![4; 4_000], vec![5; 30]];
        for body in &bodies {
            writer.packet(PacketKind::Raft, body, 1);
        }
        let bytes = writer.take();
        let mut reader = FrameReader::default();
        let mut kept = Vec::new();
        let mut memory = Vec::new();
        for piece in bytes.chunks(10) {
            reader.feed(piece);
            while let Some(packet) = reader.next_packet().expect("the bytes are sound") {
                assert_eq!(*packet.body, bodies[memory.len()]);
                memory.push(Arc::as_ptr(&packet.body));
                if memory.len() == 2 {
                    kept.push(Arc::clone(&packet.body));
                }
                reader.reuse(packet);
            }
        }
        assert_eq!(memory.len(), bodies.len());
        assert_eq!(memory[0], memory[1]);
        assert_ne!(memory[1], memory[2], "a shared body is not reused");
        assert_eq!((*kept[0]).as_slice(), &[2; 50]);
        assert!(reader.reusable.is_some_and(|reusable| reusable.capacity() <= SHORT_BODY));
    }

    #[test]
    fn a_declared_length_reserves_little_before_its_bytes_come() {
        let mut number = FrameNumber::default();
        let mut writer = FrameWriter::new(&mut number);
        writer.packet(PacketKind::Snapshot, &vec![0; MAX_BODY], 1);
        let mut reader = FrameReader::default();
        let bytes = writer.take();
        let mut fed = 0;
        for end in [HEADER + 1, HEADER + 1_000, HEADER + 10_000] {
            reader.feed(&bytes[fed..end]);
            fed = end;
            assert!(reader.frame.is_some_and(|frame| frame.body == MAX_BODY));
            assert!(reader.body.capacity() <= (end - HEADER) * (RESERVE_FACTOR + 1));
        }
    }
}
