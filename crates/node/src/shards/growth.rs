//! Room for growth: commands that may take disk or memory are refused while there is still enough
//! of both for deletes, and for the snapshots that turn deletes into room.
//!
//! Each node measures itself and tells all others with its claims (P10). Whoever begins a client's
//! command refuses it before it enters a stream, if a replica of its shard has no room for it: so
//! it was not applied. The command table says which commands can grow (Redis's `denyoom`).
//!
//! - **Disk.** What one snapshot of everything needs at most is kept free: the next snapshot of a
//!   shard is written while the former one is there, and the log goes when all have theirs. A node
//!   whose disk is short while a majority of a shard's voters has plenty bars nobody: something
//!   else fills that disk, or it is too small, and the shard does without it
//!   ([`super::disk_full`]).
//! - **Memory.** One node that has used what it may bars its shards: it would be killed, and then
//!   the next one.
//!
//! The log is what can be had back without deleting anything: the less room there is, the shorter
//! it is when snapshots are made ([`Growth::log_room`]).

use flotilla_kv::command::Spec;
use flotilla_raft::{ReplicaId, Time};
use flotilla_shard::{NodeId, ShardId};

use crate::context::Context;
use crate::event::{DiskSpace, MemoryUse, Notice, Now};
use crate::shards::Shards;
use crate::shards::replica::Replica;
use crate::small_map::SmallMap;
use crate::transport::codec::{Room, Rooms};

/// So many segments can be begun between the end of growth and the reserve for a snapshot: for what
/// was under way, and for deletes.
const SEGMENTS_KEPT: u64 = 2;
/// What is written takes room twice, in the log and in what it adds to; and more comes while the
/// snapshots are made that free the log.
const GROWTH_TIMES: u64 = 4;
/// But no more than one of so many parts of the disk.
const DELETES_PART: u64 = 32;
/// The operator is warned when a tenth of the disk, or of the memory, is all that is left.
const WARN_PART: u64 = 10;
/// What a full disk leads is offered to others this often, microseconds.
const HAND_OVER_EVERY_MICROS: u64 = 10_000_000;
/// What a snapshot has beside its table, at least, bytes.
const SNAPSHOT_BYTES_MIN: u64 = 256 << 10;

/// Why a command that can grow is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shortage {
    Disk(NodeId),
    Memory,
}

/// Whether a shard may grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Grows,
    /// It does, and a node whose disk has no room for that stays behind.
    GrowsWithout,
    Short(Shortage),
}

/// Whether a shard may grow, by the room of its voters' nodes as far as it is known.
fn verdict(members: impl Iterator<Item = (NodeId, Option<Rooms>)>) -> Verdict {
    let (mut voters, mut ample, mut full) = (0, 0, None);
    for (node, rooms) in members {
        voters += 1;
        let Some(Rooms { disk, memory }) = rooms else { continue };
        if memory == Room::Full {
            return Verdict::Short(Shortage::Memory);
        }
        ample += usize::from(disk == Room::Ample);
        if disk == Room::Full {
            full.get_or_insert(node);
        }
    }
    match full {
        None => Verdict::Grows,
        Some(_) if 2 * ample > voters => Verdict::GrowsWithout,
        Some(node) => Verdict::Short(Shortage::Disk(node)),
    }
}

/// What is known of the room for growth.
#[derive(Debug, Default)]
pub(crate) struct Growth {
    /// This node's disk, as measured last.
    disk: Option<DiskSpace>,
    /// Its memory.
    pub(crate) memory: Option<MemoryUse>,
    /// The most memory that was used at a measurement, bytes.
    pub(crate) memory_peak: u64,
    /// What a client wants the most to be, until the driver has taken note.
    pub(crate) max_memory_asked: Option<u64>,
    /// What it tells the others.
    pub(crate) own: Rooms,
    /// The worst that the operator was told since there was plenty.
    told: Rooms,
    /// Shards that can't grow.
    short: SmallMap<ShardId, Shortage>,
    /// A log that is so long, bytes, is worth a snapshot; `None` while there is no limit.
    pub(crate) log_room: Option<u64>,
    /// When what is led here may be handed over next.
    hand_over_at: Time,
}

impl Growth {
    /// Whether a command has to be looked at by [`Growth::refusal`].
    #[inline]
    pub(crate) fn is_short(&self) -> bool {
        !self.short.is_empty()
    }

    /// The error for a command that can grow, if one of its shards can't.
    pub(crate) fn refusal(
        &self,
        spec: &Spec,
        mut shards: impl Iterator<Item = ShardId>,
    ) -> Option<Vec<u8>> {
        if !self.is_short() || !spec.has_flag("denyoom") {
            return None;
        }
        Some(match shards.find_map(|shard| self.short.get(&shard))? {
            Shortage::Memory => {
                b"-OOM command not allowed when used memory > 'maxmemory'.\r\n".to_vec()
            }
            Shortage::Disk(node) => format!(
                "-MISCONF the disk of node {node} has no room for more data: the command was not \
                 applied; deletes work, and make room\r\n"
            )
            .into_bytes(),
        })
    }

    /// What snapshots have on disk that tables of so many bytes don't, since it was deleted.
    pub(crate) fn stale_bytes(&self, tables: u64) -> u64 {
        self.disk.as_ref().map_or(0, |disk| disk.all_snapshots_bytes.saturating_sub(tables))
    }

    /// Whether the disk is so short that snapshots are to free all they can.
    pub(crate) fn wants_room(&self) -> bool {
        self.own.disk == Room::Full
    }

    /// Which file system the data is on; 0 if that is not known.
    pub(crate) fn place(&self) -> u64 {
        self.disk.as_ref().map_or(0, |disk| disk.place)
    }

    /// The disk as measured last.
    pub(crate) fn disk(&self) -> Option<&DiskSpace> {
        self.disk.as_ref()
    }
}

impl Room {
    /// How much there is, if so many bytes are left before growth ends, and the operator is warned
    /// at `warn`. What has got worse is better again only when it is so by a quarter of that.
    fn of(before: Self, left: u64, warn: u64) -> Self {
        let (enough, plenty) = match before {
            Self::Full => (warn / 32, warn + warn / 4),
            Self::Tight => (0, warn + warn / 4),
            Self::Ample => (0, warn),
        };
        match left {
            _ if left <= enough => Self::Full,
            _ if left <= plenty => Self::Tight,
            _ => Self::Ample,
        }
    }
}

impl Shards {
    /// The disk was measured.
    pub(crate) fn on_disk_space(&mut self, cx: &mut Context, disk: DiskSpace, now: Now) {
        let (left, before) = (self.left_of(cx, &disk), self.growth.own.disk);
        self.growth.own.disk = if disk.is_full {
            Room::Full
        } else {
            Room::of(before, left, disk.total_bytes / WARN_PART)
        };
        self.growth.disk = Some(disk);
        self.on_room_for_growth(cx, now);
    }

    /// The memory was measured.
    pub(crate) fn on_memory_use(&mut self, cx: &mut Context, memory: MemoryUse, now: Now) {
        let left = memory.max_bytes.saturating_sub(memory.used_bytes);
        let before = self.growth.own.memory;
        self.growth.own.memory = Room::of(before, left, memory.max_bytes / WARN_PART);
        self.growth.memory = Some(memory);
        self.growth.memory_peak = self.growth.memory_peak.max(memory.used_bytes);
        self.on_room_for_growth(cx, now);
    }

    /// What has to stay free of the disk so that snapshots can be made, with those of other nodes
    /// whose data lies there too, bytes.
    pub(crate) fn disk_bytes_kept(&self, cx: &Context) -> u64 {
        let Some(disk) = self.growth.disk() else { return 0 };
        neighbours(cx, disk.place) * self.kept_for(disk)
    }

    /// What this node's snapshots need, also when all segments that are ready are full. One after
    /// the other is written beside the one before it. All together they grow by what the log has
    /// above them, at most; and none is larger than its table.
    fn kept_for(&self, disk: &DiskSpace) -> u64 {
        let tables = self.replicas.values().map(Replica::known_bytes).sum::<Option<u64>>();
        let tables = tables.map_or(u64::MAX, |bytes| bytes + bytes / 8 + SNAPSHOT_BYTES_MIN);
        disk.ready_bytes + tables.min(disk.log_bytes + disk.snapshot_bytes)
    }

    /// What is left of the disk before growth ends, bytes.
    fn left_of(&self, cx: &Context, disk: &DiskSpace) -> u64 {
        let for_deletes = (SEGMENTS_KEPT * disk.segment_bytes).min(disk.total_bytes / DELETES_PART);
        let kept = self.kept_for(disk) + for_deletes;
        disk.free_bytes.saturating_sub(neighbours(cx, disk.place) * kept)
    }

    fn on_room_for_growth(&mut self, cx: &mut Context, now: Now) {
        let disk = self.growth.disk().map(|it| self.left_of(cx, it) / neighbours(cx, it.place));
        let memory = self.growth.memory;
        let memory = memory.map(|memory| memory.max_bytes.saturating_sub(memory.used_bytes));
        let left = [disk, memory].into_iter().flatten().min();
        self.growth.log_room = left.map(|left| left / GROWTH_TIMES);
        self.tell_room(cx);
        self.look_for_growth(cx, now);
    }

    /// Tells the operator what has got worse, and when all is well again.
    fn tell_room(&mut self, cx: &mut Context) {
        let Growth { own, told, .. } = &mut self.growth;
        let (own, before) = (*own, *told);
        *told = Rooms { disk: before.disk.max(own.disk), memory: before.memory.max(own.memory) };
        if own == Rooms::default() {
            *told = own;
        }
        let told = *told;
        if told == before {
            return;
        }
        let texts = if told == Rooms::default() {
            vec!["there is plenty of disk and memory again".to_owned()]
        } else {
            let is_news = |room: Room, before: Room| if room > before { room } else { Room::Ample };
            let (disk, memory) =
                (is_news(told.disk, before.disk), is_news(told.memory, before.memory));
            self.shortages(cx, Rooms { disk, memory })
        };
        for text in texts {
            cx.notice(Notice::Warning(text));
        }
    }

    /// What there is little of here, in words.
    pub(crate) fn shortages(&self, cx: &Context, rooms: Rooms) -> Vec<String> {
        let mib = |bytes: u64| bytes >> 20;
        let mut texts = Vec::new();
        if let Some(disk) = self.growth.disk().filter(|_| rooms.disk != Room::Ample) {
            let (free, kept) = (mib(disk.free_bytes), mib(self.disk_bytes_kept(cx)));
            let what = match rooms.disk {
                Room::Full => "writes that need room are refused (MISCONF), deletes work",
                _ => "writes that need room will be refused soon",
            };
            texts.push(format!(
                "the disk is nearly full: {free} MiB are free, of which {kept} are kept for \
                 snapshots; {what}"
            ));
        }
        if let Some(memory) = self.growth.memory.filter(|_| rooms.memory != Room::Ample) {
            let (used, max) = (mib(memory.used_bytes), mib(memory.max_bytes));
            let what = match rooms.memory {
                Room::Full => "writes that need memory are refused (OOM), deletes work",
                _ => "writes that need memory will be refused soon",
            };
            texts.push(format!("{used} of {max} MiB of memory are used; {what}"));
        }
        texts
    }

    /// Which shards can't grow, after news of this node's room, or another's.
    pub(crate) fn look_for_growth(&mut self, cx: &mut Context, now: Now) {
        if cx.record.is_none() {
            return;
        }
        let (mut short, mut leave) = (SmallMap::default(), Vec::new());
        for &shard in &cx.data_shards {
            let voters = cx.members.voters_of(shard).iter();
            let rooms = voters.map(|node| (*node, self.rooms_of(cx, *node)));
            match verdict(rooms) {
                Verdict::Grows => {}
                Verdict::GrowsWithout => leave.push(shard),
                Verdict::Short(shortage) => {
                    short.insert(shard, shortage);
                }
            }
        }
        self.growth.short = short;
        let is_due = now.time >= self.growth.hand_over_at;
        if self.growth.own.disk == Room::Full && is_due && !leave.is_empty() {
            self.growth.hand_over_at = now.time + HAND_OVER_EVERY_MICROS;
            for shard in leave {
                self.hand_over_growth(cx, shard, now);
            }
        }
    }

    /// The data that this node can take in addition, bytes: it stays below 80 % of its memory, and
    /// keeps three times its data and 512 MiB of its disk.
    pub(crate) fn room_for_replicas(&self) -> u64 {
        let memory = self.growth.memory.filter(|memory| memory.max_bytes > 0);
        let memory = memory.map(|it| (it.max_bytes / 5 * 4).saturating_sub(it.used_bytes));
        let data: u64 = self.replicas.values().filter_map(Replica::known_bytes).sum();
        let disk = self.growth.disk().filter(|disk| disk.total_bytes > 0).map(|disk| {
            let usable = disk.free_bytes + disk.log_bytes + disk.all_snapshots_bytes;
            (usable.saturating_sub(512 << 20) / 3).saturating_sub(data)
        });
        let is_short = self.lacks_room || self.growth.own != Rooms::default();
        if is_short { 0 } else { memory.into_iter().chain(disk).min().unwrap_or(u64::MAX) }
    }

    /// The room that a node has told of; `None` of one out of reach.
    fn rooms_of(&self, cx: &Context, node: NodeId) -> Option<Rooms> {
        if node == cx.me {
            return Some(self.growth.own);
        }
        cx.peers.map.get(&node).filter(|peer| peer.link.is_some()).map(|peer| peer.rooms)
    }

    /// A shard goes on growing without this node, which had better not lead it.
    fn hand_over_growth(&mut self, cx: &mut Context, shard: ShardId, now: Now) {
        let Some(replica) = self.replicas.get(shard) else { return };
        let has_room = |id: &ReplicaId| {
            let peer = replica.node_of(*id).and_then(|node| cx.peers.map.get(&node));
            peer.is_some_and(|peer| peer.rooms.disk == Room::Ample)
        };
        let mut wanted = replica.raft.configuration().members();
        wanted.retain(has_room);
        self.hand_over(cx, shard, |id| wanted.contains(&id), now);
    }
}

/// How many nodes have their data on the file system `place`, this one included.
fn neighbours(cx: &Context, place: u64) -> u64 {
    let there = |peer: &&crate::transport::peers::Peer| place != 0 && peer.place == place;
    1 + cx.peers.map.values().filter(there).count() as u64
}

#[cfg(test)]
mod tests;
