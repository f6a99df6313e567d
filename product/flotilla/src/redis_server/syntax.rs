//! The syntax of `redis.conf` and of the command line of `redis-server`.
//!
//! This module reads both into one list of [`Directive`]s, with each `include` replaced by its
//! files. `plan.rs` gives the directives their meaning. A file may be in UTF-8 or UTF-16, with a
//! byte order mark and with either line end.
//!
//! Invariant: no text is skipped silently, except comments. A line that Redis would read as a
//! restriction must either become a directive, or be an error.

use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail, ensure};
use flotilla_kv::execute::Glob;
use flotilla_server::{PasswordHash, Users, with_all_channels};

use super::shapes;
use crate::settings::absolute;
use crate::shell::split;

/// A deeper chain of `include` is a cycle.
const INCLUDE_DEPTH_MAX: usize = 16;
/// The longest name of a file.
const NAME_BYTES_MAX: usize = 255;

/// A line of a file, or a flag with its values. The words may be a password.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Directive {
    /// The name in lower case.
    pub(super) name: String,
    /// The words after the name, without their quotes.
    pub(super) words: Vec<Vec<u8>>,
    /// The file and the line, for messages; `None` on the command line.
    pub(super) line: Option<String>,
}

impl Directive {
    /// Takes the first word for the name; `None` without words.
    fn new(words: Vec<Vec<u8>>, line: Option<String>) -> Option<Self> {
        let mut words = words.into_iter();
        let name = String::from_utf8_lossy(&words.next()?).to_ascii_lowercase();
        Some(Self { name, words: words.collect(), line })
    }

    /// The file, the line and the name, or the flag, for messages.
    pub(super) fn location(&self) -> String {
        match &self.line {
            Some(line) => format!("{line}: {}", self.name),
            None => format!("--{}", self.name),
        }
    }

    /// The file with the line; `None` on the command line.
    pub(super) fn file(&self) -> Option<&str> {
        Some(self.line.as_ref()?.rsplit_once(", line ")?.0)
    }

    /// The words with spaces between them.
    pub(super) fn value(&self) -> anyhow::Result<String> {
        let bytes = self.words.join(&b' ');
        String::from_utf8(bytes).map_err(|_| anyhow!("the value is not in UTF-8: convert the file"))
    }

    /// The only word. Fails if there are none or several.
    pub(super) fn word(&self) -> anyhow::Result<&[u8]> {
        match &self.words[..] {
            [word] => Ok(word),
            [] => bail!("the value is missing"),
            _ => bail!("there are several values: put a value with spaces in quotes"),
        }
    }
}

/// A configuration, in the order in which its directives count.
#[derive(Default)]
pub(super) struct Configuration {
    /// The file that the command line names.
    pub(super) file: Option<PathBuf>,
    pub(super) directives: Vec<Directive>,
    /// The bytes of standard input, if the command line asks for them.
    pub(super) input: Vec<u8>,
}

impl Configuration {
    /// Reads the file that the first word may name, then standard input, then the flags.
    pub(super) fn read(words: &[OsString]) -> anyhow::Result<Self> {
        let mut all = Self::default();
        let (words, reads_input) = without_dash(words);
        let mut flags = words;
        if let Some((file, rest)) = words.split_first().filter(|(first, _)| !is_flag(first)) {
            let file = absolute(Path::new(file));
            all.add_file(&file, 0)?;
            all.file = Some(file);
            flags = rest;
        }
        if reads_input {
            io::stdin().read_to_end(&mut all.input).context("can't read standard input")?;
            all.add_text("standard input", &decoded(&all.input), 0)?;
        }
        of_flags(flags)?.into_iter().try_for_each(|directive| all.add(directive, 0))?;
        Ok(all)
    }

    /// The directory after the directives so far. As in Redis, each `dir` starts from the last.
    pub(super) fn directory(&self) -> PathBuf {
        let dirs = self.directives.iter().filter(|it| it.name == "dir");
        let mut directory = PathBuf::from(".");
        for step in dirs.filter_map(|it| it.value().ok()) {
            directory.push(step);
        }
        absolute(&directory)
    }

    fn add_file(&mut self, path: &Path, depth: usize) -> anyhow::Result<()> {
        self.add_text(&path.display().to_string(), &read_text(path)?, depth)
    }

    /// Adds the lines of a file. `source` names the file in messages, and `depth` counts the
    /// `include`s that have led to it.
    fn add_text(&mut self, source: &str, text: &[u8], depth: usize) -> anyhow::Result<()> {
        for (at, line) in text.split(|byte| *byte == b'\n').enumerate() {
            let place = format!("{source}, line {}", at + 1);
            let words = words_of(line).with_context(|| place.clone())?;
            if let Some(directive) = Directive::new(words, Some(place)) {
                self.add(directive, depth)?;
            }
        }
        Ok(())
    }

    /// Adds a directive, or the files that an `include` names.
    fn add(&mut self, mut directive: Directive, depth: usize) -> anyhow::Result<()> {
        // A list may stand in one pair of quotes, as in `--save "60 1"`.
        if let [all] = &directive.words[..]
            && shapes::is_list(&directive.name)
        {
            let unbalanced = |_| anyhow!("{}: the quotes are unbalanced", directive.location());
            directive.words = split(all).map_err(unbalanced)?;
        }
        if directive.name != "include" {
            self.directives.push(directive);
            return Ok(());
        }
        let place = directive.location();
        ensure!(depth < INCLUDE_DEPTH_MAX, "{place}: the files include each other");
        let pattern = self.directory().join(directive.value().with_context(|| place.clone())?);
        let files = matching(&pattern).context(place)?;
        files.iter().try_for_each(|file| self.add_file(file, depth + 1))
    }
}

/// Reads an ACL file. The user `default` has `password`, unless the file defines that user.
pub(super) fn read_users(
    path: &Path,
    password: Option<PasswordHash>,
    has_all_channels: bool,
) -> anyhow::Result<Users> {
    let text = read_text(path)?;
    let lines = text.split(|byte| *byte == b'\n');
    // Comments become empty lines, so that errors have the right numbers.
    let lines = lines.map(|line| if line.trim_ascii().starts_with(b"#") { &[] } else { line });
    let lines = lines.map(|line| {
        match &line.trim_ascii().split(|byte| *byte == b' ').collect::<Vec<_>>()[..] {
            [b"user", name, rules @ ..] if has_all_channels => {
                let is_new = true;
                [&b"user"[..], name, &with_all_channels(rules, is_new).join(&b' ')].join(&b' ')
            }
            _ => line.to_vec(),
        }
    });
    let mut users = Users::new(password);
    let read = users.read_text(&lines.collect::<Vec<_>>().join(&b'\n'));
    read.map_err(|error| anyhow!("{}, {error}", path.display()))?;
    Ok(users)
}

/// Reads a text file as UTF-8 without a byte order mark. Comments may be in any code page.
fn read_text(path: &Path) -> anyhow::Result<Vec<u8>> {
    let bytes = fs::read(path).with_context(|| format!("can't read {}", path.display()))?;
    Ok(decoded(&bytes))
}

/// Converts UTF-16, and removes a byte order mark.
pub(super) fn decoded(bytes: &[u8]) -> Vec<u8> {
    let wide = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = rest.as_chunks().0.iter().copied().map(unit).collect();
        String::from_utf16_lossy(&units).into_bytes()
    };
    match bytes {
        [0xFF, 0xFE, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xFE, 0xFF, rest @ ..] => wide(rest, u16::from_be_bytes),
        [0xEF, 0xBB, 0xBF, rest @ ..] | rest => rest.to_vec(),
    }
}

/// The words of a line; none for a comment.
pub(super) fn words_of(line: &[u8]) -> anyhow::Result<Vec<Vec<u8>>> {
    // With such line ends, a leading comment would hide the whole file.
    ensure!(
        !line.trim_ascii().contains(&b'\r'),
        "lines must end with LF or CRLF: convert the file"
    );
    ensure!(!line.contains(&0), "the line has a zero byte: remove it, or save the file as UTF-8");
    if line.trim_ascii().starts_with(b"#") {
        return Ok(Vec::new());
    }
    split(line).map_err(|_| anyhow!("the quotes are unbalanced, or the line is too long"))
}

/// Formats a line, with quotes around the words that need them.
pub(super) fn line_of<'a>(name: &str, words: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut line = name.as_bytes().to_vec();
    for word in words {
        let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"'".contains(byte);
        if !word.is_empty() && word.iter().all(is_plain) {
            line.extend([b" ", word].concat());
        } else {
            line.extend(format!(" \"{}\"", word.escape_ascii()).bytes());
        }
    }
    line
}

/// Removes a `-` from either end of a command line. Also returns whether there was one.
pub(super) fn without_dash(words: &[OsString]) -> (&[OsString], bool) {
    match words {
        [dash, rest @ ..] | [rest @ .., dash] if dash == "-" => (rest, true),
        _ => (words, false),
    }
}

fn is_flag(word: &OsString) -> bool {
    word.as_bytes().starts_with(b"--")
}

/// Reads `--name value …`, `--name=value`, and `'--name value'` in one word.
fn of_flags(words: &[OsString]) -> anyhow::Result<Vec<Directive>> {
    let mut directives: Vec<Directive> = Vec::new();
    for word in words {
        let last = directives.last_mut();
        // A password may begin with dashes.
        let is_password =
            last.as_ref().is_some_and(|it| it.name == "requirepass" && it.words.is_empty());
        let Some(flag) = word.as_bytes().strip_prefix(b"--").filter(|_| !is_password) else {
            let last =
                last.context("only the first argument may be a file; flags begin with --")?;
            let is_file = Path::new(word).extension().is_some_and(|it| it == "conf");
            // A password or a key pattern may end like a file's name.
            ensure!(
                !is_file || last.words.is_empty() || last.name == "user",
                "{}: a configuration file must be the first argument, before all flags",
                last.location()
            );
            last.words.push(word.as_bytes().to_vec());
            continue;
        };
        let words = match flag.iter().position(|byte| b"= ".contains(byte)) {
            Some(at) if flag[at] == b'=' => vec![flag[..at].to_vec(), flag[at + 1..].to_vec()],
            _ => words_of(flag).context("a flag is malformed")?,
        };
        directives.push(Directive::new(words, None).context("a flag has no name")?);
    }
    Ok(directives)
}

/// The files whose names match the last part of a path, in order. A plain name matches itself, so
/// that a missing file is an error. A pattern may match nothing.
fn matching(pattern: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let name = pattern.file_name().unwrap_or_default().as_bytes();
    let has_wildcard = |text: &[u8]| text.iter().any(|byte| b"*?[".contains(byte));
    if !has_wildcard(name) {
        return Ok(vec![pattern.to_owned()]);
    }
    let (Some(glob), Some(directory)) = (Glob::new(name, NAME_BYTES_MAX), pattern.parent()) else {
        return Ok(vec![pattern.to_owned()]);
    };
    let mut files = Vec::new();
    let entries = fs::read_dir(directory);
    // A pattern among the folders is not expanded, and must not pass for one without matches.
    let is_plain = !has_wildcard(directory.as_os_str().as_bytes());
    if is_plain && entries.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        return Ok(files);
    }
    for entry in entries.with_context(|| format!("can't read {}", directory.display()))? {
        let name = entry?.file_name();
        // As in a shell, a pattern skips hidden files.
        if glob.matches(name.as_bytes()) && !name.as_bytes().starts_with(b".") {
            files.push(directory.join(name));
        }
    }
    files.sort();
    Ok(files)
}
