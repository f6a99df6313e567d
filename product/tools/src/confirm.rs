//! Asks before a setting puts data at risk. A script has no terminal, and only gets the warning.

use std::io::{IsTerminal as _, Write as _, stderr, stdin};

use anyhow::ensure;

/// Prints the consequence of a change. On a terminal, fails unless the operator agrees, or
/// `has_agreed` by `--yes`.
pub(crate) fn confirm(consequence: &str, has_agreed: bool) -> anyhow::Result<()> {
    let _ = writeln!(stderr(), "warning: {consequence}");
    if has_agreed || !stdin().is_terminal() || !stderr().is_terminal() {
        return Ok(());
    }
    write!(stderr(), "Continue? [y/N] ")?;
    let mut answer = String::new();
    stdin().read_line(&mut answer)?;
    ensure!(
        matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"),
        "nothing was changed; --yes skips the question"
    );
    Ok(())
}
