//! `cargo xtask kept-seeds`: checks that each kept script still catches its bug.
//!
//! A script names that bug's mutant in a line `# catches: ID`. Its run must fail with the mutant,
//! and pass without. Most changes of the product or the workload give a seed another course;
//! `--renew` then tries the following seeds with the script's faults, and after that the seeds of
//! its family with their own faults. The first run that catches the mutant is written.

use std::fs;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use flotilla_sim::Script;

use super::entry::{self, Entry, Mutant};
use super::hunt::{Outcome, Prey, hunt};
use super::{FOLDER, join, tell};
use crate::{cores, none_failed, root};

const SCRIPTS: &str = "checks/sim/tests/scripts";

/// The options after the verb.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The scripts, without folder and extension [default: all]
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Give each script that misses its mutant a seed that catches it
    #[arg(long)]
    renew: bool,
    /// The CPU time of each of the two searches for a seed
    #[arg(long, default_value_t = 30, requires = "renew")]
    seconds: u64,
    /// The number of parallel workers
    #[arg(long, default_value_t = cores())]
    jobs: NonZeroUsize,
}

/// A script that is kept for a bug.
struct Kept {
    name: String,
    path: PathBuf,
    text: String,
    /// The position of its mutant among all.
    mutant: usize,
}

/// Runs the verb.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    let entries = entry::read(&root().join(FOLDER))?;
    let mutants: Vec<&Mutant> = entries.iter().filter_map(Entry::mutant).collect();
    let mut scripts = read(&mutants)?;
    for name in &options.names {
        ensure!(scripts.iter().any(|script| script.name == *name), "there is no script {name}");
    }
    scripts.retain(|script| options.names.is_empty() || options.names.contains(&script.name));

    let (program, unviable) = join(&mutants)?;
    // A hunt always makes its first run, which has the script's own seed.
    let budget = if options.renew { options.seconds * 1_000_000 } else { 1 };
    let mut prey = Vec::new();
    for Kept { name, path, mutant, .. } in &scripts {
        ensure!(!unviable.contains_key(mutant), "the mutant of {name}: {}", unviable[mutant]);
        let script = Some(path.clone());
        prey.push(Prey { number: *mutant, base: 0, family: None, script, budget });
    }
    let ended = |at: usize, outcome: &Outcome| {
        tell(mutants[prey[at].number], prey[at].number, outcome);
    };
    let mut outcomes = hunt(&program, &prey, options.jobs.get(), ended)?;
    if options.renew {
        for (script, outcome) in scripts.iter_mut().zip(&mut outcomes) {
            if outcome.caught.is_none() && outcome.alarms.is_empty() {
                let mutant = mutants[script.mutant];
                *outcome = script.hunt_in_family(&program, mutant, budget)?;
                tell(mutant, script.mutant, outcome);
            }
        }
    }

    let mut wrong = Vec::new();
    for (script, outcome) in scripts.iter().zip(&outcomes) {
        let settled = script.settle(outcome, options.renew);
        let id = &mutants[script.mutant].id;
        wrong.extend(settled.err().map(|error| format!("{} ({id}): {error:#}", script.name)));
    }
    none_failed(&wrong)
}

/// Has each mutant for which a script is kept hunted with that script.
pub(super) fn give_scripts(prey: &mut [Prey], mutants: &[&Mutant]) -> anyhow::Result<()> {
    for script in read(mutants)? {
        if let Some(prey) = prey.iter_mut().find(|prey| prey.number == script.mutant) {
            prey.script = Some(script.path);
        }
    }
    Ok(())
}

impl Kept {
    /// Gives up the script's own faults, and hunts with those that the seeds of a family draw.
    fn hunt_in_family(
        &mut self,
        program: &Path,
        mutant: &Mutant,
        budget: u64,
    ) -> anyhow::Result<Outcome> {
        let old = self.script()?;
        let family = mutant.family.clone().unwrap_or(old.family);
        let head: Vec<&str> = self.text.lines().take_while(|line| line.starts_with('#')).collect();
        self.text = format!("{}\n{}", head.join("\n"), Script::of(&family, old.seed));
        let prey = Prey {
            number: self.mutant,
            base: old.seed,
            family: Some(family),
            script: None,
            budget,
        };
        Ok(hunt(program, &[prey], 1, |_, _| {})?.remove(0))
    }

    fn script(&self) -> anyhow::Result<Script> {
        Script::parse(&self.text).map_err(anyhow::Error::msg)
    }

    /// Fails unless the script catches its mutant, if need be with a new seed.
    fn settle(&self, outcome: &Outcome, renews: bool) -> anyhow::Result<()> {
        ensure!(outcome.alarms.is_empty(), "without any mutant {} fails", outcome.alarms[0]);
        let old = self.script()?.seed;
        if outcome.caught.as_ref().is_some_and(|catch| catch.seed == old) {
            return Ok(());
        }
        ensure!(renews, "the seed misses the mutant: run `cargo xtask kept-seeds --renew`");
        let advice = "no seed catches the mutant: raise --seconds, or change the script's faults";
        let seed = outcome.caught.as_ref().context(advice)?.seed;
        let text = self.text.replacen(&format!("\nseed {old}\n"), &format!("\nseed {seed}\n"), 1);
        ensure!(text != self.text, "the seed must stand between the comments and the family");
        fs::write(&self.path, text)?;
        println!("{} has the new seed {seed}", self.name);
        Ok(())
    }
}

/// Reads the scripts, except those that bring in a mistake of their own (`# fails:`).
fn read(mutants: &[&Mutant]) -> anyhow::Result<Vec<Kept>> {
    let mut scripts = Vec::new();
    for file in fs::read_dir(root().join(SCRIPTS))? {
        let path = file?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let text = fs::read_to_string(&path)?;
        if text.contains("\n# fails: ") {
            continue;
        }
        let id = text.lines().find_map(|line| line.strip_prefix("# catches: "));
        let id = id.with_context(|| format!("{name} lacks the line `# catches: MUTANT`"))?;
        let mutant = mutants.iter().position(|mutant| mutant.id == id);
        let mutant = mutant.with_context(|| format!("{name}: there is no mutant {id}"))?;
        scripts.push(Kept { name, path, text, mutant });
    }
    ensure!(!scripts.is_empty(), "there is no script in {SCRIPTS}");
    scripts.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(scripts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants::hunt::Catch;

    #[test]
    fn each_kept_script_names_a_mutant() -> anyhow::Result<()> {
        let entries = entry::read(&root().join(FOLDER))?;
        read(&entries.iter().filter_map(Entry::mutant).collect::<Vec<_>>()).map(drop)
    }

    #[test]
    fn seed_that_misses_its_mutant_fails_until_it_is_renewed() -> anyhow::Result<()> {
        let file = tempfile::NamedTempFile::new()?;
        let text = "# catches: A\nseed 4\nplan\n".to_owned();
        let kept = Kept { name: String::new(), path: file.path().into(), text, mutant: 0 };
        let caught = |number| Outcome {
            caught: Some(Catch { number, seed: 4 + number, ..Catch::default() }),
            ..Outcome::default()
        };
        kept.settle(&caught(0), false)?;
        assert!(kept.settle(&caught(3), false).is_err());
        assert!(kept.settle(&Outcome::default(), true).is_err());
        kept.settle(&caught(3), true)?;
        assert_eq!(fs::read_to_string(file.path())?, "# catches: A\nseed 7\nplan\n");
        Ok(())
    }
}
