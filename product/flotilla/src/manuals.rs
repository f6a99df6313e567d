//! `flotilla manuals`: man pages and shell completions, from the definitions of the flags.
//!
//! The subcommand writes them below a directory such as `/usr/local/share`, where `man` and the
//! shells look for them.

use std::path::Path;
use std::process::ExitCode;
use std::{fs, io};

use anyhow::Context as _;
use clap_complete::Shell;

use crate::settings;

/// The directory in which each shell looks for completions.
const COMPLETIONS: [(Shell, &str); 3] = [
    (Shell::Bash, "bash-completion/completions"),
    (Shell::Fish, "fish/vendor_completions.d"),
    (Shell::Zsh, "zsh/vendor-completions"),
];

/// Runs the subcommand.
pub(crate) fn run(share: &Path) -> anyhow::Result<ExitCode> {
    write(share).with_context(|| format!("can't write below {}", share.display()))?;
    Ok(ExitCode::SUCCESS)
}

fn write(share: &Path) -> io::Result<()> {
    let created = |path| fs::create_dir_all(share.join(path)).map(|()| share.join(path));
    for (shell, path) in COMPLETIONS {
        clap_complete::generate_to(shell, &mut settings::command(), "flotilla", created(path)?)?;
    }
    clap_mangen::generate_to(settings::command(), created("man/man1")?)
}
