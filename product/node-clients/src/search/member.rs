//! A *member*: one search command among those that read the shards together, alone or in a
//! transaction.
//!
//! The client's node parses the command to learn which rounds it needs, and how to merge the
//! shards' replies; the crate `search` has that logic, in the [`Gatherer`]. Each shard gets the
//! command's words, and parses them again. `rounds.rs` sends the queries.
//!
//! Invariant: a query names its index by the id of the definition under which the command was
//! parsed. An id is never used again, so no shard answers from another index of the same name.

use flotilla_kv::ArgsBuf;
use flotilla_kv::index_catalog::{Catalog, NamedIndex};
use flotilla_kv::indexes::{Batch, Query, guarded};
use flotilla_kv::rare::{Limit, may_panic};
use flotilla_node_base::facts::Facts;
use flotilla_search::{Error, Gatherer, Request, Verb};

/// A shard loads all its hits at once if their documents have at most this size together, although
/// other shards may have better hits. Another round would cost more.
const EAGER_BYTES: usize = 128 << 10;

/// A parsed command, with the state of its rounds.
#[derive(Clone, Debug)]
pub struct Member {
    pub(super) index: NamedIndex,
    verb: Verb,
    /// The arguments from the index's name on.
    pub(super) words: Vec<Vec<u8>>,
    /// Decides what the next round fetches, and merges the shards' replies.
    pub gatherer: Gatherer,
}

impl Member {
    /// Parses a command. `options` follow the index's name. A panic of the parser becomes an error.
    pub fn parse(
        facts: &Facts,
        index: &NamedIndex,
        verb: Verb,
        options: &[&[u8]],
    ) -> Result<Self, Error> {
        // The index's own name replaces an alias.
        let words = [&[&index.name[..]], options].concat();
        let mut request = guarded(|| {
            may_panic();
            Request::parse(verb, &index.definition, &words)
        })??;
        request.allow_work(facts.cluster_settings.search_work_max);
        // The simulator may shrink this limit to 0.
        let eager_bytes = Limit::EagerBytes.of(EAGER_BYTES, 0);
        Ok(Self {
            index: index.clone(),
            verb,
            words: words.into_iter().map(<[u8]>::to_vec).collect(),
            gatherer: Gatherer::new(request, facts.data_shards.len(), eager_bytes),
        })
    }

    /// The next round's query for the shard at this position among the data shards.
    fn query(&self, position: usize) -> Query<'_> {
        Query {
            index: self.index.id,
            verb: self.verb,
            fetch: self.gatherer.fetch(position),
            statistics: self.gatherer.statistics(),
            words: self.words.iter().map(Vec::as_slice).collect(),
        }
    }

    /// Whether the index still has the definition under which the command was parsed.
    pub(super) fn is_defined(&self, catalog: &Catalog) -> bool {
        catalog.find(&self.index.name).is_some_and(|index| index.id == self.index.id)
    }
}

/// The read that asks the shard at this position for the next round of these commands.
pub(super) fn read_of<'a>(
    members: impl Iterator<Item = &'a Member>,
    position: usize,
    work_max: u64,
) -> ArgsBuf {
    Batch { queries: members.map(|member| member.query(position)).collect(), work_max }.encode()
}
