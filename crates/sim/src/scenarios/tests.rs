//! Runs the scenarios about calls over several shards by themselves.

use super::costs::{check_costs, quiet_world};
use super::delays::run_delays;
use crate::families::family_with;
use crate::family::LOCKS;
use crate::features::Features;

#[test]
fn bytes_between_nodes_do_not_grow_with_a_value_nor_commits_with_the_shards() {
    assert_eq!(check_costs(1, &family_with(LOCKS, 1, Features::NONE)), Ok(()));
}

#[test]
fn a_late_request_to_one_shard_breaks_neither_atomicity_nor_order() {
    let world = quiet_world(1, &family_with(LOCKS, 1, Features::NONE), 3);
    assert_eq!(world.and_then(|mut world| run_delays(&mut world)), Ok(3));
}
