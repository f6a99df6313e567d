//! `CONFIG REWRITE` for the TOML file of `serve` and `run`. Comments and other keys stay.
//!
//! The node passes its settings to a thread beside its event loop, which calls [`TomlFile`]. A key
//! that the file has gets the node's value. Another key is appended, unless its value is the
//! default. `redis_server/rewrite.rs` uses [`rewrite`] for its files too.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, anyhow};
use flotilla_server::{ConfigFiles, FileOutcome, FileTask, Setting, memory_bytes};
use toml::de::DeTable;

/// The nodes of a process share their file, so their rewrites take turns.
static REWRITING: Mutex<()> = Mutex::new(());

/// The file of `--config`.
#[derive(Debug)]
pub(crate) struct TomlFile(pub(crate) PathBuf);

impl ConfigFiles for TomlFile {
    fn run(&self, task: &FileTask) -> Result<FileOutcome, String> {
        let FileTask::Settings { settings, .. } = task else {
            return Err("only `flotilla redis-server` has an ACL file".to_owned());
        };
        rewrite(&self.0, |old| Ok(with_settings(str::from_utf8(old)?, settings)?.into_bytes()))
    }
}

/// Replaces a file atomically and durably by an edit of its bytes. Permissions and symbolic links
/// stay. An error is the text for the client.
pub(crate) fn rewrite(
    path: &Path,
    edit: impl FnOnce(&[u8]) -> anyhow::Result<Vec<u8>>,
) -> Result<FileOutcome, String> {
    let _alone = REWRITING.lock().unwrap_or_else(PoisonError::into_inner);
    let replace = || {
        let path = fs::canonicalize(path)?;
        let directory = path.parent().context("it is no file")?;
        // A rename is atomic only within one file system.
        let mut new = tempfile::NamedTempFile::new_in(directory)?;
        new.write_all(&edit(&fs::read(&path)?)?)?;
        new.as_file().set_permissions(fs::metadata(&path)?.permissions())?;
        new.as_file().sync_all()?;
        new.persist(&path).map_err(|failed| failed.error)?;
        File::open(directory)?.sync_all()?;
        anyhow::Ok(FileOutcome::Written)
    };
    replace().map_err(|error| format!("can't rewrite {}: {error:#}", path.display()))
}

/// Returns the text of a file with these settings.
fn with_settings(text: &str, settings: &BTreeMap<&str, String>) -> anyhow::Result<String> {
    let mut text = text.to_owned();
    let line_end = if text.contains("\r\n") { "\r\n" } else { "\n" };
    for (name, value) in settings {
        let setting = Setting::find(name).expect("a node reports rows of the table");
        let is_default = setting.default == Some(value);
        let line = match *name {
            // The flag has no value for "no limit".
            "maxmemory" if is_default => String::new(),
            "maxmemory" => {
                let bytes = memory_bytes(value).map_err(|why| anyhow!("{name}: {why}"))?;
                format!("{} = {bytes}", setting.key())
            }
            _ => format!("{} = {}", setting.key(), serde_json::to_string(value)?),
        };
        // Each edit moves the later keys, so the text is parsed anew.
        let table = DeTable::parse(&text).map_err(|error| anyhow!("{}", error.message()))?;
        let old = table.get_ref().iter().find(|(key, _)| key.get_ref() == setting.key());
        if let Some(span) = old.map(|(key, value)| key.span().start..value.span().end) {
            text.replace_range(span, &line);
        } else if !is_default {
            let gap = if text.is_empty() || text.ends_with('\n') { "" } else { line_end };
            text.extend([gap, &line, line_end]);
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rewrite_changes_only_the_values() {
        let rewritten = |text, settings: &[(&'static str, &str)]| {
            let settings = settings.iter().map(|(name, it)| (*name, (*it).to_owned())).collect();
            with_settings(text, &settings).map_err(|error| error.to_string())
        };
        let old = "# Ours\r\ntimeout = 5 # idle\r\nmax-memory = '1gb'\r\nport = 1";
        let settings =
            [("timeout", "0"), ("maxmemory", "0"), ("loglevel", "notice"), ("save", "9 1")];
        let new = "# Ours\r\ntimeout = \"0\" # idle\r\n\r\nport = 1\r\nsave = \"9 1\"\r\n";
        assert_eq!(rewritten(old, &settings).as_deref(), Ok(new));
        // The next start would refuse such a file.
        assert!(rewritten("", &[("maxmemory", "1")]).is_err_and(|it| it.contains("32 MiB")));
    }
}
