//! `cargo xtask package`: a tarball, a Debian package and an OCI image of one binary.
//!
//! The binary needs a glibc at least as new as that of the machine that has built it. The image
//! is the last stage of `deploy/Dockerfile`. A binary for arm64 can be packaged on another
//! processor, with Debian's cross libraries and QEMU.

mod optimized;
mod training;

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, bail, ensure};

use crate::{root, succeed, target};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// A larger binary has debug information, or lacks optimization. A build of `--release` has about
/// 40 MB, and one without optimization over 100 MB.
const PROGRAM_BYTES_MAX: u64 = 60_000_000;
/// The files of the Debian package from the repository: mode, source, and place.
const DEBIAN_FILES: [(&str, &str, &str); 9] = [
    ("644", "LICENSE", "usr/share/doc/flotilla/copyright"),
    ("644", "deploy/flotilla.service", "lib/systemd/system/flotilla.service"),
    ("644", "deploy/flotilla-archive.service", "lib/systemd/system/flotilla-archive.service"),
    ("600", "deploy/archive.env", "etc/flotilla/archive.env"),
    ("644", "deploy/flotilla.toml", "etc/flotilla/flotilla.toml"),
    ("644", "deploy/debian/conffiles", "DEBIAN/conffiles"),
    ("755", "deploy/debian/postinst", "DEBIAN/postinst"),
    ("755", "deploy/debian/prerm", "DEBIAN/prerm"),
    ("644", "README.md", "usr/share/doc/flotilla/README.md"),
];

/// The processor of a binary, and the means to handle such a binary on this machine.
struct Processor {
    /// The names of Linux, and of Debian and OCI.
    name: &'static str,
    architecture: &'static str,
    /// The directory with the libraries, if the binary needs QEMU.
    cross_root: Option<&'static str>,
}

impl Processor {
    fn of(program: &Path) -> anyhow::Result<Self> {
        let mut header = [0; 20];
        fs::File::open(program)?.read_exact(&mut header)?;
        let native = |name, architecture| Self { name, architecture, cross_root: None };
        // The last two bytes are the field `e_machine` of ELF.
        Ok(match (&header[18..], std::env::consts::ARCH) {
            ([62, 0], "x86_64") => native("x86_64", "amd64"),
            ([183, 0], "aarch64") => native("aarch64", "arm64"),
            ([183, 0], _) => {
                Self { cross_root: Some("/usr/aarch64-linux-gnu"), ..native("aarch64", "arm64") }
            }
            _ => bail!("packages need a binary for arm64, or one for x86-64 on such a machine"),
        })
    }

    /// Runs the binary in `work`, and returns its output.
    fn run(&self, work: &Path, words: &[&str]) -> anyhow::Result<String> {
        let emulator = self.cross_root.into_iter().flat_map(|root| ["qemu-aarch64", "-L", root]);
        output(work, &emulator.chain(words.iter().copied()).collect::<Vec<_>>())
    }
}

/// The options of the verb.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Package this binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Build the image on this Debian 12, such as oci-archive:FILE [default: the Dockerfile's]
    #[arg(long, value_name = "IMAGE")]
    base: Option<String>,
}

/// Runs the verb.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    for tool in ["dpkg-deb", "buildah"] {
        output(root(), &[tool, "--version"])?;
    }
    let program = options.program.clone().map_or_else(optimized::build, Ok)?;
    let out = target().join("package");
    if out.exists() {
        fs::remove_dir_all(&out)?;
    }
    let work = &out.join("work");
    fs::create_dir_all(work)?;

    fs::copy(&program, work.join("flotilla"))
        .with_context(|| format!("can't read {}", program.display()))?;
    let processor = &Processor::of(&program)?;
    let bytes = fs::metadata(&program)?.len();
    ensure!(
        bytes < PROGRAM_BYTES_MAX,
        "the binary has {bytes} bytes: package a build of --release"
    );
    let name = format!("../flotilla-{VERSION}-linux-{}", processor.name);
    fs::copy(root().join("LICENSE"), work.join("LICENSE"))?;
    fs::write(work.join("NOTICES"), output(root(), &["bash", "deploy/notices"])? + "\n")?;
    output(
        work,
        &[
            "tar",
            "--owner=0",
            "--group=0",
            "-czf",
            &format!("{name}.tar.gz"),
            "flotilla",
            "LICENSE",
            "NOTICES",
        ],
    )?;
    debian_package(work, processor)?;
    image(work, processor, options.base.as_deref(), &format!("{name}.oci.tar"))?;
    fs::remove_dir_all(work)?;
    eprintln!("written into {}:\n{}", out.display(), output(&out, &["ls"])?);
    Ok(())
}

fn debian_package(work: &Path, processor: &Processor) -> anyhow::Result<()> {
    output(work, &["install", "-D", "flotilla", "deb/usr/bin/flotilla"])?;
    output(work, &["install", "-Dm644", "-t", "deb/usr/share/doc/flotilla", "NOTICES"])?;
    for (mode, source, place) in DEBIAN_FILES {
        output(
            work,
            &[
                "install",
                "-D",
                "-m",
                mode,
                &root().join(source).to_string_lossy(),
                &format!("deb/{place}"),
            ],
        )?;
    }
    processor.run(work, &["./flotilla", "manuals", "deb/usr/share"])?;
    output(work, &["gzip", "-9nr", "deb/usr/share/man"])?;
    let glibc = output(work, &["getconf", "GNU_LIBC_VERSION"])?;
    let control = include_str!("../../deploy/debian/control")
        .replace("@VERSION@", VERSION)
        .replace("@ARCHITECTURE@", processor.architecture)
        .replace("@GLIBC@", glibc.trim_start_matches("glibc "));
    fs::write(work.join("deb/DEBIAN/control"), control)?;
    output(work, &["dpkg-deb", "--root-owner-group", "-Zgzip", "--build", "deb", ".."]).map(drop)
}

/// Builds the last stage of the Dockerfile. The files in `work` stand in for the first stage.
fn image(work: &Path, processor: &Processor, base: Option<&str>, file: &str) -> anyhow::Result<()> {
    let dockerfile = fs::read_to_string(root().join("deploy/Dockerfile"))?;
    let last_stage = dockerfile.rfind("\nFROM ").context("the Dockerfile has no stage")?;
    fs::write(work.join("Dockerfile"), &dockerfile[last_stage..])?;

    let work = &fs::canonicalize(work)?;
    let shown = work.display();
    let mut build = Command::new("buildah");
    build.current_dir(work).arg("--storage-driver=vfs");
    build.args([format!("--root={shown}/storage"), format!("--runroot={shown}/storage")]);
    // This isolation needs no runtime, and so also works within a container.
    build.args(["build", "--quiet", "--isolation=chroot", "--arch", processor.architecture]);
    build.args([format!("--file={shown}/Dockerfile"), format!("--build-context=build={shown}")]);
    build.arg("--disable-compression=false");
    build.args(base.map(|base| format!("--from={base}")));
    build.arg(format!("--tag=oci-archive:{file}:localhost/flotilla:{VERSION}")).arg(root());
    succeed(build)
        .context("can't build the image. Without a registry, pass --base: see docs/deploy.md")
}

/// Runs a program in a directory, and returns its output.
fn output(directory: &Path, words: &[&str]) -> anyhow::Result<String> {
    let done = Command::new(words[0])
        .args(&words[1..])
        .current_dir(directory)
        .stderr(Stdio::inherit())
        .output();
    let done = done.with_context(|| format!("can't run {}: is it installed?", words[0]))?;
    ensure!(done.status.success(), "{} has failed", words.join(" "));
    Ok(String::from_utf8_lossy(&done.stdout).trim().to_owned())
}
