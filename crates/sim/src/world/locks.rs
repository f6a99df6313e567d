//! Stories about locks (P16), played while clients work and nothing else goes wrong: a key that is
//! always locked can be read, neither full disks nor a shard out of reach keep a key locked, and a
//! node's wrong clock does not change the life of keys that it borrows.

use flotilla_shard::{ShardId, slot_of};

use super::World;
use crate::client::Ask;
use crate::machine::Incoming;
use crate::queue::Micros;
use crate::scenario::SECOND;
use crate::workload::{Command, Shape};

/// Enough keys to have some in every shard.
const KEYS: [&[u8]; 8] = [b"k0", b"k1", b"k2", b"k3", b"k4", b"k5", b"k6", b"k7"];
const WRITERS: usize = 6;
/// More writes than a client gets done during the story.
const WRITES: usize = 1_000;
/// A read of a busy key is answered, and full disks are unlocked, within this time.
const WITHIN: Micros = 2 * SECOND;

impl World {
    pub(super) fn play_with_locks(&mut self) -> Result<(), String> {
        self.await_step("the cluster is founded", Self::is_unhurt)?;
        self.run_until(self.now + SECOND)?;
        match self.random.below(4) {
            0 => self.read_busy_keys()?,
            1 => self.fill_disks_under_locks()?,
            2 => self.lose_a_shard()?,
            _ => self.borrow_with_a_wrong_clock()?,
        }
        self.await_reply(0, &[&[&b"DEL"[..]], &KEYS[..]].concat(), Shape::Count)
    }

    fn await_reply(&mut self, at: usize, words: &[&[u8]], shape: Shape) -> Result<(), String> {
        let client = self.ask_strictly(at, words, shape);
        self.await_answers(client, self.now + WITHIN)
    }

    /// Writers queue up for the same keys without a gap.
    fn read_busy_keys(&mut self) -> Result<(), String> {
        let pairs: Vec<&[u8]> = KEYS.into_iter().flat_map(|key| [key, &b"x"[..]]).collect();
        let words = [&[&b"MSET"[..]], &pairs[..]].concat();
        let (writers, nodes) = (self.clients.len(), self.machines.len());
        for number in 0..WRITERS {
            let writer = self.ask_strictly(number % nodes, &words, Shape::Ok);
            let write = |_| Ask { command: Command::unrecorded(&words, Shape::Ok), again: None };
            self.clients[writer].script.extend((0..WRITES).map(write));
        }
        self.run_until(self.now + SECOND / 4)?;
        let readers = self.clients.len();
        for (number, key) in KEYS.into_iter().enumerate() {
            self.ask_strictly(number % nodes, &[b"GET", key], Shape::Value);
        }
        let read = self.await_answers(readers, self.now + WITHIN);
        read.map_err(|late| format!("a busy key is never read: {late}"))?;
        self.clients[writers..].iter_mut().for_each(|client| client.script.clear());
        self.await_answers(writers, self.now + WITHIN)
    }

    /// The leader of shard 1 can't reach the leader of shard 2, and has a transaction over both.
    fn lose_a_shard(&mut self) -> Result<(), String> {
        let (near, far) = (self.await_leader(ShardId(1))?, self.await_leader(ShardId(2))?);
        if near == far {
            return Ok(());
        }
        let owned = self.shard_clocks.owned();
        let key_of = |shard| {
            let owns =
                |slot| owned[&shard].iter().any(|(first, last)| (*first..=*last).contains(&slot));
            KEYS.into_iter().find(|key| owns(slot_of(key).0)).expect("every shard has a key")
        };
        let (near_key, far_key) = (key_of(ShardId(1)), key_of(ShardId(2)));
        self.set_cut([(near, far), (far, near)]);
        let write = self.ask_strictly(near, &[b"SET", far_key, b"x"], Shape::Ok);
        self.clients[write].strict = false;
        // Transactions that began before the node noticed the cut end at their timeout.
        self.run_until(self.now + WITHIN + self.config.node.request_timeout_ms * 1_000)?;
        let both = self.ask_strictly(near, &[b"MSET", near_key, b"x", far_key, b"x"], Shape::Ok);
        self.clients[both].strict = false;
        self.run_until(self.now + SECOND / 10)?;
        let written = self.await_reply(near, &[b"SET", near_key, b"y"], Shape::Ok);
        written.map_err(|late| format!("a key stays locked for a shard out of reach: {late}"))?;
        self.set_cut([]);
        self.await_answers(write, self.now + 2 * WITHIN)?;
        self.run_until(self.now + WITHIN)
    }

    /// A script over all shards runs on a node whose clock is wrong by more than its keys live.
    fn borrow_with_a_wrong_clock(&mut self) -> Result<(), String> {
        let at = self.random.position(self.machines.len());
        self.machines[at].clocks.set_wall(*self.random.pick(&[-60_000, 60_000]));
        self.await_reply(at, &[b"SET", KEYS[0], b"x", b"PX", b"30000"], Shape::Ok)?;
        let copies = b"return redis.call('SET', KEYS[2], redis.call('GET', KEYS[1]), 'PX', 20000)";
        self.await_reply(at, &[&[&b"EVAL"[..], copies, b"8"], &KEYS[..]].concat(), Shape::Ok)?;
        let lives = b"local ms = redis.call('PTTL', KEYS[1]) assert(ms > 17000 and ms < 21000, ms)";
        self.await_reply(at, &[b"EVAL", lives, b"1", KEYS[1]], Shape::Value)?;
        self.machines[at].clocks.set_wall(0);
        Ok(())
    }

    /// All logs come down to their reserves at a moment when a transaction holds locks.
    fn fill_disks_under_locks(&mut self) -> Result<(), String> {
        self.await_step("a key is locked", |world| world.locked().is_some())?;
        self.tell_of_room(true);
        self.run_until(self.now + SECOND / 4)?;
        self.await_unlocked(self.now + WITHIN)?;
        self.tell_of_room(false);
        // Nodes try a full leader again only after a pause.
        self.run_until(self.now + SECOND / 2)
    }

    fn tell_of_room(&mut self, is_full: bool) {
        for at in 0..self.machines.len() {
            self.tell_node(at, self.machines[at].boots, Incoming::DiskFull { is_full });
        }
    }
}
