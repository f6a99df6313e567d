//! A command, and its form as a line that `redis-cli` accepts.

use std::fmt::{self, Write as _};

use anyhow::Context as _;
use flotilla_resp::{Limits, RequestDecoder};

/// Commands that change no data.
const READS: &str = "FT.SEARCH FT.AGGREGATE FT.HYBRID FT.INFO FT.TAGVALS FT._LIST FT.SYNDUMP \
    FT.CONFIG JSON.GET JSON.MGET JSON.TYPE JSON.RESP JSON.ARRLEN JSON.ARRINDEX JSON.OBJKEYS \
    JSON.OBJLEN JSON.STRLEN JSON.DEBUG EXISTS DBSIZE TYPE \
    BF.CARD BF.DEBUG BF.EXISTS BF.INFO BF.MEXISTS BF.SCANDUMP CF.COUNT CF.DEBUG CF.EXISTS CF.INFO \
    CF.MEXISTS CF.SCANDUMP \
    CMS.QUERY CMS.INFO TOPK.QUERY TOPK.COUNT TOPK.LIST TOPK.INFO FT.SUGGET FT.SUGLEN \
    TDIGEST.BYRANK TDIGEST.BYREVRANK TDIGEST.CDF TDIGEST.INFO TDIGEST.MAX TDIGEST.MIN \
    TDIGEST.QUANTILE TDIGEST.RANK TDIGEST.REVRANK TDIGEST.TRIMMED_MEAN \
    TS.GET TS.INFO TS.MGET TS.MRANGE TS.MREVRANGE TS.QUERYINDEX TS.RANGE TS.REVRANGE";

/// The name and the arguments of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// Never empty.
    pub(crate) args: Vec<Vec<u8>>,
}

impl Command {
    /// Starts a command with the words of `text`, which spaces separate.
    pub(crate) fn new(text: &str) -> Self {
        let mut command = Self { args: Vec::new() };
        command.words(text);
        assert!(!command.args.is_empty(), "a command has a name");
        command
    }

    /// Parses a line with the quoting of `redis-cli`.
    pub(crate) fn parse(line: &str) -> anyhow::Result<Self> {
        let bytes = format!("{line}\r\n").into_bytes();
        let mut decoder = RequestDecoder::new(Limits::default());
        let request = decoder.decode(&bytes).ok().flatten();
        let request = request.with_context(|| format!("not a command: {line}"))?;
        let args: Vec<Vec<u8>> = request.args().map(<[u8]>::to_vec).collect();
        anyhow::ensure!(!args.is_empty(), "not a command: {line}");
        Ok(Self { args })
    }

    /// The name and the arguments.
    pub fn args(&self) -> &[Vec<u8>] {
        &self.args
    }

    /// Appends one argument.
    pub(crate) fn arg(&mut self, arg: impl AsRef<[u8]>) -> &mut Self {
        self.args.push(arg.as_ref().to_vec());
        self
    }

    /// Appends each word of `text` as an argument.
    pub(crate) fn words(&mut self, text: &str) -> &mut Self {
        self.args.extend(text.split_ascii_whitespace().map(|word| word.as_bytes().to_vec()));
        self
    }

    /// Appends a keyword, the number of `items`, and the items.
    pub(crate) fn list(&mut self, keyword: &str, items: &[impl AsRef<[u8]>]) -> &mut Self {
        self.words(keyword).arg(items.len().to_string());
        self.args.extend(items.iter().map(|item| item.as_ref().to_vec()));
        self
    }

    /// The name in upper case.
    pub(crate) fn name(&self) -> String {
        self.text(0).to_ascii_uppercase()
    }

    /// Whether the command has this name, in any case.
    pub(crate) fn is(&self, name: &str) -> bool {
        self.args[0].eq_ignore_ascii_case(name.as_bytes())
    }

    /// Whether the command concerns the indexes of search. A dictionary of suggestions is a key.
    pub(crate) fn is_of_indexes(&self) -> bool {
        self.name().starts_with("FT.") && !self.name().starts_with("FT.SUG")
    }

    /// Whether the command may change data or definitions.
    pub(crate) fn is_write(&self) -> bool {
        !READS.split_ascii_whitespace().any(|name| self.is(name))
    }

    /// The argument at `position`, where 0 is the name. A missing or binary argument is empty.
    pub(crate) fn text(&self, position: usize) -> &str {
        self.args.get(position).and_then(|arg| str::from_utf8(arg).ok()).unwrap_or_default()
    }

    /// The position of the first argument that equals `keyword`, in any case.
    pub(crate) fn position(&self, keyword: &str) -> Option<usize> {
        self.args.iter().position(|arg| arg.eq_ignore_ascii_case(keyword.as_bytes()))
    }

    /// Whether an argument equals `keyword`, in any case.
    pub(crate) fn has(&self, keyword: &str) -> bool {
        self.position(keyword).is_some()
    }

    /// The argument after the first `keyword`.
    pub(crate) fn option(&self, keyword: &str) -> Option<&str> {
        self.position(keyword).map(|position| self.text(position + 1))
    }

    /// The arguments after the count at `position`.
    pub(crate) fn counted(&self, position: usize) -> Vec<&str> {
        let count = self.text(position).parse().unwrap_or(0).min(self.args.len());
        (1..=count).map(|offset| self.text(position + offset)).collect()
    }

    /// The counted arguments of the first `keyword`.
    pub(crate) fn list_of(&self, keyword: &str) -> Option<Vec<&str>> {
        self.position(keyword).map(|position| self.counted(position + 1))
    }

    /// Appends the command in its wire format.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let args: Vec<&[u8]> = self.args.iter().map(Vec::as_slice).collect();
        flotilla_resp::encode_command(&args, out);
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words: Vec<String> = self.args.iter().map(|arg| quoted(arg)).collect();
        f.write_str(&words.join(" "))
    }
}

/// Quotes an argument as lightly as `redis-cli` allows.
pub(crate) fn quoted(arg: &[u8]) -> String {
    let is_visible = |c: char| c == ' ' || !(c.is_control() || c.is_whitespace());
    if let Ok(text) = str::from_utf8(arg)
        && text.chars().all(is_visible)
        && !text.contains('\'')
        && !text.ends_with('\\')
    {
        let is_bare = !text.is_empty() && !text.contains([' ', '"']);
        return if is_bare { text.to_owned() } else { format!("'{text}'") };
    }
    let mut line = String::from('"');
    for &byte in arg {
        match byte {
            b'"' | b'\\' => line.extend(['\\', char::from(byte)]),
            b' '..=b'~' => line.push(char::from(byte)),
            _ => write!(line, "\\x{byte:02x}").expect("a string takes any text"),
        }
    }
    line.push('"');
    line
}
