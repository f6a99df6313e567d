//! The fast path of a transaction: each command goes whole to the same shard, and nothing is
//! watched.
//!
//! Such a transaction needs no plan. Its commands become joined requests, exactly as `multi.rs`
//! would make them. That file starts all other transactions, and each one that has to wait.

use flotilla_kv::command::Route;
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::gather::{Gather, Gathers};
use flotilla_node_io::Io;
use flotilla_node_requests::queue::Submission;
use flotilla_node_requests::{OpenRequests, ReplyTo, Requests};
use flotilla_shard::{ShardId, Slot, slot_of};
use smallvec::SmallVec;

use crate::connection::{Client, Connection, Queued};
use crate::dispatch::{FastPath, goes_whole_to_one_shard};
use crate::stats::Stats;
use crate::write_limits::WriteLimits;

/// A longer transaction is planned, which costs little beside its commands.
const COMMANDS_MAX: usize = 64;

/// The parts of the node that starting a transaction changes.
pub(crate) struct Starting<'a> {
    pub(crate) io: &'a mut Io,
    pub(crate) requests: &'a mut Requests,
    pub(crate) gathers: &'a mut Gathers,
    pub(crate) stats: &'a mut Stats,
}

/// The destination of a transaction.
struct Destination {
    shard: ShardId,
    /// The slot of each command.
    slots: SmallVec<Slot, 8>,
    is_write: bool,
    /// The length of all commands.
    bytes: usize,
}

impl FastPath<'_> {
    /// Starts a client's transaction at `EXEC`. Returns `None`, and changes nothing, if the
    /// transaction needs a plan or has to wait.
    #[inline(never)]
    pub(crate) fn start_transaction(
        &self,
        facts: &Facts,
        Starting { io, requests, gathers, stats }: Starting<'_>,
        limits: &WriteLimits,
        caller: &mut Connection<'_>,
    ) -> Option<()> {
        let Destination { shard, slots, is_write, bytes } =
            self.destination(facts, &caller.client)?;
        if caller.has_monitors() || caller.is_open_outside(shard) || !requests.admits(bytes) {
            return None;
        }
        let caller = &mut **caller;
        let open = caller.open.get_or_insert(shard, OpenRequests::default);
        let mut queue = requests.queue(shard)?;
        let kind = open.kind_of(is_write, false);
        let has_many_writes =
            u64::from(open.logged) * bytes as u64 >= limits.free_bytes(self.shards);
        if open.blocks(kind)
            || (is_write && has_many_writes)
            || queue.is_full(self.commands_max, self.bytes_max)
        {
            return None;
        }

        let client = &mut caller.client;
        let queued = client.take_queued();
        let count = queued.len();
        client.counters.inner_commands += count as u64;
        let place = client.next_place();
        let gather = Gather::of_plain_transaction(place, is_write, count);
        let gather = gathers.insert(gather.allowing(facts.reply_max()));
        for (part, (Queued { spec, args, .. }, slot)) in queued.iter().zip(slots).enumerate() {
            stats.commands.count(spec);
            stats.profile.on_start(client.sender(), spec, args.as_args());
            let submission = Submission {
                slot: slot.0,
                joined: part + 1 < count,
                args: io.pool.copy(args.as_args()),
                reply_to: ReplyTo::Part { conn: self.conn, gather, part },
                deadline: self.deadline,
            };
            queue.submit(kind, submission, open);
        }
        let exec = client.take_args(io.pool.command());
        client.defer_with_copy(exec, queued);
        Some(())
    }

    /// Finds the one shard of a transaction that may take the fast path.
    fn destination(&self, facts: &Facts, client: &Client) -> Option<Destination> {
        let map = facts.map.as_ref()?;
        let queued = client.queued().filter(|queued| queued.len() <= COMMANDS_MAX)?;
        if !client.has_plain_transaction() {
            return None;
        }
        let mut destination: Option<Destination> = None;
        for Queued { spec, args, denied, reply } in queued {
            let args = args.as_args();
            let is_plain = spec.route == Route::Keyed
                && denied.is_none()
                && reply.is_none()
                && client.may(spec, args)
                && spec.argument_error(args).is_none()
                && !spec.may_use_partners(args)
                && !self.shards.growth.may_refuse(spec, args)
                && goes_whole_to_one_shard(facts, spec, args);
            let key = args.first().filter(|_| is_plain)?;
            let slot = slot_of(key);
            let shard = map.owner_in(slot, key)?;
            let new = || Destination { shard, slots: SmallVec::new(), is_write: false, bytes: 0 };
            let known = destination.get_or_insert_with(new);
            if known.shard != shard {
                return None;
            }
            known.slots.push(slot);
            known.is_write |= spec.is_write();
            known.bytes += args.bytes().len();
        }
        destination
    }
}
