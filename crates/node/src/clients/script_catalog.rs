//! The scripts and functions that a node knows, and the lookup of a call's text.
//!
//! Shard 0 stores function libraries and the scripts of `SCRIPT LOAD` as documents, and every node
//! reads them from its own replica. The scripts that clients send with `EVAL` stay in a cache of
//! the node. [`super::scripts`] runs the calls.

use std::collections::{BTreeMap, VecDeque};

use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::functions::{Functions, library_code, loaded_script, script_flushes};
use flotilla_kv::scripts::ScriptCall;
use flotilla_kv::{Args, ArgsBuf, DocumentKind, Documents};
use flotilla_lua::{Flags, sha1, sha1_hex};
use flotilla_resp::encode;
use flotilla_shard::META;

use crate::clients::Clients;
use crate::clients::callers::OpenRequests;
use crate::clients::requests::queue::{ReplyTo, RequestKind, Submission};
use crate::context::Context;
use crate::event::ConnId;
use crate::shards::Shards;

/// The size of the node's script cache, bytes. The oldest scripts are evicted first.
const CACHE_BYTES_MAX: usize = 64 << 20;

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
const NO_FUNCTION: &str = "ERR Function not found";

/// A node's scripts and functions.
#[derive(Debug, Default)]
pub(crate) struct ScriptCatalog {
    /// The scripts that clients have sent, by hexadecimal SHA-1.
    texts: BTreeMap<String, Vec<u8>>,
    /// Their SHA-1s, oldest first.
    order: VecDeque<String>,
    bytes: usize,
    /// The cluster's count of script flushes; a change clears the cache.
    flushes: u64,
    functions: Functions,
    /// Clients that called a script which this node lacks but the cluster may have.
    missing: BTreeMap<ConnId, ScriptLookup>,
    /// The version requests sent to the meta shard for these clients, by number.
    asked: BTreeMap<u64, ConnId>,
}

/// The state of the lookup of a script that this node lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ScriptLookup {
    /// The node has asked the meta shard for the versions of functions and scripts.
    Requested,
    /// The meta shard's versions. A script still missing at these versions does not exist.
    Known(u64, u64),
}

/// Why a script cannot start.
pub(crate) enum ScriptPlanError {
    /// The script is rejected with this reply.
    Refused(Vec<u8>),
    /// This node lacks the script. The text is the error if the cluster lacks it too.
    Unknown(&'static str),
}

impl ScriptCatalog {
    /// Caches a script that a client has sent.
    pub(crate) fn add(&mut self, text: &[u8]) {
        let name = sha1_hex(text);
        if self.texts.insert(name.clone(), text.to_vec()).is_none() {
            self.order.push_back(name);
            self.bytes += text.len();
        }
        while self.bytes > CACHE_BYTES_MAX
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
        let own = self.texts.get(name).map(Vec::as_slice);
        own.or_else(|| loaded_script(documents?, name))
    }

    /// Resolves a client's command into a call with the script's text.
    pub(crate) fn call<'a>(
        &'a self,
        documents: Option<&'a Documents>,
        args: Args<'a>,
    ) -> Result<(ScriptCall<'a>, Flags), ScriptPlanError> {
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
            flags = function.flags;
            call =
                ScriptCall { sha1, text: code, function: function_name, ..ScriptCall::default() };
        } else {
            let text = if name.starts_with(b"evalsha") {
                let digits = String::from_utf8_lossy(first).to_ascii_lowercase();
                self.text(documents, &digits).ok_or(ScriptPlanError::Unknown(NO_SCRIPT))?
            } else {
                first
            };
            let found = Flags::of(text);
            let found = found.map_err(|text| ScriptPlanError::refused(&text))?;
            let writes = found.is_some_and(|flags| !flags.no_writes);
            flags = Flags { no_writes: !writes, ..found.unwrap_or_default() };
            call = ScriptCall { sha1: sha1(text), text: Some(text), ..ScriptCall::default() };
        }
        if is_read_only && !flags.no_writes {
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

/// The documents in this node's replica of the meta shard.
pub(crate) fn documents(shards: &Shards) -> Option<&Documents> {
    shards.replicas.get(META)?.machine()?.documents()
}

impl Clients {
    /// Whether the client must wait until this node has caught up with the meta shard, because the
    /// missing script or function may still be replicating.
    pub(crate) fn waits_for_meta(
        &mut self,
        cx: &mut Context,
        shards: &Shards,
        conn: ConnId,
    ) -> bool {
        let versions = versions(documents(shards));
        match self.catalog.missing.get(&conn) {
            Some(ScriptLookup::Known(functions, scripts))
                if versions.0 >= *functions && versions.1 >= *scripts =>
            {
                self.catalog.missing.remove(&conn);
                return false;
            }
            Some(_) => return true,
            None => {}
        }
        self.catalog.missing.insert(conn, ScriptLookup::Requested);
        self.last_seq += 1;
        let (number, shard) = (self.last_seq, META);
        self.catalog.asked.insert(number, conn);
        if let Some(queue) = self.queues.get_mut(META) {
            let args = ArgsBuf::from_slices(&[b"FLOTILLA", b"VERSIONS"]);
            let reply_to = ReplyTo::Transaction { number, shard, part: 0 };
            let deadline = cx.request_deadline();
            let submission =
                Submission { slot: WHOLE_SHARD, joined: false, args, reply_to, deadline };
            queue.submit(
                RequestKind::Read,
                submission,
                &mut OpenRequests::default(),
                &mut self.last_seq,
            );
        }
        true
    }

    /// Handles the meta shard's reply or error for a version request. Returns false if `number` is
    /// no such request.
    pub(crate) fn take_versions(&mut self, number: u64, reply: &[u8]) -> bool {
        let Some(conn) = self.catalog.asked.remove(&number) else { return false };
        let known = versions_in(reply)
            .map(|[functions, scripts, _]| ScriptLookup::Known(functions, scripts));
        // If the meta shard is unreachable, the node uses its local state.
        let known = known.unwrap_or(ScriptLookup::Known(0, 0));
        if let Some(missing) = self.catalog.missing.get_mut(&conn) {
            *missing = known;
        }
        self.ready.insert(conn);
        true
    }

    /// Resumes the clients for which this node has caught up with the meta shard.
    pub(crate) fn wake_for_scripts(&mut self, shards: &Shards) {
        if self.catalog.missing.is_empty() {
            return;
        }
        let (functions, scripts) = versions(documents(shards));
        let callers = &self.callers;
        self.catalog.missing.retain(|conn, _| callers.get(*conn).is_some());
        for (conn, missing) in &self.catalog.missing {
            if let ScriptLookup::Known(wanted, others) = missing
                && functions >= *wanted
                && scripts >= *others
            {
                self.ready.insert(*conn);
            }
        }
    }
}

/// The versions of functions and scripts in this node's replica.
fn versions(documents: Option<&Documents>) -> (u64, u64) {
    let version = |kind| documents.map_or(0, |documents| documents.version(kind));
    (version(DocumentKind::Functions), version(DocumentKind::Scripts))
}

/// Parses the meta shard's versions of functions, scripts and users.
pub(crate) fn versions_in(reply: &[u8]) -> Option<[u64; 3]> {
    let text = str::from_utf8(reply).ok()?.strip_prefix('+')?;
    let mut numbers = text.trim_end().split(' ').map(|number| number.parse().ok());
    Some([numbers.next()??, numbers.next()??, numbers.next()??])
}
