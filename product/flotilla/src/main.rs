//! The binary. Its code is in a library, which Cargo compiles while the dependencies are optimized.

fn main() -> std::process::ExitCode {
    flotilla::run()
}
