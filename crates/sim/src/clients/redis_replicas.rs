//! A Redis that replicates the cluster (P30), with a second keyspace in place of the server.
//!
//! - Every copy is a valid RDB file, and no effect fails.
//! - The replica continues at any node. A node that is asked for bytes again sends the same ones.
//! - After the faults, the replica equals a second one that has just made a new copy.

use std::collections::BTreeMap;

use flotilla_kv::command::resolve;
use flotilla_kv::{ArgsBuf, Replay};
use flotilla_node::PortKind;
use flotilla_rdb::{Kind, Piece as Part, Reader, Record, Writer};
use flotilla_resp::{Value, parse_value};

use super::poller::{Poller, Received};
use crate::clock::{MILLI, Micros};
use crate::cluster::Cluster;
use crate::features::Feature;
use crate::network::{Party, Piece};

/// The usual time between two acknowledgements.
const PACE: Micros = 100 * MILLI;
/// The line before the file: `$EOF:`, the marker, and the line's end.
const HEAD_BYTES: usize = 47;
/// A time of day after all others in a run.
const LATE_MS: u64 = 1 << 41;
/// The consumer that stands in for `XNACK`, which the stream does not use.
const RELEASED: &str = "consumer released";

/// The parts of each key and library, as text, and the key's expiry.
type Contents = BTreeMap<String, (Vec<String>, Option<u64>)>;

/// The replica, and during the audit the second one.
#[derive(Debug)]
pub(crate) struct RedisReplicas(Vec<Replica>);

#[derive(Debug)]
struct Replica {
    poller: Poller<()>,
    is_copying: bool,
    /// The keys, once the copy is complete.
    keys: Option<Replay>,
    database: u8,
    /// The replication id, and all commands since the copy.
    id: String,
    stream: Vec<u8>,
    acknowledged: usize,
    /// The offset of the connection's next byte, once its request is answered.
    offset: Option<usize>,
    asked: usize,
}

impl RedisReplicas {
    pub(super) fn start(cluster: &mut Cluster) -> Self {
        let is_wanted = cluster.config.features.has(Feature::Replication);
        Self(is_wanted.then(|| Replica::start(cluster, 0)).into_iter().collect())
    }

    pub(super) fn poll(&mut self, cluster: &mut Cluster, at: usize) {
        let Some(Replica { poller, offset, acknowledged, .. }) = self.0.get_mut(at) else { return };
        poller.wake_after(cluster, PACE);
        let is_lost = cluster.lost_machines().contains(&poller.machine);
        if is_lost || (cluster.is_in_fault_phase() && cluster.random.chance(3)) {
            poller.hang_up(cluster);
        }
        let machine = cluster.random.position(cluster.machines.len());
        poller.connect(cluster, machine, PortKind::Plain);
        // Late acknowledgements let the next node start further back.
        if let Some(offset) = offset.filter(|_| cluster.random.chance(30)) {
            *acknowledged = offset.max(*acknowledged);
        }
        let ack = offset.map(|_| format!("REPLCONF ACK {acknowledged}\r"));
        poller.tell(cluster, (ack.unwrap_or_default() + "\n").as_bytes());
    }

    pub(super) fn on_dialed(&mut self, cluster: &mut Cluster, at: usize, id: Option<u64>) {
        let Some(replica) = self.0.get_mut(at) else { return };
        (replica.is_copying, replica.offset) = (false, None);
        replica.poller.on_dialed(id);
        let (first, last) = (replica.acknowledged as u64, replica.stream.len() as u64);
        replica.asked = cluster.random.between(first, last) as usize;
        let sync = match replica.keys {
            Some(_) if !cluster.random.chance(10) => {
                format!("PSYNC {} {}", replica.id, replica.asked + 1)
            }
            _ => "PSYNC ? -1".to_owned(),
        };
        let greeting = ["REPLCONF capa eof capa rdb-channel-repl".to_owned(), sync];
        replica.poller.send(cluster, greeting.map(|command| (command, ())));
    }

    pub(super) fn receive(&mut self, cluster: &mut Cluster, at: usize, id: u64, piece: Piece) {
        let Some(replica) = self.0.get_mut(at) else { return };
        replica.poller.receive(id, piece);
        if let Err(wrong) = replica.read(cluster) {
            cluster.fail(format!("a Redis replica: {wrong}"));
        }
    }

    /// Takes a step of the audit, and describes what is still amiss. A passed audit ends both.
    pub(crate) fn audit(&mut self, cluster: &mut Cluster) -> Option<String> {
        let keys: Vec<_> = self.0.iter().map(|it| it.keys.as_ref()).collect();
        let amiss = match keys[..] {
            [Some(old), Some(new)] => {
                difference(&contents(old), &contents(new), cluster.time_error_ms())
            }
            [_, _] => Some("a Redis replica gets no copy".to_owned()),
            [_] if cluster.is_upgraded() => {
                self.0.push(Replica::start(cluster, 1));
                return self.audit(cluster);
            }
            _ => None,
        };
        if amiss.is_none() {
            self.0.drain(..).for_each(|mut replica| replica.poller.hang_up(cluster));
        }
        amiss
    }
}

impl Replica {
    fn start(cluster: &mut Cluster, at: usize) -> Self {
        let poller = Poller::new(Party::RedisReplica { at });
        poller.wake_after(cluster, PACE);
        let (id, stream) = (String::new(), Vec::new());
        Self {
            poller,
            is_copying: false,
            keys: None,
            database: 0,
            id,
            stream,
            acknowledged: 0,
            offset: None,
            asked: 0,
        }
    }

    fn read(&mut self, cluster: &mut Cluster) -> Result<(), String> {
        while !self.is_copying && self.offset.is_none() {
            match self.poller.take() {
                Some(Received::Reply((), Value::Simple(text))) => self.on_answer(cluster, &text),
                Some(_) => self.poller.hang_up(cluster),
                None => return Ok(()),
            }
        }
        let unread = &mut self.poller.unread;
        if self.is_copying {
            let Some((head, rest)) = unread.split_at_checked(HEAD_BYTES) else { return Ok(()) };
            let Some(file) = rest.strip_suffix(&head[5..HEAD_BYTES - 2]) else { return Ok(()) };
            self.keys = Some(load(file).map_err(|error| error.to_string())?);
            (self.is_copying, self.offset) = (false, Some(0));
            unread.clear();
        }
        let (Some(offset), Some(keys)) = (&mut self.offset, &mut self.keys) else { return Ok(()) };
        let known = &self.stream[*offset..];
        let mut start = known.len().min(unread.len());
        if known[..start] != unread[..start] {
            let [known, sent] = [known, &unread[..]].map(|bytes| bytes[..start].escape_ascii());
            return Err(format!("behind the offset {offset} it had {known}, and now gets {sent}"));
        }
        while let Some((command, len)) =
            parse_value(&unread[start..]).map_err(|it| it.to_string())?
        {
            self.stream.extend_from_slice(&unread[start..start + len]);
            start += len;
            let Value::Array(words) = command else { return Err(format!("{command:?} is sent")) };
            match &words.iter().filter_map(Value::as_bytes).collect::<Vec<_>>()[..] {
                [b"SELECT", digits] => {
                    self.database = digits.iter().fold(0, |sum, digit| 10 * sum + (digit - b'0'));
                }
                [b"MULTI" | b"EXEC" | b"PING"] => {}
                words => {
                    cluster.counters.effects_applied += 1;
                    apply(keys, self.database, words)?;
                }
            }
        }
        unread.drain(..start);
        *offset += start;
        Ok(())
    }

    fn on_answer(&mut self, cluster: &mut Cluster, text: &str) {
        match text.split(' ').collect::<Vec<_>>()[..] {
            ["FULLRESYNC", id, _] => {
                (self.is_copying, self.keys, self.acknowledged) = (true, None, 0);
                (self.id, self.stream) = (id.to_owned(), Vec::new());
            }
            ["CONTINUE", _] => {
                cluster.counters.streams_continued += 1;
                self.offset = Some(self.asked);
            }
            _ => {}
        }
    }
}

fn apply(keys: &mut Replay, database: u8, words: &[&[u8]]) -> Result<(), String> {
    let mut args = ArgsBuf::from_slices(words);
    args.set_database(database);
    let failure = |error: &[u8]| {
        format!("{} fails: {}", words.join(&b' ').escape_ascii(), error.escape_ascii())
    };
    let spec = resolve(args.as_args()).map_err(|rejected| failure(&rejected.text()))?;
    keys.apply(spec, args.as_args()).map(failure).map_or(Ok(()), Err)
}

fn load(file: &[u8]) -> Result<Replay, Box<dyn std::error::Error>> {
    let (mut keys, mut reader) = (Replay::new(LATE_MS), Reader::open(Box::new(file))?);
    while let Some(record) = reader.next_record()? {
        match record {
            Record::Key(key) => {
                let payload = reader.payload(usize::MAX, &mut |_| ())?.unwrap_or_default();
                let at = key.expires_at_ms.unwrap_or(0).to_string();
                let words = [b"RESTORE", &key.name[..], at.as_bytes(), &payload, b"ABSTTL"];
                apply(&mut keys, key.database as u8, &words)?;
            }
            Record::Functions(code) => apply(&mut keys, 0, &[b"FUNCTION", b"LOAD", &code])?,
            Record::ModuleData(_) => {}
        }
    }
    Ok(keys)
}

/// The texts leave out times: a wall clock that is set changes the time of day of every expiry.
fn contents(keys: &Replay) -> Contents {
    const VALID: &str = "the file is in memory, and valid";
    let mut file = Writer::new(Vec::new(), Replay::SERVER.version());
    let file = keys.write_to(&mut file).and_then(|()| file.finish()).expect(VALID);
    let (mut reader, mut all) = (Reader::open(Box::new(&file[..])).expect(VALID), Contents::new());
    while let Some(record) = reader.next_record().expect(VALID) {
        let Record::Key(key) = record else {
            all.insert(format!("{record:?}"), (Vec::new(), None));
            continue;
        };
        let mut parts = vec![format!("{:?}, expires: {}", key.kind, key.expires_at_ms.is_some())];
        reader.value(&mut |part| parts.push(text(part))).expect(VALID);
        if matches!(key.kind, Kind::Set | Kind::Hash) {
            parts.sort_unstable();
        }
        all.insert(
            format!("{} in database {}", key.name.escape_ascii(), key.database),
            (parts, key.expires_at_ms),
        );
    }
    all
}

fn text(part: Part<'_>) -> String {
    match part {
        Part::Text(text) => text.escape_ascii().to_string(),
        Part::Field(texts, at_ms) => format!("{texts:?}, expires: {}", at_ms.is_some()),
        Part::Consumer { name, .. } => format!("consumer {}", name.escape_ascii()),
        Part::Pending(it) => format!("consumer's entry {}, delivered {} times", it.id, it.count),
        Part::Head(it) => format!("last id {}, {} added", it.last_id, it.entries_added),
        // A file has the count of read entries only if the count is unusual.
        Part::Group { name, last_id, .. } => format!("group {} at {last_id}", name.escape_ascii()),
        other => format!("{other:?}"),
    }
}

fn difference(old: &Contents, new: &Contents, time_error_ms: u64) -> Option<String> {
    old.keys().chain(new.keys()).find_map(|key| {
        if let [Some(old), Some(new)] = [old, new].map(|side| side.get(key)?.1)
            && old.abs_diff(new) > time_error_ms
        {
            return Some(format!(
                "{key} expires at {old} in a Redis replica, and at {new} in a copy"
            ));
        }
        let mut sides = [old, new].map(|side| Some(side.get(key)?.0.clone()));
        // The node has named this loss.
        if sides.iter().flatten().flatten().any(|part| part == RELEASED) {
            for parts in sides.iter_mut().flatten() {
                parts.retain(|part| !part.starts_with("consumer"));
            }
        }
        let [old, new] = sides;
        (old != new)
            .then(|| format!("a Redis replica has {key} as {old:?}, and a new copy as {new:?}"))
    })
}
