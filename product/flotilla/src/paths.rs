//! Refuses a path that was meant for another machine, or for a shell to expand. Otherwise a backup
//! to `gs://bucket` would succeed into a local directory `gs:`.
//!
//! `settings.rs` applies [`checked`] to each subcommand, so a new flag of the type `PathBuf` gets
//! the check by itself. Only the path's first component is judged, so `./` in front allows any
//! name.

use std::any::TypeId;
use std::path::PathBuf;

use clap::Command;
use clap::builder::{PathBufValueParser, TypedValueParser as _};

/// The argument of `import` and `compare`, which also takes URLs and `-`.
const SOURCES: &str = "sources";
/// The argument of `export`, which also takes `-`.
const RDB_FILE: &str = "rdb_file";

/// Adds the check to every path argument of a subcommand.
pub(crate) fn checked(verb: Command) -> Command {
    verb.mut_args(|arg| {
        if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() && arg.get_id() != SOURCES {
            // An argument whose help calls its value `URL` may name an S3 bucket.
            let takes_buckets = arg.get_value_names().is_some_and(|names| names[0] == "URL");
            let is_piped = arg.get_id() == RDB_FILE;
            let check = move |it: PathBuf| {
                if is_piped && it.as_os_str() == "-" { Ok(it) } else { local(it, takes_buckets) }
            };
            arg.value_parser(PathBufValueParser::new().try_map(check))
        } else {
            arg
        }
    })
}

/// Returns the path unchanged, or the reason to refuse it.
fn local(path: PathBuf, takes_buckets: bool) -> Result<PathBuf, String> {
    let text = path.to_string_lossy();
    let first = text.split('/').next().unwrap_or_default();
    // A colon before a digit is usually part of a time or of an address with its port.
    let is_remote = first.split_once(':').is_some_and(|(host, rest)| {
        host.contains('@') || !rest.starts_with(|letter: char| letter.is_ascii_digit())
    });
    let problem = match first {
        // A node must find the data that it has already written to such a path.
        _ if path.exists() && !text.contains("://") => return Ok(path),
        _ if takes_buckets && text.starts_with("s3://") => return Ok(path),
        _ if takes_buckets && is_remote => "give a local directory, or s3://BUCKET/PATH",
        _ if is_remote => {
            "URLs and other machines are not supported: give a local path, and copy the files with \
             another tool"
        }
        "~" => "no shell has expanded the '~': give the full path",
        "-" => "standard input and output are not supported: give a local path",
        _ => return Ok(path),
    };
    Err(format!("{problem}; put './' in front if you mean this very name"))
}

#[cfg(test)]
mod tests {
    use crate::settings::arguments;

    #[test]
    fn every_verb_refuses_paths_that_are_not_local() {
        let error = |line: &str, path: &str| {
            let words = ["flotilla"].into_iter().chain(line.split(' ')).chain([path]);
            arguments(words.map(Into::into), |_| None).err().map(|error| error.to_string())
        };
        for line in [
            "backup --to",
            "restore --from",
            "export",
            "up --data",
            "serve --seeds a:1 --data",
            "bench --csv",
            "manuals",
            "status --password-file",
        ] {
            for path in ["gs://b/x", "file:///x", "me@host:1", "host:/x", "s3:b", "~/x", "-"] {
                let is_refused = error(line, path).is_some_and(|it| it.contains("'./'"));
                assert_eq!(is_refused, (line, path) != ("export", "-"), "{line} {path}");
            }
            for path in ["./s3:", "/a/b:c", "at-12:30", "x~"] {
                assert_eq!(error(line, path), None);
            }
        }
        assert!(
            error("backup --to", "s3://b/x").is_none() && error("export", "s3://b/x").is_some()
        );
        assert_eq!(error("import", "redis://host"), None);
    }
}
