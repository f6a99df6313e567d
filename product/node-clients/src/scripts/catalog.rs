//! The scripts and functions that a node knows, and the resolution of a call into its script.
//!
//! The meta shard stores function libraries and the scripts of `SCRIPT LOAD` as metadata, and every
//! node reads them from its own replica. The scripts that clients send with `EVAL` stay in a cache
//! of the node.
//!
//! `plan.rs` resolves each call here, after a [`Catalog::refresh`] from the replica. The cache is
//! bounded, and drops its oldest scripts: a client of `EVALSHA` must expect `NOSCRIPT`, as in
//! Redis. `SCRIPT FLUSH` raises a count in the metadata, by which every node clears its cache.
//!
//! Invariant: `cache`, `names` and `order` have the same scripts, and `bytes` is the sum of their
//! lengths.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use flotilla_kv::command::{Flag, Role, Route, ScriptSource, Spec};
use flotilla_kv::functions::{Functions, library_code, script_flushes, shared_script};
use flotilla_kv::rare::Limit;
use flotilla_kv::scripts::{CallView, CallWords};
use flotilla_kv::{Args, Metadata, MetadataKind};
use flotilla_lua::{Flags, sha1};
use flotilla_node_base::limits::SCRIPT_CACHE_BYTES_MAX;
use flotilla_resp::{encode, parse_i64};

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
const NO_FUNCTION: &str = "ERR Function not found";
const MAY_WRITE: &str = "ERR Can not execute a script with write flag using *_ro command.";

type Sha1 = [u8; 20];

/// A node's scripts and functions.
#[derive(Clone, Debug, Default)]
pub(super) struct Catalog {
    /// The scripts that clients have sent, by their SHA-1s.
    cache: BTreeMap<Sha1, Arc<[u8]>>,
    /// Their SHA-1s by their texts. Comparing a text takes a fraction of the time of hashing it.
    names: BTreeMap<Arc<[u8]>, Sha1>,
    /// Their SHA-1s, oldest first.
    order: VecDeque<Sha1>,
    bytes: usize,
    /// The cluster's count of script flushes; a change clears the cache.
    flushes: u64,
    /// The functions of the stored libraries, by name.
    functions: Functions,
    /// The version of the metadata at the last refresh.
    version: Option<u64>,
}

/// The script or function that a call names. Outlasts a later deletion from the catalog.
#[derive(Debug)]
pub(super) struct Script {
    sha1: Sha1,
    /// The script's text, or the code of the function's library; `None` if the local replica lacks
    /// that library.
    text: Option<Text>,
    /// The function's name, as it was registered.
    function: Option<String>,
    /// Whether the command forbids writes, as `EVAL_RO` does.
    is_read_only: bool,
    /// The flags of a function, or of a script's shebang; `None` for a script without a shebang.
    pub(super) flags: Option<Flags>,
}

/// A script's text: the bytes from `start` on of a buffer that is shared with the cache or with the
/// metadata.
#[derive(Debug)]
struct Text {
    buffer: Arc<[u8]>,
    start: usize,
}

/// Why a script cannot start.
#[derive(Debug)]
pub(crate) enum ScriptError {
    /// The script is rejected with this reply.
    Refused(Vec<u8>),
    /// This node lacks the script. The text is the error if the cluster lacks it too.
    Unknown(&'static str),
}

impl Catalog {
    /// Caches the text of a script, if the command has one. Returns the text's SHA-1.
    pub(super) fn cache(&mut self, spec: &Spec, args: Args<'_>) -> Option<Sha1> {
        let text = match (spec.route, spec.role) {
            (Route::Script(ScriptSource::Text), _) => args.get(1).unwrap_or_default(),
            (_, Role::LoadScript) => args.get(2).unwrap_or_default(),
            _ => return None,
        };
        if let Some(name) = self.names.get(text) {
            return Some(*name);
        }
        let name = sha1(text);
        self.cache.entry(name).or_insert_with(|| {
            self.order.push_back(name);
            self.bytes += text.len();
            let text: Arc<[u8]> = text.into();
            self.names.insert(Arc::clone(&text), name);
            text
        });
        // The simulator may shrink the cache to the newest script.
        self.shrink(Limit::NodeScripts.of(SCRIPT_CACHE_BYTES_MAX, 0));
        Some(name)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Evicts the oldest scripts until the rest fits into `bytes_max`. The newest one stays, since
    /// its call is about to need it.
    pub(super) fn shrink(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max
            && self.order.len() > 1
            && let Some(oldest) = self.order.pop_front()
            && let Some(text) = self.cache.remove(&oldest)
        {
            self.bytes -= text.len();
            self.names.remove(&text);
        }
    }

    /// Applies the meta shard's function libraries and script flushes.
    pub(super) fn refresh(&mut self, metadata: Option<&Metadata>) {
        let Some(metadata) = metadata else { return };
        let version = Some(metadata.total_version());
        if std::mem::replace(&mut self.version, version) == version {
            return;
        }
        self.functions.refresh(metadata);
        let flushes = script_flushes(metadata);
        if self.flushes != flushes {
            self.flushes = flushes;
            self.names.clear();
            self.cache = BTreeMap::new();
            self.order = VecDeque::new();
            self.bytes = 0;
        }
    }

    /// Finds the script that a command calls. `sent` is the SHA-1 of the command's own text, if the
    /// caller knows that already.
    pub(super) fn resolve(
        &self,
        metadata: Option<&Metadata>,
        spec: &Spec,
        args: Args<'_>,
        sent: Option<Sha1>,
    ) -> Result<Script, ScriptError> {
        let first = args.get(1).unwrap_or_default();
        let mut script = match spec.route {
            Route::Script(ScriptSource::Function) => self.function(metadata, first)?,
            Route::Script(ScriptSource::Sha1) => {
                let (name, text) =
                    self.text(metadata, first).ok_or(ScriptError::Unknown(NO_SCRIPT))?;
                Script::new(name, text)?
            }
            _ => {
                let name = sent.unwrap_or_else(|| sha1(first));
                let buffer = self.cache.get(&name).map_or_else(|| first.into(), Arc::clone);
                Script::new(name, Text { buffer, start: 0 })?
            }
        };
        script.is_read_only = spec.has(Flag::ReadOnly);
        // As in Redis, a script without a shebang may start under `EVAL_RO`, and fails at a write.
        if script.is_read_only && script.flags.is_some_and(|flags| !flags.no_writes) {
            return Err(ScriptError::refused(MAY_WRITE));
        }
        Ok(script)
    }

    /// The reply to `SCRIPT EXISTS` with these hexadecimal SHA-1s.
    pub(super) fn exist(&self, metadata: Option<&Metadata>, names: &[&[u8]]) -> Vec<u8> {
        let mut reply = Vec::new();
        encode::array_header(&mut reply, names.len());
        for name in names {
            encode::integer(&mut reply, i64::from(self.text(metadata, name).is_some()));
        }
        reply
    }

    /// The number of scripts, functions and libraries.
    pub(super) fn counts(&self, metadata: Option<&Metadata>) -> [usize; 3] {
        let Some(metadata) = metadata else { return [self.cache.len(), 0, 0] };
        let names = metadata.iter(MetadataKind::Scripts).filter_map(|it| parse_sha1(it.0));
        let uncached = names.filter(|name| !self.cache.contains_key(name)).count();
        let libraries = metadata.iter(MetadataKind::Functions).count();
        [self.cache.len() + uncached, self.functions.count(), libraries]
    }

    fn function(&self, metadata: Option<&Metadata>, name: &[u8]) -> Result<Script, ScriptError> {
        let function = self.functions.get(name).ok_or(ScriptError::Unknown(NO_FUNCTION))?;
        let text = metadata.and_then(|metadata| {
            let code = library_code(metadata, &function.library)?;
            Text::in_metadata(metadata, MetadataKind::Functions, &function.library, code)
        });
        Ok(Script {
            sha1: function.sha1,
            text,
            function: Some(function.name.clone()),
            is_read_only: false,
            flags: Some(function.flags),
        })
    }

    /// The first bytes of the script with this SHA-1, which is given in hexadecimal.
    pub(super) fn start_of_text(
        &self,
        metadata: Option<&Metadata>,
        name: &[u8],
    ) -> Option<Vec<u8>> {
        const BYTES_MAX: usize = 120;
        let (_, text) = self.text(metadata, name)?;
        Some(text.bytes().iter().take(BYTES_MAX).copied().collect())
    }

    /// Parses a SHA-1, and finds its text in the cache or else among those of `SCRIPT LOAD`.
    fn text(&self, metadata: Option<&Metadata>, digits: &[u8]) -> Option<(Sha1, Text)> {
        let name = parse_sha1(digits)?;
        if let Some(buffer) = self.cache.get(&name) {
            return Some((name, Text { buffer: Arc::clone(buffer), start: 0 }));
        }
        let mut digits: [u8; 2 * size_of::<Sha1>()] = digits.try_into().ok()?;
        digits.make_ascii_lowercase();
        let (buffer, start) = shared_script(metadata?, &digits)?;
        Some((name, Text { buffer: Arc::clone(buffer), start }))
    }
}

impl Script {
    fn new(sha1: Sha1, text: Text) -> Result<Self, ScriptError> {
        let flags = Flags::of(text.bytes()).map_err(|error| ScriptError::refused(&error))?;
        Ok(Self { sha1, text: Some(text), function: None, is_read_only: false, flags })
    }

    /// The call of this script with the keys and arguments of a client's command. The empty list
    /// `words` receives them.
    pub(super) fn call<'a, 'b>(
        &'a self,
        command: Args<'b>,
        words: &'a mut CallWords<'b>,
    ) -> CallView<'a> {
        let mut rest = command.iter();
        // The command's name and the script precede the number of keys.
        let count = rest.nth(2).and_then(|count| usize::try_from(parse_i64(count)?).ok());
        rest.for_each(|word| words.push(word));
        let (keys, args) = words.split_at(count.unwrap_or(0).min(words.len()));
        CallView {
            sha1: self.sha1,
            text: self.text.as_ref().map(Text::bytes),
            function: self.function.as_deref(),
            is_read_only: self.is_read_only,
            keys,
            args,
        }
    }
}

impl Text {
    /// Shares `text`, which is the end of the stored item `name`.
    fn in_metadata(
        metadata: &Metadata,
        kind: MetadataKind,
        name: &str,
        text: &[u8],
    ) -> Option<Self> {
        let buffer = Arc::clone(metadata.buffer(kind, name.as_bytes())?);
        Some(Self { start: buffer.len() - text.len(), buffer })
    }

    #[expect(clippy::indexing_slicing, reason = "the text is the end of the buffer")]
    fn bytes(&self) -> &[u8] {
        &self.buffer[self.start..]
    }
}

impl ScriptError {
    /// Rejects a script with this error.
    pub(super) fn refused(text: &str) -> Self {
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

/// Parses 40 hexadecimal digits in any case. The loops have no branches, so they are vectorized.
fn parse_sha1(text: &[u8]) -> Option<Sha1> {
    let digits: &[u8; 40] = text.try_into().ok()?;
    let is_valid = digits.iter().fold(true, |all, digit| all & digit.is_ascii_hexdigit());
    // Only letters have bit 6, and their low bits count from 1.
    let value = |digit: u8| (digit & 0xF) + 9 * (digit >> 6);
    let mut name = Sha1::default();
    for (byte, [high, low]) in name.iter_mut().zip(digits.as_chunks().0) {
        *byte = value(*high) << 4 | value(*low);
    }
    is_valid.then_some(name)
}

#[cfg(test)]
mod tests {
    use flotilla_kv::ArgsBuf;
    use flotilla_kv::command::resolve;
    use flotilla_kv::functions::metadata_after;

    use super::*;

    fn command(words: &[&str]) -> ArgsBuf {
        ArgsBuf::from_slices(&words.iter().map(|word| word.as_bytes()).collect::<Vec<_>>())
    }

    fn find(metadata: &Metadata, command: &ArgsBuf) -> Result<Script, ScriptError> {
        let (mut catalog, args) = (Catalog::default(), command.as_args());
        catalog.refresh(Some(metadata));
        catalog.resolve(Some(metadata), resolve(args).expect("a valid command"), args, None)
    }

    #[test]
    fn sha1_is_parsed_as_the_hex_crate_parses_it() {
        for byte in 0..=u8::MAX {
            for at in [0, 17, 39] {
                let mut text = hex::encode(sha1(&[byte])).into_bytes();
                text.splice(at..=at, [byte]);
                assert_eq!(parse_sha1(&text).map(Vec::from), hex::decode(&text).ok());
            }
        }
        assert_eq!(parse_sha1(b"abcd"), None);
    }

    #[test]
    fn evicted_or_flushed_script_is_cached_again() {
        let cache = |catalog: &mut Catalog, text: &str| {
            let call = command(&["EVAL", text, "0"]);
            let name = sha1(text.as_bytes());
            let spec = resolve(call.as_args()).expect("a valid command");
            assert_eq!(catalog.cache(spec, call.as_args()), Some(name));
            assert!(catalog.text(None, hex::encode(name).as_bytes()).is_some(), "{text}");
        };
        let mut catalog = Catalog { flushes: 1, ..Catalog::default() };
        for text in ["return 1", "return 2", "return 2", "return 1"] {
            cache(&mut catalog, text);
            catalog.shrink(0);
        }
        catalog.refresh(Some(&Metadata::default()));
        cache(&mut catalog, "return 1");
    }

    #[test]
    fn resolved_script_outlasts_its_deletion() {
        let library = "#!lua name=l\nredis.register_function('f', function() return 1 end)";
        let name = hex::encode_upper(sha1(b"return 1"));
        for (family, text, call) in [
            ("SCRIPT", "return 1", command(&["EVALSHA", &name, "1", "key", "arg"])),
            ("FUNCTION", library, command(&["FCALL", "F", "1", "key", "arg"])),
        ] {
            let apply = |metadata, words| {
                metadata_after(metadata, command(words).as_args(), flotilla_shard::FEATURE_LEVEL)
            };
            let (load, flush) = ([family, "LOAD", text], [family, "FLUSH"]);
            let metadata = apply(Metadata::default(), &load);
            let script = find(&metadata, &call).expect("the script is loaded");
            let metadata = apply(metadata, &flush);
            assert!(matches!(find(&metadata, &call), Err(ScriptError::Unknown(_))));
            let mut words = CallWords::new();
            let call = script.call(call.as_args(), &mut words);
            assert_eq!(call.text, Some(text.as_bytes()));
            assert_eq!([call.keys, call.args], [[b"key"], [b"arg"]]);
        }
    }

    #[test]
    fn a_read_only_call_needs_a_script_that_does_not_declare_writes() {
        let runs = |text| find(&Metadata::default(), &command(&["EVAL_RO", text, "0"])).is_ok();
        let texts = ["return 1", "#!lua flags=no-writes\nreturn 1", "#!lua\nreturn 1"];
        assert_eq!(texts.map(runs), [true, true, false]);
    }
}
