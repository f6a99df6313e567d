//! `flotilla export`: takes a backup into a temporary directory, and converts it into an RDB file.

use std::fs::File;
use std::io::Write as _;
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
use super::follow::mark::MARK;
use crate::arguments::NODES_OF_UP;
use crate::backup::{copy_data, read_through};

/// The start of the names of temporary files and directories.
const PREFIX: &str = ".flotilla-export-";

/// `flotilla export`
#[derive(Debug, Args)]
pub struct Export {
    /// RDB file to write; an existing file is replaced once the new one is complete
    file: PathBuf,
    /// Oldest server that must load the file
    #[arg(long = "for", value_enum, default_value = "redis-7", value_name = "SERVER")]
    format: Format,
    #[command(flatten)]
    cluster: Cluster,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The cluster that `export` and `compare` read
#[derive(Debug, Args)]
pub(crate) struct Cluster {
    /// Nodes to contact; the first reachable one is used to discover the rest
    #[arg(long, default_value = NODES_OF_UP, value_name = "HOST:PORT,…")]
    pub(super) at: String,
    #[command(flatten)]
    pub(super) login: NodeLogin,
    /// Maximum rate at which a node sends its data, in MiB per second
    #[arg(long, default_value_t = 64, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1024))]
    mib_per_second: u64,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    /// Redis 7.0 and later, and Valkey; hash fields lose their expiry
    #[value(name = "redis-7")]
    Redis7,
    /// Redis 7.4 and 8
    #[value(name = "redis-8")]
    Redis8,
    /// Valkey 9
    #[value(name = "valkey-9")]
    Valkey9,
}

/// The contents of a file that was written.
pub(super) struct Written {
    keys: u64,
    libraries: usize,
    warnings: Findings,
}

/// Runs the subcommand.
pub fn run(export: &Export) -> anyhow::Result<ExitCode> {
    let shown = export.file.display();
    let is_other = export.file.symlink_metadata().is_ok_and(|found| !found.is_file());
    ensure!(!is_other && export.file != Path::new("-"), "{shown} is not a regular file");
    let server = match export.format {
        Format::Redis7 => Server::Redis7,
        Format::Redis8 => Server::Redis8,
        Format::Valkey9 => Server::Valkey9,
    };
    let (login, path) = (export.cluster.login.read()?, std::path::absolute(&export.file)?);
    let directory = path.parent().unwrap_or(&path);
    let unwritable = || format!("can't write {shown}");
    let part = Builder::new().prefix(PREFIX).tempfile_in(directory).with_context(unwritable)?;
    let mut progress = Progress::new();
    let Written { keys, libraries, warnings } =
        export.cluster.write(&login, server, (part.as_file(), directory), &mut progress)?;
    part.as_file().sync_all().with_context(unwritable)?;
    let bytes = part.persist(&path).with_context(unwritable)?.metadata()?.len();
    File::open(directory)?.sync_all().with_context(unwritable)?;
    progress.clear();
    let summary = if export.json {
        serde_json::to_string_pretty(&json!({
            "keys": keys,
            "function_libraries": libraries,
            "file_bytes": bytes,
            "warnings": warnings,
        }))?
    } else {
        let (size, warnings) = (mib(bytes), warnings.count);
        format!(
            "exported {keys} keys and {libraries} function libraries to {shown}, {size}; \
             {warnings} warnings"
        )
    };
    writeln!(std::io::stdout().lock(), "{summary}")?;
    Ok(ExitCode::SUCCESS)
}

impl Cluster {
    /// Writes the cluster's keys and functions to a file. The backup lies in `directory` meanwhile.
    pub(super) fn write(
        &self,
        login: &Login,
        server: Server,
        (file, directory): (&File, &Path),
        progress: &mut Progress,
    ) -> anyhow::Result<Written> {
        let unwritable = || format!("can't write to {}", directory.display());
        let backup =
            Builder::new().prefix(PREFIX).tempdir_in(directory).with_context(unwritable)?;
        let manifest = copy_data(&self.at, login, backup.path(), self.mib_per_second, progress)?;
        let codes = match manifest.functions()? {
            Some(dump) => Payload::open(&dump).context("a damaged dump")?.functions(usize::MAX)?,
            None => Vec::new(),
        };
        let mut writer = Writer::new(file, server.version());
        for code in &codes {
            writer.functions(code);
        }
        let (mut keys, mut warnings, mut body) = (0, Findings::new(Some("warning")), Vec::new());
        for shard in &manifest.shards {
            read_through(backup.path(), &shard.file, &mut |_, _| (), &mut |item| {
                if item.key() == MARK {
                    return Ok(());
                }
                body.clear();
                let Some(losses) = item.serialize(server, &mut body) else { return Ok(()) };
                let (database, key) = (item.database().into(), item.key());
                for loss in losses {
                    warnings.add(Some((database, key)), &reason(loss));
                }
                keys += 1;
                progress.show(|| format!("written: {keys} keys"));
                writer.key(database, key, item.expires_at_ms(), &body).with_context(unwritable)
            })?;
        }
        writer.finish().with_context(unwritable)?;
        Ok(Written { keys, libraries: codes.len(), warnings })
    }
}

fn reason(loss: Loss) -> String {
    let only_redis_has_it = matches!(loss, Loss::Producers | Loss::Releases);
    let other = if only_redis_has_it { "" } else { " or valkey-9" };
    format!("{}; to avoid this, pass --for redis-8{other}", loss.description())
}
