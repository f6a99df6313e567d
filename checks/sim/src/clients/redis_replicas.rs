//! A Redis that replicates the cluster (P30), with a second keyspace in place of the server.
//!
//! - Every copy is a valid RDB file, and counts as a read of all keys (R4). No effect fails.
//! - The replica continues at any node. A node that is asked for bytes again sends the same ones.
//! - After the faults, the replica equals a second one that has just made a new copy.

use flotilla_kv::{ArgsBuf, Replay};
use flotilla_node::PortKind;
use flotilla_resp::{Value, parse_value};

use super::poller::{Poller, Received};
use crate::check::copies::{append_only_values, apply, contents, difference, load};
use crate::clock::{MILLI, Micros};
use crate::cluster::{Cluster, keys_in};
use crate::features::Feature;
use crate::history::FullCopy;
use crate::network::{Party, Piece};

/// The usual time between two acknowledgements.
const PACE: Micros = 100 * MILLI;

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
    /// The time of the request, and the full copy that has just arrived.
    asked_at: Micros,
    copy: Option<FullCopy>,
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
        replica.asked_at = cluster.now;
        let (first, last) = (replica.acknowledged as u64, replica.stream.len() as u64);
        replica.asked = cluster.random.between(first, last) as usize;
        let sync = match replica.keys {
            Some(_) if !cluster.random.chance(10) => {
                format!("PSYNC {} {}", replica.id, replica.asked + 1)
            }
            _ => "PSYNC ? -1".to_owned(),
        };
        let marker = if cluster.random.chance(70) { "eof" } else { "psync2" };
        let greeting = [format!("REPLCONF capa {marker} capa rdb-channel-repl"), sync];
        replica.poller.send(cluster, greeting.map(|command| (command, ())));
    }

    /// Takes in bytes. Returns the full copy that they complete.
    pub(super) fn receive(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        id: u64,
        piece: Piece,
    ) -> Option<FullCopy> {
        let replica = self.0.get_mut(at)?;
        replica.poller.receive(id, piece);
        if let Err(wrong) = replica.read(cluster) {
            cluster.fail(format!("a Redis replica: {wrong}"));
        }
        replica.copy.take()
    }

    /// Takes a step of the audit, and describes what is still amiss. A passed audit ends both.
    pub(crate) fn audit(&mut self, cluster: &mut Cluster) -> Option<String> {
        let keys: Vec<_> = self.0.iter().map(|it| it.keys.as_ref()).collect();
        let amiss = match keys[..] {
            [Some(old), Some(new)] => {
                let wrong = difference(&contents(old), &contents(new), cluster.time_error_ms());
                wrong.map(|it| format!("a Redis replica differs from a new copy: {it}"))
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
            asked_at: 0,
            copy: None,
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
        let machine = self.poller.machine;
        let unread = &mut self.poller.unread;
        if self.is_copying {
            let Some((file, len)) = file_in(unread) else { return Ok(()) };
            self.keys = Some(load(file).map_err(|error| error.to_string())?);
            self.copy = Some(FullCopy {
                name: "the full copy of a Redis replica".to_owned(),
                began: self.asked_at,
                ended: cluster.now,
                values: append_only_values(file),
            });
            (self.is_copying, self.offset) = (false, Some(0));
            unread.drain(..len);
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
                    let mut effect = ArgsBuf::from_slices(words);
                    effect.set_database(self.database);
                    cluster.record_now_on_keys(
                        Feature::Replication,
                        keys_in(effect.as_args()),
                        machine,
                    );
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

/// The file at the start of these bytes and the length of all, once the file is complete.
fn file_in(bytes: &[u8]) -> Option<(&[u8], usize)> {
    let start = bytes.windows(2).position(|pair| pair == b"\r\n")? + 2;
    let (head, rest) = (bytes[..start].trim_ascii().strip_prefix(b"$")?, &bytes[start..]);
    if let Some(marker) = head.strip_prefix(b"EOF:") {
        return Some((rest.strip_suffix(marker)?, bytes.len()));
    }
    let size: usize = str::from_utf8(head).ok()?.parse().ok()?;
    Some((rest.get(..size)?, start + size))
}
