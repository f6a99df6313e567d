//! `flotilla export`: takes a backup into a temporary directory, and converts it into an RDB file.
//!
//! The file is therefore as consistent as a backup: each transaction is whole, and the cluster
//! keeps serving. A first pass over the backup finds the oldest version that loses nothing. If the
//! user names an older format, the export fails before it writes a byte, unless losses are allowed.
//! The file has no users, and only Flotilla reads its search indexes; the summary says how to
//! create both. An existing file is replaced only by a complete one. `compare` reads a cluster
//! through `Cluster::write` too.

use std::fs::File;
use std::io::{IsTerminal as _, Write};
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};
use flotilla_cli::login::{Login, NodeLogin};
use flotilla_cli::progress::{Progress, mib};
use flotilla_kv::{Loss, Server};
use flotilla_rdb::{Payload, Writer};
use serde_json::json;
use tempfile::Builder;

use super::findings::Findings;
use super::follow::marker::MARKER;
use crate::arguments::Contact;
use crate::backup::{
    Manifest, RestoredMetadata, copy_data, read_meta, read_metadata, read_through,
};
use crate::selection::{Selection, SelectionFlags};

/// The start of the names of temporary files and directories.
const PREFIX: &str = ".flotilla-export-";
const UNWRITABLE: &str = "can't write the RDB file";
/// The RDB types of streams with the state of `XADD IDMP`, and with that of `XNACK` too.
const STREAM_WITH_PRODUCERS: u8 = 26;
const STREAM_WITH_RELEASES: u8 = 27;

/// `flotilla export`
#[derive(Debug, Args)]
pub struct Export {
    /// RDB file to write, or '-' for standard output; an existing file is replaced once the new one
    /// is complete
    #[arg(id = "rdb_file", value_name = "FILE")]
    file: PathBuf,
    /// Oldest server that must load the file; the export fails if that server can't hold the data
    #[arg(long = "for", value_enum, default_value = "auto", value_name = "SERVER")]
    format: Format,
    /// With --for: write the file although keys lose what that server can't hold, and name them
    #[arg(long)]
    allow_loss: bool,
    #[command(flatten)]
    cluster: Cluster,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The cluster that `export` and `compare` read
#[derive(Debug, Args)]
pub(crate) struct Cluster {
    #[command(flatten)]
    pub(super) contact: Contact,
    #[command(flatten)]
    pub(super) login: NodeLogin,
    #[command(flatten)]
    pub(super) keys: SelectionFlags,
    /// Maximum rate at which a node sends its data, in MiB per second
    #[arg(long, default_value_t = 64, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1024))]
    mib_per_second: u64,
}

/// The servers that must load a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// The oldest version of Redis's format that loses nothing
    Auto,
    /// Redis 7.0 and later, and Valkey; lacks the expiry of hash fields
    #[value(name = "redis-7")]
    Redis7,
    /// Redis 7.4 to 8.6; lacks the state of XADD IDMP and XNACK
    #[value(name = "redis-7.4")]
    Redis74,
    /// Redis 7.4 and 8; loses nothing, and names the streams that need a later version than 7.4
    #[value(name = "redis-8")]
    Redis8,
    /// Redis 8.8 and later
    #[value(name = "redis-8.8")]
    Redis88,
    /// Valkey 9.0
    #[value(name = "valkey-9.0")]
    Valkey90,
    /// Valkey 9; names the streams that need 9.1
    #[value(name = "valkey-9")]
    Valkey9,
}

impl Format {
    /// The server whose encodings the file gets.
    fn server(self) -> Server {
        match self {
            Self::Redis7 => Server::Redis7,
            Self::Redis74 => Server::Redis74,
            Self::Auto | Self::Redis8 | Self::Redis88 => Server::Redis8,
            Self::Valkey90 => Server::Valkey90,
            Self::Valkey9 => Server::Valkey9,
        }
    }

    /// The version in the file's header, if Redis's format needs the version `needed`.
    fn version(self, needed: u16) -> u16 {
        match self {
            Self::Auto => needed,
            Self::Redis8 | Self::Redis88 => needed.max(self.server().version()),
            _ => self.server().version(),
        }
    }

    /// The warning for a loss, with its cure.
    fn reason(self, loss: Loss) -> String {
        let cure = match loss {
            Loss::Portability => {
                let (servers, cure) = match self {
                    Self::Valkey9 => ("Valkey 9.0 crashes", "valkey-9.0"),
                    _ => ("Redis 8.8, Valkey 9.1 and later crash", "redis-8.8 or valkey-9"),
                };
                return format!(
                    "{servers} at the length of one of the stream's texts; for such a server, \
                     pass --for {cure}"
                );
            }
            Loss::Producers | Loss::Releases => "redis-8.8",
            Loss::FieldExpiry | Loss::ActiveTimes => "redis-8 or valkey-9",
        };
        format!("{}; to avoid this, pass --for {cure}", loss.description())
    }

    /// The warning for a serialized value that only some of the format's servers load. `body`
    /// begins with the value's RDB type.
    fn refusal(self, body: &[u8]) -> Option<String> {
        let version = match (self, *body.first()?) {
            (Self::Redis8, STREAM_WITH_PRODUCERS) => "8.6",
            (Self::Redis8, STREAM_WITH_RELEASES) => "8.8",
            _ => return None,
        };
        Some(format!(
            "servers before Redis {version} refuse the file because of this stream; for such a \
             server, pass --for redis-7.4"
        ))
    }
}

/// The keys that a file gets, and their format.
#[derive(Clone, Copy)]
pub(super) struct Contents<'a> {
    pub(super) selection: &'a Selection,
    pub(super) format: Format,
    /// Whether a key may lose what the format lacks.
    pub(super) allows_loss: bool,
}

/// The contents of a file that was written.
pub(super) struct Written {
    /// The version in the file's header.
    version: u16,
    keys: u64,
    /// The keys that have a module's type, such as JSON.
    module_values: u64,
    libraries: usize,
    /// The commands that create the search indexes in another server.
    index_commands: Vec<String>,
    /// A warning for each index that covers more than the selected keys.
    left_out: Vec<String>,
    /// The names of the ACL users, which the file lacks.
    users: Vec<String>,
    bytes: u64,
    warnings: Findings,
}

/// Runs the subcommand.
pub fn run(export: &Export) -> anyhow::Result<ExitCode> {
    let shown = export.file.display();
    let is_piped = export.file == Path::new("-");
    let login = export.cluster.login.read()?;
    let mut progress = Progress::new();
    let selection = &export.cluster.keys.read()?;
    let contents = Contents { selection, format: export.format, allows_loss: export.allow_loss };
    let mut write =
        |file: &File, at: &Path| export.cluster.write(&login, contents, file, at, &mut progress);
    let written = if is_piped {
        let out = std::io::stdout();
        ensure!(!out.is_terminal(), "standard output is a terminal: redirect it, or name a file");
        write(&out.as_fd().try_clone_to_owned()?.into(), &std::env::temp_dir())?
    } else {
        replace(&export.file, &mut write)?
    };
    let Written { version, keys, module_values, libraries, index_commands, users, bytes, .. } =
        written;
    let mut warnings = written.warnings;
    progress.clear();
    written.left_out.iter().for_each(|warning| warnings.add(None, warning));
    if module_values > 0 {
        let reason = "only a server with those modules loads the file";
        warnings.add(
            None,
            &format!("{module_values} keys have types of modules, such as JSON: {reason}"),
        );
    }
    let summary = if export.json {
        serde_json::to_string_pretty(&json!({
            "rdb_version": version,
            "keys": keys,
            "function_libraries": libraries,
            "index_commands": index_commands,
            "users_left_out": users,
            "file_bytes": bytes,
            "warnings": warnings,
        }))?
    } else {
        let size = mib(bytes);
        let warnings = warnings.count;
        format!(
            "exported {keys} keys and {libraries} function libraries to {shown}, {size}; \
             {warnings} warnings"
        ) + &advice_on_version(version)
            + &advice_on_users(&users)
            + &advice_on_indexes(&index_commands)
    };
    // Standard output has the file itself.
    if is_piped {
        writeln!(std::io::stderr().lock(), "{summary}")?;
    } else {
        writeln!(std::io::stdout().lock(), "{summary}")?;
    }
    Ok(ExitCode::SUCCESS)
}

fn advice_on_version(version: u16) -> String {
    let servers = match version {
        11 => "Redis 7.2 or later, or Valkey",
        12 => "Redis 7.4 or later",
        13 => "Redis 8.6 or later",
        14 => "Redis 8.8 or later",
        _ => return String::new(),
    };
    format!("\nthe file needs {servers}; --for chooses another server")
}

fn advice_on_users(users: &[String]) -> String {
    if users.is_empty() {
        return String::new();
    }
    format!("\nthe file has no ACL users; ACL LIST prints the rules of '{}'", users.join("', '"))
}

fn advice_on_indexes(commands: &[String]) -> String {
    if commands.is_empty() {
        return String::new();
    }
    format!(
        "\nonly Flotilla reads the file's search indexes; these commands create them:\n{}",
        commands.join("\n")
    )
}

/// Has `write` fill a temporary file in the directory of `file`, and renames it.
fn replace(
    file: &Path,
    write: &mut dyn FnMut(&File, &Path) -> anyhow::Result<Written>,
) -> anyhow::Result<Written> {
    let shown = file.display();
    let path = std::path::absolute(file)?;
    // The rename would replace a device or a symbolic link itself.
    let is_other = file.symlink_metadata().is_ok_and(|found| !found.is_file());
    ensure!(!is_other, "{shown} is not a regular file");
    let directory = path.parent().unwrap_or(&path);
    let unwritable = || format!("can't write {shown}");
    let part = Builder::new().prefix(PREFIX).tempfile_in(directory).with_context(unwritable)?;
    let written = write(part.as_file(), directory)?;
    part.as_file().sync_all().with_context(unwritable)?;
    part.persist(&path).with_context(unwritable)?;
    File::open(directory)?.sync_all().with_context(unwritable)?;
    Ok(written)
}

/// Counts the bytes that are written to a file or a pipe.
struct Counted<'a>(&'a File, u64);

impl Write for Counted<'_> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.write(bytes).inspect(|count| self.1 += *count as u64)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.0.flush()
    }
}

/// The oldest version of Redis's format that holds all keys of a backup. Fails if `format` would
/// lose data, and that is not allowed.
fn needed_version(
    backup: &Path,
    manifest: &Manifest,
    Contents { selection, format, allows_loss }: Contents<'_>,
) -> anyhow::Result<u16> {
    let mut needed = Server::Redis7.version();
    let mut refused = Findings::new(Some("can't export"));
    let mut body = Vec::new();
    for shard in &manifest.shards {
        read_through(backup, &shard.file, &mut |_, _| (), &mut |item| {
            if !selection.has(item.database(), item.key()) {
                return Ok(());
            }
            let mut losses_for = |server| {
                body.clear();
                item.serialize(server, &mut body).unwrap_or_default()
            };
            // A key that suits the oldest format suits all.
            let Some(version) = losses_for(Server::Redis7).into_iter().map(Loss::version).max()
            else {
                return Ok(());
            };
            needed = needed.max(version);
            for loss in losses_for(format.server()) {
                if loss.changes_data() && !allows_loss {
                    refused.add(Some((item.database().into(), item.key())), &format.reason(loss));
                }
            }
            Ok(())
        })?;
    }
    ensure!(
        refused.count == 0,
        "nothing was exported: that server can't hold the keys named above. Leave out --for, or \
         pass --allow-loss"
    );
    Ok(needed)
}

impl Cluster {
    /// Writes the selected keys and the functions to a file. `directory` holds the backup.
    pub(super) fn write(
        &self,
        login: &Login,
        contents: Contents<'_>,
        file: &File,
        directory: &Path,
        progress: &mut Progress,
    ) -> anyhow::Result<Written> {
        let unwritable = || format!("can't write to {}", directory.display());
        let backup =
            Builder::new().prefix(PREFIX).tempdir_in(directory).with_context(unwritable)?;
        let manifest =
            copy_data(&self.contact.at, login, backup.path(), self.mib_per_second, progress)?;
        let codes = match manifest.functions()? {
            Some(dump) => Payload::open(&dump).context("a damaged dump")?.functions(usize::MAX)?,
            None => Vec::new(),
        };
        let Contents { selection, format, .. } = contents;
        let server = format.server();
        progress.begin("choosing the format");
        let version = format.version(needed_version(backup.path(), &manifest, contents)?);
        let mut writer = Writer::new(Counted(file, 0), version);
        let RestoredMetadata { users, mut indexes, .. } =
            read_metadata(backup.path(), &manifest, &[])?;
        let mut warnings = Findings::new(Some("warning"));
        let left_out = indexes.select(selection);
        let is_selected = |name: &[u8]| indexes.definitions.contains_key(name);
        if let Some(definitions) = read_meta(backup.path(), &manifest)?
            .and_then(|it| it.encoded_indexes_where(is_selected))
        {
            writer.indexes(&definitions);
        }
        for code in &codes {
            writer.functions(code);
        }
        let mut keys = 0;
        let mut body = Vec::new();
        let mut module_values = 0;
        for shard in &manifest.shards {
            read_through(backup.path(), &shard.file, &mut |_, _| (), &mut |item| {
                // The key of a running `import --follow` is no data of the user.
                if item.key() == MARKER || !selection.has(item.database(), item.key()) {
                    return Ok(());
                }
                body.clear();
                // A hash whose fields have all expired is left out.
                let Some(losses) = item.serialize(server, &mut body) else { return Ok(()) };
                let database = item.database().into();
                let key = item.key();
                let reasons = losses.into_iter().map(|loss| format.reason(loss));
                for reason in reasons.chain(format.refusal(&body)) {
                    warnings.add(Some((database, key)), &reason);
                }
                module_values += u64::from(flotilla_kv::is_module_dump(&body));
                keys += 1;
                progress.show(|| format!("written: {keys} keys"));
                writer.key(database, key, item.expires_at_ms(), &body).context(UNWRITABLE)
            })?;
        }
        let Counted(_, bytes) = writer.finish().context(UNWRITABLE)?;
        let index_commands = indexes.command_lines();
        let users = users.iter().map(|user| user.name.escape_ascii().to_string()).collect();
        Ok(Written {
            version,
            keys,
            module_values,
            libraries: codes.len(),
            index_commands,
            left_out,
            users,
            bytes,
            warnings,
        })
    }
}
