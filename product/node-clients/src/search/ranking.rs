//! Lets a search rank its matches by the counts of words of the same cut (P39, P40).
//!
//! All shards must score by the sums of their statistics. So such a search reads each shard twice
//! at one barrier: first the statistics, and then the matches.

use flotilla_kv::ArgsBuf;
use flotilla_kv::indexes::Batch;
use flotilla_node_coordinator::cut::Sequel;
use flotilla_node_requests::shard_reply::bulk_in;
use flotilla_search::{Format, Gathered};
use flotilla_shard::ShardId;

use super::Member;
use super::member::read_of;
use super::merge::parts_at;

/// The commands of a round, some of which lack their statistics.
#[derive(Debug)]
pub(super) struct Ranking {
    pub(super) members: Vec<Member>,
    pub(super) work_max: u64,
}

impl Sequel for Ranking {
    fn requests(&self, replies: &[(ShardId, Vec<u8>)]) -> Option<Vec<ArgsBuf>> {
        let mut members = self.members.clone();
        add_statistics(members.iter_mut(), replies)?;
        let read = |position| read_of(members.iter(), position, self.work_max);
        Some((0..replies.len()).map(read).collect())
    }
}

/// Gives the commands that lack statistics those in the shards' replies. Returns `None` if a shard
/// was not ready, or has sent an error.
pub(super) fn add_statistics<'a>(
    members: impl Iterator<Item = &'a mut Member>,
    replies: &[(ShardId, Vec<u8>)],
) -> Option<()> {
    let answers = replies.iter().map(|(_, reply)| Batch::answers_in(bulk_in(reply)?));
    let answers: Vec<_> = answers.collect::<Option<_>>()?;
    for (position, member) in members.filter(|it| it.gatherer.needs_statistics()).enumerate() {
        let parts = parts_at(&answers, position).ok()?;
        let gathered = member.gatherer.gather(&parts, Format::default(), u64::MAX).ok()?;
        let Gathered::Again(gatherer) = gathered else { return None };
        member.gatherer = *gatherer;
    }
    Some(())
}
