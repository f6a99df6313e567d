//! Eviction on a node that is a cluster of its own.

use super::*;

#[test]
fn a_small_demand_leaves_its_room_to_the_others() {
    assert_eq!(fair_share(vec![100, 10, 100], 90), 40);
    assert_eq!(fair_share(vec![10, 20], 90), 50);
    assert_eq!(fair_share(Vec::new(), 90), 0);
}
