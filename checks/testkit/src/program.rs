//! The binary under test.

use std::process::Command;
use std::sync::LazyLock;

/// The path of the binary under test: the one in `FLOTILLA`, such as a release build, or else the
/// one that Cargo has built with the running test.
pub fn program() -> &'static str {
    static PROGRAM: LazyLock<String> = LazyLock::new(|| {
        let named = std::env::var("FLOTILLA").or_else(|_| std::env::var("CARGO_BIN_EXE_flotilla"));
        named.unwrap_or_else(|_| beside_test())
    });
    &PROGRAM
}

/// Finds `debug/flotilla` for a test that runs without Cargo, from a directory below `debug`.
fn beside_test() -> String {
    let test = std::env::current_exe().expect("a process knows its file");
    let program = test.ancestors().map(|it| it.join("flotilla")).find(|it| it.is_file());
    program.expect("Cargo has built the program; otherwise set FLOTILLA").display().to_string()
}

/// The binary under test.
pub fn flotilla() -> Command {
    Command::new(program())
}

/// The binary under test, in a process that can't have more than so many descriptors.
pub fn flotilla_limited(descriptors: u64) -> Command {
    limited(program(), Some(descriptors), None)
}

/// The binary under test, in a process with so many bytes of address space.
pub fn flotilla_within(address_space: u64) -> Command {
    limited(program(), None, Some(address_space))
}

/// A program with limits on its descriptors and on the bytes of its address space.
pub(crate) fn limited(
    program: &str,
    descriptors: Option<u64>,
    address_space: Option<u64>,
) -> Command {
    let descriptors = descriptors.map(|most| format!("ulimit -n {most} && "));
    // A process that aborts at this limit leaves no core file.
    let address_space =
        address_space.map(|most| format!("ulimit -c 0 && ulimit -v {} && ", most >> 10));
    let limits: String = descriptors.into_iter().chain(address_space).collect();
    if limits.is_empty() {
        return Command::new(program);
    }
    let mut command = Command::new("sh");
    let script = format!("{limits}exec \"$0\" \"$@\"");
    command.args(["-c", &script, program]);
    command
}

/// Runs a verb of the binary that must succeed, and returns its output.
pub fn output_of(args: &[&str]) -> String {
    let output = flotilla().args(args).output().expect("it starts");
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{args:?}: {errors}");
    String::from_utf8(output.stdout).expect("text")
}

/// The path of the last release's program, from `FLOTILLA_LAST_RELEASE`.
///
/// Panics if there is none, or if the binary under test stands in for that program.
pub fn released_program() -> String {
    let name = "FLOTILLA_LAST_RELEASE";
    let Ok(path) = std::env::var(name) else {
        panic!("{name} must name the last release: `.ci/released` builds it")
    };
    let read = |path| std::fs::read(path).unwrap_or_else(|error| panic!("{path}: {error}"));
    assert!(read(path.as_str()) != read(program()), "{name} names the binary under test");
    path
}
