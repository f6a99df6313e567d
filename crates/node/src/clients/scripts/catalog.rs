//! The scripts and functions that a node knows, and the lookup of a call's text.
//!
//! Shard 0 stores function libraries and the scripts of `SCRIPT LOAD` as documents, and every node
//! reads them from its own replica. The scripts that clients send with `EVAL` stay in a cache of
//! the node. [`super::scripts`] runs the calls.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use flotilla_kv::command::Spec;
use flotilla_kv::functions::{
    Functions, documents_after, library_code, loaded_script, script_flushes,
};
use flotilla_kv::scripts::ScriptCall;
use flotilla_kv::{Args, DocumentKind, Documents};
use flotilla_lua::{Flags, sha1, sha1_hex};
use flotilla_resp::encode;
use flotilla_shard::LEVEL_2;

use crate::clients::Clients;
pub(crate) use crate::clients::documents::documents;
use crate::clients::documents::{version_in, version_of};
use crate::context::Context;
use crate::event::ConnId;
use crate::limits::SCRIPT_CACHE_BYTES_MAX;
use crate::shards::Shards;

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
const NO_FUNCTION: &str = "ERR Function not found";

/// A node's scripts and functions.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScriptCatalog {
    /// The scripts that clients have sent, by hexadecimal SHA-1.
    texts: BTreeMap<String, Arc<[u8]>>,
    /// Their SHA-1s, oldest first.
    order: VecDeque<String>,
    bytes: usize,
    /// The cluster's count of script flushes; a change clears the cache.
    flushes: u64,
    functions: Functions,
    /// Clients that called a script which this node lacks but the cluster may have.
    missing: BTreeMap<ConnId, ScriptLookup>,
}

/// The state of the lookup of a script that this node lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScriptLookup {
    /// The node has asked the meta shard for the version of the documents, under this number.
    Requested(u64),
    /// The meta shard's version. A script still missing at this version does not exist.
    Known(u64),
}

impl ScriptLookup {
    fn is_done(self, shards: &Shards) -> bool {
        matches!(self, Self::Known(version) if documents(shards).map_or(0, version_of) >= version)
    }
}

/// Why a script cannot start.
pub(crate) enum ScriptPlanError {
    /// The script is rejected with this reply.
    Refused(Vec<u8>),
    /// This node lacks the script. The text is the error if the cluster lacks it too.
    Unknown(&'static str),
}

impl ScriptCatalog {
    /// Caches the text of a script, if the command has one.
    pub(crate) fn add_sent(&mut self, spec: &Spec, args: Args<'_>) {
        let text = match spec.name {
            "eval" | "eval_ro" => args.get(1).unwrap_or_default(),
            "script|load" => args.get(2).unwrap_or_default(),
            _ => return,
        };
        let name = sha1_hex(text);
        if self.texts.insert(name.clone(), text.into()).is_none() {
            self.order.push_back(name);
            self.bytes += text.len();
        }
        while self.bytes > SCRIPT_CACHE_BYTES_MAX
            && self.order.len() > 1
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.texts.remove(&oldest).map_or(0, |text| text.len());
        }
    }

    /// Applies the meta shard's function libraries and script flushes.
    pub(crate) fn refresh(&mut self, documents: Option<&Documents>) {
        let Some(documents) = documents else { return };
        self.functions.refresh(documents);
        let flushes = script_flushes(documents);
        if self.flushes != flushes {
            self.flushes = flushes;
            (self.texts, self.order, self.bytes) = (BTreeMap::new(), VecDeque::new(), 0);
        }
    }

    fn text<'a>(&'a self, documents: Option<&'a Documents>, name: &str) -> Option<&'a [u8]> {
        let own = self.texts.get(name).map(|text| &text[..]);
        own.or_else(|| loaded_script(documents?, name))
    }

    /// Resolves a client's command into a call with the script's text. A script without a shebang
    /// has no flags.
    pub(crate) fn call<'a>(
        &'a self,
        documents: Option<&'a Documents>,
        args: Args<'a>,
    ) -> Result<(ScriptCall<'a>, Option<Flags>), ScriptPlanError> {
        let mut words = args.iter();
        let name = words.next().unwrap_or_default().to_ascii_lowercase();
        let first = words.next().unwrap_or_default();
        let is_read_only = name.ends_with(b"_ro");
        let (mut call, flags);
        if name.starts_with(b"fcall") {
            let function =
                self.functions.get(first).ok_or(ScriptPlanError::Unknown(NO_FUNCTION))?;
            let code = documents.and_then(|it| library_code(it, &function.library));
            let (sha1, function_name) = (function.sha1, Some(function.name.as_str()));
            flags = Some(function.flags);
            call =
                ScriptCall { sha1, text: code, function: function_name, ..ScriptCall::default() };
        } else {
            let (text, sha1) = if name.starts_with(b"evalsha") {
                let digits = String::from_utf8_lossy(first).to_ascii_lowercase();
                let found = self.text(documents, &digits).zip(sha1_of_digits(&digits));
                found.ok_or(ScriptPlanError::Unknown(NO_SCRIPT))?
            } else {
                (first, sha1(first))
            };
            flags = Flags::of(text).map_err(|text| ScriptPlanError::refused(&text))?;
            call = ScriptCall { sha1, text: Some(text), ..ScriptCall::default() };
        }
        if is_read_only && flags.is_some_and(|flags| !flags.no_writes) {
            return Err(ScriptPlanError::refused(
                "ERR Can not execute a script with write flag using *_ro command.",
            ));
        }
        let count = args.get(2).and_then(|count| str::from_utf8(count).ok()?.parse().ok());
        let rest: Vec<&[u8]> = args.iter().skip(3).collect();
        let (keys, rest) = rest.split_at(count.unwrap_or(0).min(rest.len()));
        (call.keys, call.args, call.is_read_only) = (keys.to_vec(), rest.to_vec(), is_read_only);
        Ok((call, flags))
    }

    /// The number of scripts, functions and libraries.
    pub(crate) fn counts(&self, shards: &Shards) -> [usize; 3] {
        let Some(documents) = documents(shards) else { return [self.texts.len(), 0, 0] };
        let names =
            documents.iter(DocumentKind::Scripts).filter_map(|it| str::from_utf8(it.0).ok());
        let is_other = |name: &&str| {
            !self.texts.contains_key(*name) && loaded_script(documents, name).is_some()
        };
        let libraries = documents.iter(DocumentKind::Functions).count();
        [self.texts.len() + names.filter(is_other).count(), self.functions.count(), libraries]
    }

    /// Ends a client's lookup of a script.
    pub(crate) fn end_lookup(&mut self, conn: ConnId) {
        self.missing.remove(&conn);
    }

    /// Answers the node-local subcommands of `SCRIPT` and `FUNCTION`.
    pub(crate) fn answer(
        &mut self,
        shards: &Shards,
        verb: &str,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) {
        if verb != "exists" {
            return encode::error(out, b"NOTBUSY No scripts in execution right now.");
        }
        let documents = documents(shards);
        self.refresh(documents);
        encode::array_header(out, args.len() - 2);
        for name in args.iter().skip(2) {
            let name = String::from_utf8_lossy(name).to_ascii_lowercase();
            encode::integer(out, i64::from(self.text(documents, &name).is_some()));
        }
    }
}

/// The scripts and functions as the commands of a transaction so far will leave them.
#[derive(Debug)]
pub(crate) struct Preview {
    catalog: ScriptCatalog,
    documents: Documents,
}

impl Preview {
    /// Begins with the node's present scripts and functions.
    pub(crate) fn new(catalog: &ScriptCatalog, shards: &Shards) -> Self {
        Self { catalog: catalog.clone(), documents: documents(shards).cloned().unwrap_or_default() }
    }

    /// Applies a queued command of the meta shard.
    pub(crate) fn apply(&mut self, args: Args<'_>, level: u8) {
        self.documents = documents_after(std::mem::take(&mut self.documents), args, level);
        self.catalog.refresh(Some(&self.documents));
    }

    /// Like [`ScriptCatalog::call`]. Later calls can name a script that is sent with its text.
    pub(crate) fn call<'a>(
        &'a mut self,
        spec: &Spec,
        args: Args<'a>,
    ) -> Result<(ScriptCall<'a>, Option<Flags>), ScriptPlanError> {
        self.catalog.add_sent(spec, args);
        self.catalog.call(Some(&self.documents), args)
    }
}

impl ScriptPlanError {
    /// Rejects a script with this error.
    pub(crate) fn refused(text: &str) -> Self {
        let mut reply = Vec::new();
        encode::error(&mut reply, text);
        Self::Refused(reply)
    }

    /// The reply that the client gets.
    pub(crate) fn into_reply(self) -> Vec<u8> {
        match self {
            Self::Refused(reply) => reply,
            Self::Unknown(text) => format!("-{text}\r\n").into_bytes(),
        }
    }
}

/// Parses the 40 hexadecimal digits of a SHA-1.
fn sha1_of_digits(digits: &str) -> Option<[u8; 20]> {
    hex::FromHex::from_hex(digits).ok()
}

impl Clients {
    /// Whether the client must wait until this node has caught up with the meta shard. Without
    /// leases, a script or function that this node lacks may still be replicating.
    pub(crate) fn waits_for_meta(&mut self, cx: &Context, shards: &Shards, conn: ConnId) -> bool {
        match self.catalog.missing.get(&conn) {
            Some(lookup) if lookup.is_done(shards) => {
                self.catalog.missing.remove(&conn);
                false
            }
            None if cx.level >= LEVEL_2 => false,
            None => {
                let number = self.read_version(cx);
                self.catalog.missing.insert(conn, ScriptLookup::Requested(number));
                true
            }
            Some(_) => true,
        }
    }

    /// Handles the meta shard's reply to a lookup. Returns false for any other reply.
    pub(crate) fn on_lookup_reply(&mut self, number: u64, reply: &[u8]) -> bool {
        let mut lookups = self.catalog.missing.values_mut();
        let Some(lookup) = lookups.find(|it| **it == ScriptLookup::Requested(number)) else {
            return false;
        };
        // If the meta shard is unreachable, the node uses its local state.
        *lookup = ScriptLookup::Known(version_in(reply).unwrap_or(0));
        true
    }

    /// Resumes the clients for which this node has caught up with the meta shard.
    pub(crate) fn wake_for_scripts(&mut self, shards: &Shards) {
        self.catalog.missing.retain(|conn, _| self.connections.get(*conn).is_some());
        for (conn, _) in self.catalog.missing.iter().filter(|(_, it)| it.is_done(shards)) {
            self.connections.wake(*conn);
        }
    }
}
