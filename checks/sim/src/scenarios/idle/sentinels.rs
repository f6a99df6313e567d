//! The sentinels name one running master, through that master's failure and return (P29).

use flotilla_node::PortKind;
use flotilla_resp::Value;

use super::{Conversation, Stage, has_settled};
use crate::clock::{Micros, SECOND};
use crate::wait::await_step;
use crate::world::World;

const AGREED_WITHIN: Micros = 5 * SECOND;

pub(super) fn fail_over_and_return(world: &mut World, _: &Stage) -> Result<(), String> {
    let mut all = [0, 1, 2];
    all.rotate_left(world.cluster.random.position(3));
    let master = await_master(world, &all)?;
    let others = world.cluster.all_but(master);
    world.cluster.power_off(master);
    await_master(world, &others)?;
    world.cluster.power_on(master);
    await_step(world, "the former master is back", has_settled)?;
    await_master(world, &all).map(drop)
}

/// Waits until the sentinels of these machines name the same one of them.
fn await_master(world: &mut World, machines: &[usize]) -> Result<usize, String> {
    let until = world.now() + AGREED_WITHIN;
    let open = |at: &usize| Conversation::open_port(world, *at, PortKind::Sentinel);
    let sentinels = machines.iter().map(open).collect::<Result<Vec<_>, _>>()?;
    loop {
        let named = sentinels.iter().map(|sentinel| named_master(world, *sentinel));
        let named = named.collect::<Result<Vec<_>, _>>()?;
        if let Some(master) = machines.iter().find(|at| named.iter().all(|it| *it == Some(**at))) {
            return Ok(*master);
        }
        if world.now() >= until {
            return Err(format!("the sentinels of the machines {machines:?} name {named:?}"));
        }
        world.run_for(SECOND / 10)?;
    }
}

fn named_master(world: &mut World, sentinel: Conversation) -> Result<Option<usize>, String> {
    sentinel.send(world, &[&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"]]);
    let Some(Value::Array(parts)) = sentinel.replies(world)?.pop() else { return Ok(None) };
    let address = parts.iter().filter_map(Value::as_bytes).collect::<Vec<_>>().join(&b':');
    Ok(world.cluster.hosts.addresses.iter().position(|it| it.as_bytes() == address))
}
