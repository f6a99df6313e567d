//! Properties that hold for any bytes received on a link, for the tests and the fuzz targets.

use std::sync::Arc;

use flotilla_kv::args::Args;
use flotilla_kv::entry::Chunk;

use super::FoundingMessage;
use super::{
    Announcement, AssignmentRequest, ChannelItems, FORMAT, FrameNumber, FrameReader, FrameWriter,
    Hello, LinkError, MAX_BODY, MapUpdate, Packet, PacketKind, RaftEncoder, ReplicaAssignment,
    Replies, ReplyEncoder, Request, RequestEncoder, Requests, Snapshot, SnapshotReply, WakeupItems,
    begin_raft, decode_raft, put_channel, put_wakeup,
};

/// The maximum number of frames made of one input: each may be long.
const FRAMES_MAX: usize = 6;
/// The maximum number of pieces that one input is cut into.
const PIECES_MAX: usize = 2_048;

/// Returns the packets and the error from bytes that arrive in pieces of this size.
fn read(bytes: &[u8], piece: usize) -> (Vec<Packet>, Option<LinkError>) {
    read_on(FrameReader::default(), bytes, piece)
}

fn read_on(
    mut reader: FrameReader,
    bytes: &[u8],
    piece: usize,
) -> (Vec<Packet>, Option<LinkError>) {
    let mut packets = Vec::new();
    for piece in bytes.chunks(piece) {
        reader.feed(piece);
        loop {
            match reader.next_packet() {
                Ok(Some(packet)) => packets.push(packet),
                Ok(None) => break,
                Err(error) => return (packets, Some(error)),
            }
        }
    }
    (packets, None)
}

/// Reads bytes at once and in pieces, of which there are at most [`PIECES_MAX`].
fn is_read_alike(bytes: &[u8], piece: usize) -> (Vec<Packet>, Option<LinkError>) {
    let piece = piece.max(bytes.len().div_ceil(PIECES_MAX));
    let whole = read(bytes, bytes.len().max(1));
    assert_eq!(whole, read(bytes, piece), "pieces of {piece} bytes give another result");
    whole
}

/// An input read as numbers; zeros after its end.
struct Numbers<'a> {
    bytes: std::slice::Iter<'a, u8>,
    /// Whether a long length may still come: one is enough, and is slow.
    long: bool,
}

impl<'a> Numbers<'a> {
    fn of(bytes: &'a [u8]) -> Self {
        Self { bytes: bytes.iter(), long: true }
    }

    fn next(&mut self) -> u8 {
        self.bytes.next().copied().unwrap_or(0)
    }

    /// Returns a length: mostly short, sometimes near the maximum of a frame's body.
    fn length(&mut self) -> usize {
        let (kind, number) = (self.next(), usize::from(self.next()));
        if kind < 254 || !std::mem::take(&mut self.long) {
            return number;
        }
        let frames = usize::from(kind - 253);
        MAX_BODY * frames - 8 + number % 16
    }

    fn is_over(&self) -> bool {
        self.bytes.as_slice().is_empty()
    }
}

/// Checks that packets do not depend on how their bytes are split: for noise, for frames with valid
/// checksums and wrong fields, and for written frames. Written frames are read back unchanged, up
/// to the first frame that is out of order.
pub fn frames(input: &[u8]) {
    let Some((&first, bytes)) = input.split_first() else { return };
    let piece = usize::from(first) + 1;
    is_read_alike(bytes, piece);
    forged(bytes, piece);
    written(bytes, piece);
    out_of_order(bytes, piece);
}

fn forged(bytes: &[u8], piece: usize) {
    let mut numbers = Numbers::of(bytes);
    let mut stream = Vec::new();
    for number in 0..FRAMES_MAX as u32 {
        if numbers.is_over() {
            break;
        }
        let (kind, flags, fill) = (numbers.next() % 10, numbers.next(), numbers.next());
        let number = if flags < 250 { number } else { number ^ u32::from(fill) };
        let body = vec![fill; numbers.length().min(MAX_BODY)];
        stream.extend(forged_frame(number, kind, flags % 3, &body));
    }
    let (packets, error) = is_read_alike(&stream, piece);
    let received: usize = packets.iter().map(|packet| packet.body.len()).sum();
    assert!(received <= stream.len(), "packets are made of received bytes");
    assert!(packets.len() <= FRAMES_MAX, "no packet without a frame: {error:?}");
}

/// Returns a frame with this number, valid checksums, and arbitrary other fields.
pub(crate) fn forged_frame(number: u32, kind: u8, flags: u8, body: &[u8]) -> Vec<u8> {
    let mut number = FrameNumber(number);
    let mut writer = FrameWriter::new(&mut number);
    writer.packet(PacketKind::Raft, body, 1);
    let mut bytes = writer.take();
    (bytes[2], bytes[3]) = (kind, flags);
    seal_forged(number.0.wrapping_sub(1), &mut bytes);
    bytes
}

/// Sets valid checksums for the frame of this number, whatever its header says.
pub(crate) fn seal_forged(number: u32, bytes: &mut [u8]) {
    let crc = |bytes: &[u8]| crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32;
    let head = crc(&bytes[..16]) ^ number;
    let whole = crc(&[&bytes[..16], &bytes[24..]].concat());
    bytes[16..20].copy_from_slice(&head.to_le_bytes());
    bytes[20..24].copy_from_slice(&whole.to_le_bytes());
}

/// The number of packet kinds.
const KINDS: u8 = 15;

fn written(bytes: &[u8], piece: usize) {
    let mut numbers = Numbers::of(bytes);
    let mut number = FrameNumber::default();
    let mut writer = FrameWriter::new(&mut number);
    let mut expected = Vec::new();
    for _ in 0..FRAMES_MAX {
        if numbers.is_over() {
            break;
        }
        let kind = PacketKind::from_byte(numbers.next() % KINDS + 1).expect("the kind is in range");
        let wall_ms = u64::from(numbers.next()) << 40;
        let fill = numbers.next();
        let body: Vec<u8> = (0..numbers.length()).map(|at| fill.wrapping_add(at as u8)).collect();
        writer.packet(kind, &body, wall_ms);
        expected.push(Packet { kind, wall_ms, body: Arc::new(body) });
    }
    let read = is_read_alike(&writer.take(), piece);
    assert_eq!(read, (expected, None), "written packets are read back");
}

/// Checks that a lost, repeated or reordered frame is detected.
fn out_of_order(bytes: &[u8], piece: usize) {
    let mut numbers = Numbers::of(bytes);
    let (fault, place, other) = (numbers.next() % 3, numbers.next(), numbers.next());
    let mut number = FrameNumber(u32::MAX - 2);
    let mut frames: Vec<Vec<u8>> = (0..FRAMES_MAX)
        .map(|_| {
            let body = vec![numbers.next(); usize::from(numbers.next())];
            let mut writer = FrameWriter::new(&mut number);
            writer.packet(PacketKind::Requests, &body, 1);
            writer.take()
        })
        .collect();
    // Not the first frame: the reader takes the initial number from that frame.
    let place = 1 + usize::from(place) % (FRAMES_MAX - 2);
    let other = place + 1 + usize::from(other) % (FRAMES_MAX - 1 - place);
    let wrong_at = match fault {
        0 => {
            frames.remove(place);
            place
        }
        1 => {
            frames.insert(other, frames[place].clone());
            other
        }
        _ => {
            frames.swap(place, other);
            place
        }
    };
    let row = frames.concat();
    let piece = piece.max(row.len().div_ceil(PIECES_MAX));
    for size in [row.len(), piece] {
        let (packets, error) = read_on(FrameReader::mid_connection(), &row, size);
        assert_eq!(packets.len(), wrong_at, "only frames in order are accepted");
        assert!(matches!(error, Some(LinkError::OutOfOrder { .. })), "{error:?}");
    }
}

/// Checks that a decoded packet encodes to the same bytes: the encoding is unique. The first byte
/// of `input` is the kind of the packet, the others are its body.
pub fn packets(input: &[u8]) {
    let Some((&first, body)) = input.split_first() else { return };
    let mut again = Vec::new();
    let understood = match PacketKind::from_byte(first % KINDS + 1).expect("the kind is in range") {
        // The extra fields of a later format are skipped.
        PacketKind::Hello => match Hello::decode(body) {
            Ok(hello) if hello.format > FORMAT => return,
            hello => hello.map(|hello| hello.encode(&mut again)),
        },
        PacketKind::Founding => return founding(body),
        PacketKind::Map => return map_update(body),
        PacketKind::Control | PacketKind::Pulse => {
            control(body);
            return pulses(body);
        }
        PacketKind::Challenge | PacketKind::Options | PacketKind::Skips => return,
        PacketKind::Announcement => {
            Announcement::decode(body).map(|announcement| announcement.encode(&mut again))
        }
        PacketKind::Raft => decode_raft(&Arc::new(body.to_vec())).map(|packet| {
            begin_raft(&mut again, packet.durable_through);
            let mut encoder = RaftEncoder::new(&mut again);
            for (shard, message) in &packet.messages {
                encoder.push(*shard, message);
            }
            for (shard, signal) in &packet.signals {
                encoder.push_signal(*shard, signal);
            }
        }),
        PacketKind::Wakeups => {
            let items: Result<Vec<_>, _> = WakeupItems::new(body).collect();
            items.map(|items| items.into_iter().for_each(|item| put_wakeup(&mut again, item)))
        }
        PacketKind::Channels => {
            let items: Result<Vec<_>, _> = ChannelItems::new(body).collect();
            items.map(|items| items.into_iter().for_each(|item| put_channel(&mut again, item)))
        }
        PacketKind::Requests => {
            let requests: Result<Vec<_>, _> = Requests::new(body).collect();
            requests.map(|requests| {
                let mut encoder = RequestEncoder::new(&mut again);
                for request in requests {
                    parse_request(&request);
                    encoder.push(request);
                }
            })
        }
        PacketKind::Replies => {
            let replies: Result<Vec<_>, _> = Replies::new(body).collect();
            replies.map(|replies| {
                let mut encoder = ReplyEncoder::new(&mut again);
                for reply in replies {
                    encoder.push(reply);
                }
            })
        }
        PacketKind::Tracking => super::TrackingItems::new(body)
            .try_for_each(|item| item.map(|item| super::put_tracking(&mut again, item))),
        PacketKind::Snapshot => Snapshot::decode(body).map(|chunk| chunk.encode(&mut again)),
        PacketKind::SnapshotReply => {
            SnapshotReply::decode(body).map(|reply| reply.encode(&mut again))
        }
        PacketKind::AssignmentRequest => {
            AssignmentRequest::decode(body).map(|asking| asking.encode(&mut again))
        }
        PacketKind::ReplicaAssignment => {
            ReplicaAssignment::decode(body).map(|admitted| admitted.encode(&mut again))
        }
    };
    if understood.is_ok() {
        assert_eq!(again, body, "a decoded packet encodes to the same bytes");
    }
}

/// Checks the round trip of a founding message by value, since its JSON has many encodings.
fn founding(body: &[u8]) {
    if let Ok(message) = FoundingMessage::decode(body) {
        let mut again = Vec::new();
        message.encode(&mut again);
        assert_eq!(FoundingMessage::decode(&again), Ok(message), "the round trip is equal");
    }
}

/// Checks the round trip of a map update by value, for the same reason.
fn map_update(body: &[u8]) {
    if let Ok(update) = MapUpdate::decode(body) {
        let mut again = Vec::new();
        update.encode(&mut again);
        assert_eq!(MapUpdate::decode(&again), Ok(update), "the round trip is equal");
    }
}

/// Checks the round trip of a pulse by value, since a map's keys may arrive in any order.
pub(super) fn pulses(body: &[u8]) {
    if let Ok(messages) = super::pulse::decode(body) {
        let items = messages.iter().filter_map(super::pulse::encode);
        let again: Vec<u8> = items.flatten().collect();
        assert_eq!(super::pulse::decode(&again), Ok(messages), "the round trip is equal");
    }
}

/// Checks the round trip of a control message by value, for the same reason.
fn control(body: &[u8]) {
    if let Ok(message) = super::Control::decode(body) {
        let mut again = Vec::new();
        message.encode(&mut again);
        assert_eq!(super::Control::decode(&again), Ok(message), "the round trip is equal");
    }
}

/// Parses a forwarded request as a leader would.
fn parse_request(request: &Request<'_>) {
    match request {
        Request::Writes { chunk: bytes, .. } => {
            if let Ok(chunk) = Chunk::parse(bytes) {
                let words = chunk.commands().flat_map(|command| command.args.iter());
                assert!(words.map(<[u8]>::len).sum::<usize>() <= bytes.len());
            }
        }
        Request::Read { command, .. } => {
            if let Ok(args) = Args::parse(command) {
                assert!(args.iter().map(<[u8]>::len).sum::<usize>() <= command.len());
            }
        }
        Request::ConfirmingTerm { .. } | Request::Kill(_) => {}
    }
}
