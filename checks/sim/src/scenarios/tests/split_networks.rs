//! A change of users or functions holds on both sides of a split network, or is uncertain.

use flotilla_shard::ShardId;

use super::family_with;
use crate::clock::SECOND;
use crate::cluster::Cluster;
use crate::family::LOCKS;
use crate::features::Features;
use crate::layout::{local, position};
use crate::scenarios::conversation::{Conversation, key_in};
use crate::wait::await_step;
use crate::world::World;

#[test]
fn change_is_uncertain_while_a_cut_off_shard_serves() -> Result<(), String> {
    let mut config = family_with(LOCKS, 1, Features::NONE);
    config.layout = local(6, 2, 3);
    config.split_percent = 0;
    config.workload.plain_clients = 0;
    config.workload.cluster_clients = 0;
    config.workload.has_workers = false;
    let world = &mut World::new(1, config, None);
    await_step(world, "the cluster is founded", Cluster::is_intact)?;
    world.run_for(SECOND)?;
    let members = world.cluster.newest_members().ok_or("the cluster has no map")?;
    let away: Vec<usize> =
        members.voters_of(ShardId(2))[..2].iter().copied().map(position).collect();
    let rest: Vec<usize> = (0..6).filter(|at| !away.contains(at)).collect();
    let operator = Conversation::open(world, rest[0])?;
    operator.ask(world, &[&["ACL", "SETUSER", "ann", "on", ">secret", "~*", "+@all"]])?;

    let pairs = away.iter().flat_map(|one| rest.iter().map(|other| (*one, *other)));
    world.cluster.set_cut(pairs.flat_map(|(one, other)| [(one, other), (other, one)]));
    world.run_for(2 * SECOND)?;
    let changes: [&[&str]; 2] = [&["ACL", "DELUSER", "ann"], &["SCRIPT", "LOAD", "return 1"]];
    for change in changes {
        operator.send(world, &[change]);
        let reply = operator.replies(world)?.remove(0);
        assert!(reply.as_error().is_some_and(|it| it.starts_with("UNCERTAIN")), "{reply:?}");
    }
    let ann = Conversation::open(world, away[0])?;
    let key = key_in(world, ShardId(2), "key");
    ann.ask(world, &[&["AUTH", "ann", "secret"], &["SET", &key, "x"]])?;
    ann.hang_up(world);

    world.cluster.set_cut([]);
    operator.ask(world, &changes)?;
    let ann = Conversation::open(world, away[0])?;
    let refusal = ann.ask(world, &[&["AUTH", "ann", "secret"]]).expect_err("the user is deleted");
    assert!(refusal.contains("WRONGPASS"), "{refusal}");
    Ok(())
}
