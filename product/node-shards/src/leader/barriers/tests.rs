use flotilla_kv::ArgsBuf;
use flotilla_kv::entry::WHOLE_SHARD;

use super::*;
use crate::cut::Reply;

const HOLD_MICROS: u64 = 100_000;

/// A leader's barriers, with a log that ends at index 9 and has writes to propose.
struct Rig {
    barriers: Barriers,
    replies: Replies,
    log: LogState,
}

impl Rig {
    fn new() -> Self {
        let last = Index(9);
        let log = LogState { last, committed: last, applied: last, has_proposals: true };
        Self { barriers: Barriers::default(), replies: Replies::default(), log }
    }

    fn begin(&mut self, node: u32) {
        let id = BarrierId { term: 1, serial: node.into() };
        let answers = &mut Answers { shard: ShardId(1), replies: &mut self.replies };
        self.barriers.on_begin(request(node), 1, HOLD_MICROS, id, answers);
    }

    /// The nodes that get a reply at their barrier at this time.
    fn advance(&mut self, micros: u64) -> Vec<u32> {
        let answers = &mut Answers { shard: ShardId(1), replies: &mut self.replies };
        self.barriers.advance(self.log, Time(micros), answers);
        let Replies { items, bytes, .. } = std::mem::take(&mut self.replies);
        let is_at_barrier = |answer: &ShardAnswer| {
            let ShardAnswer::Read { reply: Some(range), .. } = answer else { return false };
            matches!(Reply::decode(&bytes[range.clone()]), Reply::AtBarrier(..))
        };
        let answered = items.iter().filter(|(.., answer)| is_at_barrier(answer));
        answered.map(|(_, origin, _)| origin.node).collect()
    }

    fn release(&mut self, node: u32) -> bool {
        self.barriers.release(request(node).origin, 1)
    }
}

fn request(node: u32) -> LeaderRead {
    LeaderRead {
        origin: Origin { node, incarnation: 1, nonce: 1, lane: 0 },
        epoch: 1,
        id: 1,
        slot: WHOLE_SHARD,
        generation: 0,
        after_writes: false,
        is_alone: true,
        joined: false,
        sender: 0,
        args: ArgsBuf::from_slices(&[b"cut"]),
        before: 0,
        behind: None,
        confirming_term: None,
    }
}

#[test]
fn begin_is_answered_once_the_barrier_is_committed() {
    let mut rig = Rig::new();
    rig.log.committed = Index(8);
    rig.log.applied = Index(7);
    rig.begin(1);
    assert_eq!(rig.advance(0), [0; 0]);
    assert!(rig.barriers.hold_writes());
    rig.log.committed = Index(9);
    assert_eq!(rig.advance(10), [1]);
    assert!(rig.release(1));
    assert!(!rig.barriers.hold_writes());
    assert_eq!(rig.barriers.pinned_index(), Some(Index(9)), "the table has yet to reach it");
}

#[test]
fn barrier_waits_for_held_writes_unless_its_node_has_a_lower_id() {
    let mut rig = Rig::new();
    rig.begin(2);
    assert_eq!(rig.advance(0), [2]);
    rig.begin(3);
    assert_eq!(rig.advance(0), [0; 0]);
    rig.begin(1);
    assert_eq!(rig.advance(0), [3, 1]);
}

#[test]
fn writers_get_a_gap_after_a_hold() {
    let mut rig = Rig::new();
    rig.log.committed = Index(8);
    rig.begin(1);
    rig.advance(0);
    rig.begin(2);
    rig.log.committed = Index(9);
    assert_eq!(rig.advance(1_000), [1]);
    rig.release(1);
    assert_eq!(rig.advance(1_500), [0; 0]);
    assert_eq!(rig.barriers.deadline(), Time(3_500));
    assert_eq!(rig.advance(3_500), [2]);
}

#[test]
fn barrier_that_has_expired_or_met_a_proposal_cannot_be_released() {
    let mut rig = Rig::new();
    rig.begin(1);
    rig.advance(0);
    rig.advance(HOLD_MICROS);
    assert!(!rig.release(1));

    rig.begin(2);
    assert_eq!(rig.advance(HOLD_MICROS), [2]);
    rig.log.last = Index(10);
    rig.advance(HOLD_MICROS);
    assert!(!rig.release(2));
}
