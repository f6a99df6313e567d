//! The pipelines of several nodes queue up at hot keys without a deadlock (P16).

use flotilla_resp::Value;
use flotilla_shard::ShardId;

use super::world_of_three_shards;
use crate::clock::MILLI;
use crate::scenarios::conversation::{Conversation, key_in};

const ROUNDS: i64 = 50;

#[test]
fn pipelines_of_all_nodes_share_hot_keys() -> Result<(), String> {
    let world = &mut world_of_three_shards()?;
    let keys = [1, 2, 3].map(|shard| key_in(world, ShardId(shard), "hot"));
    let commands = keys.each_ref().map(|key| ["INCR", key]);
    let pipeline: Vec<&[&str]> = commands.iter().cycle().take(7).map(|it| &it[..]).collect();
    let clients: Result<Vec<_>, _> = (0..6).map(|it| Conversation::open(world, it % 3)).collect();
    let clients = clients?;
    for _ in 0..ROUNDS {
        let began = world.now();
        for client in &clients {
            client.send(world, &pipeline);
        }
        for client in &clients {
            assert!(client.replies(world)?.iter().all(|reply| matches!(reply, Value::Integer(_))));
        }
        assert!(world.now() < began + 100 * MILLI, "{} µs", world.now() - began);
    }
    let last = clients[0].ask(world, &[&commands[1]])?;
    assert_eq!(last, [Value::Integer(ROUNDS * 6 * 2 + 1)]);
    Ok(())
}
