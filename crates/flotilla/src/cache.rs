//! `flotilla set cache`, and the settings of eviction in a restore.

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use flotilla_cli::progress::Progress;
use flotilla_kv::cache_settings::{CacheSettings, Policy};
use flotilla_kv::keyspace::DATABASES;

use crate::arguments::Set;
use crate::members::refusal;
use crate::restore::{Pipe, addresses};
use crate::units;

/// Makes a database a cache with a budget, or an ordinary database again.
pub(crate) fn set(set: &Set, value: &str) -> anyhow::Result<ExitCode> {
    const EXAMPLE: &str = "flotilla set cache 1 2gb";
    let database = value.parse::<u8>().ok().filter(|database| *database < DATABASES);
    let database = database.with_context(|| {
        format!("cache: '{value}' is no database: give a number from 0 to 15, as in {EXAMPLE}")
    })?;
    let size = set.size.as_ref();
    let size = size.with_context(|| format!("cache: give a size or off, as in {EXAMPLE}"))?;
    let budget = if size.eq_ignore_ascii_case("off") { Ok(0) } else { units::bytes(size) };
    let budget = budget.map_err(|why| anyhow!("cache: {why}, or off"))?;
    let login = set.login.read()?;
    let mut pipe = Pipe::new(addresses(&set.at, &login)?, login, 0);
    change(&mut pipe, &["DATABASE", &database.to_string(), &budget.to_string()])?;
    let outcome = match budget {
        0 => "is no cache: only maxmemory-policy can evict its keys".to_owned(),
        _ => format!("is a cache: its keys are evicted to keep it within {budget} bytes"),
    };
    writeln!(std::io::stdout(), "database {database} {outcome}")?;
    Ok(ExitCode::SUCCESS)
}

/// Gives a cluster the saved settings. The keys are restored by then, so the operator gets the
/// command for a setting that is refused.
pub(crate) fn restore(saved: &CacheSettings, pipe: &mut Pipe, progress: &mut Progress) {
    let policy = Some(saved.policy).filter(|policy| *policy != Policy::default());
    let policy = policy.map(|policy| format!("POLICY {}", policy.name()));
    let budgets = saved.budgets.iter().map(|(number, bytes)| format!("DATABASE {number} {bytes}"));
    for words in policy.into_iter().chain(budgets) {
        progress.say(&match change(pipe, &words.split(' ').collect::<Vec<_>>()) {
            Ok(()) => format!("restored the setting cache {}", words.to_lowercase()),
            Err(reason) => format!("not restored: `FLOTILLA CACHE {words}`: {reason:#}"),
        });
    }
}

fn change(pipe: &mut Pipe, words: &[&str]) -> anyhow::Result<()> {
    let command = ["FLOTILLA", "CACHE"].iter().chain(words).map(|word| word.as_bytes());
    let reply = pipe.ask(&command.collect::<Vec<_>>())?;
    reply.as_error().map_or(Ok(()), |text| Err(refusal(text.to_owned())))
}
