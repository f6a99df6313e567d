//! The replies of a node that has no link to a running leader.

use flotilla_shard::ShardId;

use super::world_of_one_shard;
use crate::clock::SECOND;
use crate::faults::network::reset_link;
use crate::scenarios::conversation::Conversation;
use crate::wait::await_leader;

#[test]
fn a_kill_is_uncertain_while_the_leader_is_out_of_reach() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let leader = await_leader(world, ShardId(1))?;
    let follower = (leader + 1) % 3;
    // The cut has one direction, so that the reset reaches the follower.
    for (cut, expected) in
        [(Some((follower, leader)), "UNCERTAIN this node has no link to node"), (None, "NOTBUSY")]
    {
        world.cluster.set_cut(cut);
        reset_link(&mut world.cluster, leader, follower);
        world.run_for(8 * SECOND)?;
        for family in ["SCRIPT", "FUNCTION"] {
            let killer = Conversation::open(world, follower)?;
            killer.send(world, &[&[family, "KILL"]]);
            let replies = killer.replies(world)?;
            assert!(
                replies[0].as_error().is_some_and(|it| it.starts_with(expected)),
                "{replies:?}"
            );
        }
    }
    Ok(())
}
