//! Searches a shard's keys without an index, as the oracle of tests and of the simulator.
//!
//! The oracle matches the query against each live key, and so shows an index that is stale or
//! wrong. No server calls this file: each search copies all documents.

use flotilla_resp::{Value, parse_value};
use flotilla_search::{Document, Documents, Gatherer, Request, Verb, reply_without_index};

use super::searching::{OpenQuery, Opened, error_reply};
use super::{Batch, Query};
use crate::args::Args;
use crate::keyspace::Keyspace;
use crate::live_documents::LiveDocuments;
use crate::machine::Machine;

impl Keyspace {
    /// The reply to a request from the keys that are live at `now_ms`, in the shape of RESP2.
    /// Copies all hashes and documents.
    fn search_without_index(&self, request: &Request, now_ms: u64) -> Vec<u8> {
        let live = LiveDocuments::new(self, now_ms);
        let mut hashes = Vec::new();
        let mut texts = Vec::new();
        self.keys(now_ms, &mut |key| {
            live.read(key, &mut |document| match document {
                Document::Hash(fields) => {
                    let fields = fields.iter().map(|(name, text)| (name.to_vec(), text.to_vec()));
                    hashes.push((key.to_vec(), fields.collect::<Vec<_>>()));
                }
                Document::Json(_) | Document::Pieces(_) => {
                    let text = document.json().expect("the document is JSON").root().text();
                    texts.push((key.to_vec(), text.into_owned()));
                }
            });
        });
        let hashes: Vec<_> = hashes.iter().map(|(key, fields)| (key, borrowed(fields))).collect();
        let hashes = hashes.iter().map(|(key, fields)| (&key[..], Document::Hash(fields)));
        let texts = texts.iter().map(|(key, text)| (&key[..], Document::Json(text)));
        let documents: Vec<_> = hashes.chain(texts).collect();
        let mut reply = Vec::new();
        match reply_without_index(request, &documents, false, &mut reply) {
            Ok(()) => reply,
            Err(error) => error_reply(&error),
        }
    }
}

impl Machine {
    /// Compares this machine's reply to a batch of queries with searches without the index. The
    /// machine must be in the state that gave the reply. The error describes a difference.
    pub fn audit_search(&self, args: Args<'_>, reply: &[u8]) -> Result<(), String> {
        // An error or a request to ask again has no parts to compare.
        let Ok(Some((Value::Bulk(bulk), _))) = parse_value(reply) else { return Ok(()) };
        let Ok(batch) = self.open_batch(args) else { return Ok(()) };
        let answers = Batch::answers_in(&bulk).ok_or("the reply is malformed")?;
        for (opened, answer) in batch.queries.iter().zip(answers) {
            if let (Opened::Query(open), Ok(part)) = (opened, answer) {
                self.audit_part(open, part)?;
            }
        }
        Ok(())
    }

    /// Compares one query's part. Skips a part that depends on the statistics of other shards, or
    /// that lacks a row of this shard's own page.
    fn audit_part(&self, open: &OpenQuery<'_>, part: &[u8]) -> Result<(), String> {
        let Query { verb, fetch, statistics, .. } = &open.query;
        if *verb == Verb::Info || statistics.is_some() {
            return Ok(());
        }
        let found = match Gatherer::audit(&open.request, fetch, part) {
            Ok(Some(reply)) => reply,
            Ok(None) => return Ok(()),
            Err(error) => error_reply(&error),
        };
        let live = self.state.keyspace.search_without_index(&open.request, self.clock_ms);
        if found == live {
            return Ok(());
        }
        Err(format!("the index has {}, and the keys {}", found.escape_ascii(), live.escape_ascii()))
    }
}

fn borrowed(fields: &[(Vec<u8>, Vec<u8>)]) -> Vec<(&[u8], &[u8])> {
    fields.iter().map(|(name, text)| (&name[..], &text[..])).collect()
}
