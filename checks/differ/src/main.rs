//! The command line of the differ.

#![allow(clippy::print_stdout)]

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::{Args, Parser};
use flotilla_differ::{Area, Case, Pair, Recording, Report, Server};

/// Compares the replies of two servers to generated commands of modules. Empties both servers.
#[derive(Parser)]
enum Task {
    /// Compare the replies to generated cases
    Run {
        #[command(flatten)]
        comparison: Comparison,
        #[command(flatten)]
        sample: Sample,
    },
    /// Compare the replies to the commands in a file, one a line
    File {
        #[command(flatten)]
        comparison: Comparison,
        /// The file; a line `HELLO 3` selects RESP3
        file: PathBuf,
    },
    /// Store the reference's replies to generated cases in a file
    Record {
        /// The reference: HOST:PORT, or the path of a Unix socket
        theirs: String,
        /// The file to replace
        file: PathBuf,
        /// Start even if the server has data, and delete that data
        #[arg(long)]
        flush: bool,
        #[command(flatten)]
        sample: Sample,
    },
    /// Compare a server's replies with those that `record` has stored
    Replay {
        /// The server under test: HOST:PORT, or the path of a Unix socket
        ours: String,
        /// The file of `record`
        file: PathBuf,
        /// Start even if the server has data, and delete that data
        #[arg(long)]
        flush: bool,
    },
    /// Print the commands of a case
    Show {
        /// The case's area
        area: Area,
        /// The case's seed
        seed: u64,
    },
}

#[derive(Args)]
struct Comparison {
    /// The server under test: HOST:PORT, or the path of a Unix socket
    ours: String,
    /// The reference: HOST:PORT, or the path of a Unix socket
    theirs: String,
    /// Start even if a server has data, and delete that data
    #[arg(long)]
    flush: bool,
    /// Examples to show of each kind of difference
    #[arg(long, default_value_t = 1)]
    examples: usize,
    /// Show examples only of the kinds that contain this text
    #[arg(long, default_value = "")]
    kind: String,
    /// Runs to spend on shrinking each example
    #[arg(long, default_value_t = 150)]
    shrink: usize,
}

#[derive(Args)]
struct Sample {
    /// The areas, separated by commas [default: all but hybrid]
    #[arg(long, value_delimiter = ',')]
    areas: Vec<Area>,
    /// The seed of the first case
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// The number of commands, in equal shares for the areas
    #[arg(long, default_value_t = 2000)]
    commands: usize,
}

fn main() -> anyhow::Result<ExitCode> {
    match Task::parse() {
        Task::Run { comparison, sample } => comparison.run(|pair, report| {
            sample.for_each_case(|origin, case| {
                let verdicts = pair.compare(&case)?;
                let judged = verdicts.len();
                report.add(origin, &case, verdicts);
                Ok(judged)
            })
        }),
        Task::Record { theirs, file, flush, sample } => {
            let mut server = connect(&theirs, flush)?;
            let mut recordings = Vec::new();
            sample.for_each_case(|origin, case| {
                let answers = server.run(&case)?;
                let answered = answers.len();
                recordings.push(Recording { origin: origin.to_owned(), case, answers });
                Ok(answered)
            })?;
            server.flush()?;
            Recording::write_all(&recordings, &file)?;
            Ok(ExitCode::SUCCESS)
        }
        Task::Replay { ours, file, flush } => {
            let mut server = connect(&ours, flush)?;
            let mut report = Report::new(1);
            for recording in Recording::read_all(&file)? {
                recording.replay(&mut server, &mut report)?;
            }
            server.flush()?;
            print!("{report}");
            Ok(if report.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        }
        Task::File { comparison, file } => {
            let name = file.display().to_string();
            let text = std::fs::read_to_string(&file).with_context(|| format!("reading {name}"))?;
            let case: Case = text.parse()?;
            comparison.run(|pair, report| {
                report.add(&name, &case, pair.compare(&case)?);
                Ok(())
            })
        }
        Task::Show { area, seed } => {
            print!("{}", area.case(seed));
            Ok(ExitCode::SUCCESS)
        }
    }
}

impl Comparison {
    /// Connects, lets `compare` fill a report, and prints the report.
    fn run(
        &self,
        compare: impl FnOnce(&mut Pair, &mut Report) -> anyhow::Result<()>,
    ) -> anyhow::Result<ExitCode> {
        let ours = connect(&self.ours, self.flush)?;
        let theirs = connect(&self.theirs, self.flush)?;
        let mut pair = Pair { ours, theirs };
        let mut report = Report::new(self.examples);
        let outcome = compare(&mut pair, &mut report)
            .and_then(|()| report.shrink(&mut pair, &self.kind, self.shrink));
        // The results so far are useful even if a server has failed.
        print!("{report}");
        outcome?;
        pair.ours.flush()?;
        pair.theirs.flush()?;
        Ok(if report.is_clean() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }
}

impl Sample {
    fn areas(&self) -> Vec<Area> {
        if self.areas.is_empty() { Area::of_redis_7() } else { self.areas.clone() }
    }

    /// Calls `run` with each case and its origin. `run` returns the number of commands that count.
    fn for_each_case(
        &self,
        mut run: impl FnMut(&str, Case) -> anyhow::Result<usize>,
    ) -> anyhow::Result<()> {
        for area in self.areas() {
            let mut commands = 0;
            let goal = self.commands.div_ceil(self.areas().len());
            let mut seed = self.seed;
            while commands < goal {
                let origin = format!("{area} {seed}");
                commands +=
                    run(&origin, area.case(seed)).with_context(|| format!("in case {origin}"))?;
                seed += 1;
            }
            println!("{area}: seeds {}..{seed}", self.seed);
        }
        Ok(())
    }
}

fn connect(address: &str, may_flush: bool) -> anyhow::Result<Server> {
    let mut server = Server::connect(address)?;
    ensure!(may_flush || server.is_empty()?, "{address} has data; pass --flush to delete it");
    Ok(server)
}
