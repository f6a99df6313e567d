//! Opens the sources that the user names, as files that can be read several times.
//!
//! `import` and `compare` verify all data before they use any, and so need several passes. A pipe
//! and a running server (`live.rs`) are therefore copied into temporary files first. A file may be
//! gzipped, and has a snapshot in the RDB format, commands, or both. An append-only directory is
//! one [`Source`] of several files, in the order of its manifest.

use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use flate2::read::MultiGzDecoder;
use flotilla_cli::progress::Progress;
use flotilla_rdb::aof::{self, Commands};
use flotilla_rdb::{Reader, Record, is_snapshot};

use super::live::{Live, SourceLogin};
use super::scan::Scanned;
use super::{temporary_file, temporary_trouble};
use crate::address::Url;
use crate::indexes::Names;
use crate::indexes::source::Found;

/// The first bytes of a gzip file.
const GZIP: [u8; 2] = [0x1F, 0x8B];
/// The first bytes of a file that Valkey 9.2 has compressed as a whole (valkey#3531).
const VALKEY_COMPRESSED: &[u8] = b"VCS";
/// A manifest has a short line per file.
const MANIFEST_BYTES_MAX: u64 = 1 << 20;
/// So many of a file's first bytes show its format.
const MAGIC_BYTES: u64 = 6;

/// The sources of `import` and `compare`
#[derive(Args)]
pub(crate) struct Sources {
    /// An RDB file, an append-only file or directory, '-' for standard input, or a running server
    /// or Redis Cluster as redis://USER:PASSWORD@HOST:PORT or rediss://…. Files may be gzipped
    #[arg(required = true, value_name = "SOURCE")]
    sources: Vec<PathBuf>,
    #[command(flatten)]
    source_login: SourceLogin,
}

impl std::fmt::Debug for Sources {
    /// A URL may contain a password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Sources").finish_non_exhaustive()
    }
}

/// The data of one server: a snapshot, commands, or a snapshot and then commands.
pub(super) type Source = Vec<SourceFile>;

/// An open file, which stays the same if the server replaces it. One reader at a time may use it.
#[derive(Clone, Debug)]
pub(super) struct SourceFile {
    /// The name for messages.
    pub(super) name: String,
    /// The error of the expiry times, in milliseconds.
    pub(super) expiry_error_ms: u64,
    /// Whether the file is the snapshot of a running server, which can tell its search indexes.
    pub(super) is_of_server: bool,
    /// The troubles of a copy by `SCAN`; `None` for any other file.
    pub(super) scanned: Option<Scanned>,
    file: Rc<File>,
}

/// The receiver of a snapshot's records, which may read the value of a key.
pub(super) type Visit<'a> = &'a mut dyn FnMut(Record, &mut Reader<'_>) -> anyhow::Result<()>;

impl Sources {
    /// Opens all sources. A Redis Cluster becomes one source per master.
    pub(super) fn open(&self, progress: &mut Progress) -> anyhow::Result<Vec<Source>> {
        let mut sources = Vec::new();
        for path in &self.sources {
            let text = path.to_str().unwrap_or_default();
            if let Some(url) = Url::parse(text) {
                let files = Live::new(&url, &self.source_login)?.fetch(progress)?;
                sources.extend(files.into_iter().map(|file| vec![file]));
            } else if text.contains("://") {
                // The message leaves out the URL, which may have a password.
                bail!("a source's URL must begin with redis:// or rediss://");
            } else if text == "-" {
                progress.begin("reading standard input");
                sources.push(vec![SourceFile::spooled("standard input", io::stdin().lock())?]);
            } else if path.is_dir() {
                sources.push(files_of_manifest(&find_manifest(path)?)?);
            } else if is_manifest(path) {
                sources.push(files_of_manifest(path)?);
            } else {
                sources.push(vec![SourceFile::open(path)?]);
            }
        }
        Ok(sources)
    }

    /// Asks the sources that are running servers for their search indexes.
    pub(super) fn indexes(&self, candidates: &Names) -> anyhow::Result<Vec<Found>> {
        let mut answers = Vec::new();
        for server in self.servers()? {
            let found = server.indexes(candidates);
            // The user may consent to an import of the keys alone.
            answers.push(found.unwrap_or_else(|error| Found {
                unsupported: vec![format!("{error:#}")],
                ..Found::default()
            }));
        }
        Ok(answers)
    }

    /// The sources that are running servers.
    pub(super) fn servers(&self) -> anyhow::Result<Vec<Live>> {
        let urls = self.sources.iter().filter_map(|path| Url::parse(path.to_str()?));
        // The copy of the keys has already said that the database's number is ignored.
        urls.map(|url| Live::new(&Url { database: String::new(), ..url }, &self.source_login))
            .collect()
    }

    /// The source of `--follow`.
    pub(super) fn only_server(&self) -> anyhow::Result<Live> {
        let [path] = &self.sources[..] else { bail!("--follow takes one source") };
        let url = path.to_str().and_then(Url::parse);
        Live::new(&url.context("--follow needs a redis:// or rediss:// URL")?, &self.source_login)
    }
}

impl SourceFile {
    pub(super) fn new(name: &str, file: File) -> Self {
        let name = name.to_owned();
        Self { name, expiry_error_ms: 0, is_of_server: false, scanned: None, file: Rc::new(file) }
    }

    /// The snapshot that a running server has sent.
    pub(super) fn of_server(address: &str, file: File) -> Self {
        Self { is_of_server: true, ..Self::new(address, file) }
    }

    /// Opens a file. Anything else, such as a named pipe, is copied first.
    fn open(path: &Path) -> anyhow::Result<Self> {
        let name = path.display().to_string();
        let file = File::open(path).with_context(|| format!("can't open {name}"))?;
        if file.metadata()?.is_file() {
            Ok(Self::new(&name, file))
        } else {
            Self::spooled(&name, file)
        }
    }

    /// Copies a pipe into a temporary file. An empty pipe means that its writer has failed.
    fn spooled(name: &str, mut pipe: impl Read) -> anyhow::Result<Self> {
        let mut file = temporary_file()?;
        let bytes = io::copy(&mut pipe, &mut file).with_context(temporary_trouble)?;
        ensure!(bytes > 0, "{name} is empty");
        Ok(Self::new(name, file))
    }

    /// Passes the records of the file's snapshot, if it has one, to `visit`. Returns the commands
    /// that follow.
    pub(super) fn read(&self, visit: Visit<'_>) -> anyhow::Result<Commands<'_>> {
        let mut read = || {
            let mut bytes = self.bytes()?;
            let mut start = Vec::new();
            bytes.by_ref().take(MAGIC_BYTES).read_to_end(&mut start)?;
            ensure!(
                !start.starts_with(VALKEY_COMPRESSED),
                "{} has the LZ4 or other stream compression of Valkey 9.2, which is not supported: \
                 set rdbcompression to yes, and save the file again",
                self.name
            );
            let has_snapshot = is_snapshot(&start);
            // The reader needs the first bytes again.
            let bytes = Box::new(io::Cursor::new(start).chain(bytes));
            if !has_snapshot {
                return Ok(Commands::new(bytes, 0));
            }
            let mut reader =
                Reader::open(bytes)?.with_json().with_modules(flotilla_kv::MODULE_TYPES);
            while let Some(record) = reader.next_record()? {
                visit(record, &mut reader)?;
            }
            let offset = reader.offset();
            anyhow::Ok(Commands::new(reader.into_rest(), offset))
        };
        // Other errors are those of `visit`, such as a cluster's, and have nothing to do with the
        // file.
        let is_of_file =
            |it: &anyhow::Error| it.is::<flotilla_rdb::Error>() || it.is::<io::Error>();
        read().map_err(|it| if is_of_file(&it) { it.context(self.name.clone()) } else { it })
    }

    /// The uncompressed bytes, from the start.
    fn bytes(&self) -> io::Result<Box<dyn Read + '_>> {
        let mut file = &*self.file;
        let mut start = [0; 2];
        file.read_at(&mut start, 0)?;
        file.rewind()?;
        Ok(if start == GZIP { Box::new(MultiGzDecoder::new(file)) } else { Box::new(file) })
    }
}

fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "manifest")
}

/// The one manifest in an append-only directory.
fn find_manifest(directory: &Path) -> anyhow::Result<PathBuf> {
    let shown = directory.display();
    let entries = std::fs::read_dir(directory).with_context(|| format!("can't read {shown}"))?;
    let mut manifests: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
    manifests.retain(|path| is_manifest(path));
    ensure!(manifests.len() < 2, "{shown} has several manifests: name one of them");
    manifests.pop().with_context(|| {
        format!("{shown} has no manifest: name the RDB file or the append-only directory itself")
    })
}

/// Opens the files that a manifest names, in their order.
fn files_of_manifest(path: &Path) -> anyhow::Result<Source> {
    let read = || {
        let mut text = Vec::new();
        File::open(path)?.take(MANIFEST_BYTES_MAX + 1).read_to_end(&mut text)?;
        ensure!(text.len() as u64 <= MANIFEST_BYTES_MAX, "the file is too long for a manifest");
        let names = aof::manifest(&text)?;
        ensure!(!names.is_empty(), "the manifest names no file");
        names.iter().map(|name| SourceFile::open(&path.with_file_name(name))).collect()
    };
    let files: anyhow::Result<Source> = read();
    files.with_context(|| path.display().to_string())
}
