//! Indexes on hashes and JSON documents: schemas, queries, scores and the merge of shards.
