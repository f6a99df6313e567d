//! Searches a shard's keys without an index, as the oracle of tests and of the simulator.

use flotilla_resp::{Value, parse_value};
use flotilla_search::{Document, Documents, Request, Verb, reply_without_index};

use super::Round;
use super::live_documents::LiveDocuments;
use super::searching::error_reply;
use crate::args::Args;
use crate::keyspace::Keyspace;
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
                Document::Json(text) => texts.push((key.to_vec(), text.to_vec())),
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
    /// Compares this machine's reply to a query with a search without the index. Skips a reply
    /// that has no rows, or that depends on other shards.
    #[doc(hidden)]
    pub fn audit_search(&self, args: Args<'_>, reply: &[u8]) -> Result<(), String> {
        let Ok(Some((Value::Bulk(part), _))) = parse_value(reply) else { return Ok(()) };
        let Ok(open) = self.open_query(args) else { return Ok(()) };
        if open.query.verb == Verb::Info || open.query.round != Round::Part(None) {
            return Ok(());
        }
        let mut found = Vec::new();
        if let Err(error) = open.request.merge(&[&part], false, &mut found) {
            found = error_reply(&error);
        }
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
