//! The binary under test.

use std::process::Command;
use std::sync::LazyLock;

/// The path of the binary under test. `FLOTILLA` may name another one, such as a release build.
pub(crate) fn program() -> &'static str {
    static NAMED: LazyLock<Option<String>> = LazyLock::new(|| std::env::var("FLOTILLA").ok());
    NAMED.as_deref().unwrap_or(env!("CARGO_BIN_EXE_flotilla"))
}

/// The binary under test.
pub(crate) fn flotilla() -> Command {
    Command::new(program())
}

/// The binary under test, in a process that can't have more than so many descriptors.
pub(crate) fn flotilla_limited(descriptors: u64) -> Command {
    let mut command = Command::new("sh");
    let script = format!("ulimit -n {descriptors} && exec \"$0\" \"$@\"");
    command.args(["-c", &script, program()]);
    command
}

/// Runs a verb of the binary that must succeed; gives what it prints.
pub(crate) fn output_of(args: &[&str]) -> String {
    let output = flotilla().args(args).output().expect("it starts");
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{args:?}: {errors}");
    String::from_utf8(output.stdout).expect("text")
}
