//! Packs the commands of a large transaction into few requests. Each request costs work on the
//! event loops of all nodes, so one request for each command would stall them.
//!
//! A run of single-key commands for one database becomes one
//! [compound] command for each shard, which keeps the order of each
//! key's commands. Commands of different shards have no key in common, so their order does not
//! show. `mod.rs` calls this file while it plans `EXEC`.

use flotilla_kv::execute::compound;
use flotilla_kv::rare::Limit;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_coordinator::gather::Member;
use flotilla_node_requests::errors::NOT_SERVED;
use flotilla_node_requests::{Request, RequestList};
use flotilla_node_shards::Shards;
use flotilla_shard::{ShardId, SlotMap, slot_of};

use super::may_grow;
use crate::connection::Queued;

/// A transaction with fewer commands has a request for each.
pub const TRANSACTION_MIN: usize = 1_024;
/// A run with fewer commands is not packed.
const RUN_MIN: usize = 32;

/// The key of a command that can go into a compound. A denied or invalid command gets its error
/// from the node, and so ends a run.
fn key_of(Queued { spec, args, denied, .. }: &Queued) -> Option<&[u8]> {
    let is_valid = denied.is_none() && spec.argument_error(args.as_args()).is_none();
    if !is_valid {
        return None;
    }
    compound::key_of(spec, args.as_args())
}

/// The run with which `queued` begins, if that run is long enough for compounds. In the simulator,
/// two commands may be enough.
pub(super) fn leading_run(queued: &[Queued]) -> Option<&[Queued]> {
    let database = queued.first()?.args.as_args().database();
    let belongs = |it: &&Queued| key_of(it).is_some() && it.args.as_args().database() == database;
    queued
        .get(..queued.iter().take_while(belongs).count())
        .filter(|run| run.len() >= Limit::PackedCommands.of(RUN_MIN, 2))
}

/// Plans a run: returns its requests, and the member that puts their replies back in the order of
/// the commands. An `Err` is the reply that rejects the whole transaction.
#[expect(clippy::indexing_slicing, reason = "`part_of` holds positions in `compounds`")]
pub(super) fn plan_run(
    run: &[Queued],
    map: &SlotMap,
    shards: &Shards,
) -> Result<(RequestList, Member), Vec<u8>> {
    let is_write = run.iter().any(|queued| queued.spec.is_write());
    // The shard, the slot of the first key, and the arguments of each compound.
    let mut compounds = Vec::new();
    // For each command, the position of its compound.
    let mut parts = Vec::with_capacity(run.len());
    let mut part_of: SmallMap<ShardId, u16> = SmallMap::default();
    for Queued { spec, args, .. } in run {
        let args = args.as_args();
        let key = args.get(1).unwrap_or_default();
        let slot = slot_of(key);
        let shard = map.owner_in(slot, key).ok_or(NOT_SERVED)?;
        may_grow(shards, spec, args, [shard].into_iter())?;
        let part = *part_of.get_or_insert(shard, || {
            compounds.push((shard, slot.0, compound::begin(is_write, args.database())));
            (compounds.len() - 1) as u16
        });
        let (_, _, packed) = &mut compounds[usize::from(part)];
        compound::add(packed, key, args);
        parts.push(part);
    }
    let member = Member::Compounds(compounds.len(), parts);
    let requests =
        compounds.into_iter().map(|(shard, slot, args)| Request::whole(shard, slot, args));
    Ok((requests.collect(), member))
}
