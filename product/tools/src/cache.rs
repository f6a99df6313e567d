//! `flotilla set cache` and `flotilla set quota`, and those settings in a restore.
//!
//! A *cache* is a database with a *budget* in bytes, beyond which the cluster evicts its keys for
//! good. So this command refuses a budget that looks like a typo, and warns before keys become
//! evictable. `FLOTILLA CACHE` stores the setting, and is safe to repeat.

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow, ensure};
use flotilla_cli::progress::Progress;
use flotilla_kv::cache_settings::{CacheSettings, Policy};
use flotilla_kv::keyspace::DATABASES;
use flotilla_resp::Value;
use flotilla_server::{NodeOptions, Status};

use crate::arguments::Set;
use crate::confirm::confirm;
use crate::members::refusal;
use crate::print::count;
use crate::restore::{Pipe, addresses};
use crate::{status, units};

/// A smaller number without a unit is more likely meant as megabytes or gigabytes.
const BARE_BYTES_MIN: u64 = 100_000;

/// Makes a database a cache with a budget, or an ordinary database again. `value` is the database's
/// number.
pub(crate) fn set(set: &Set, value: &str) -> anyhow::Result<ExitCode> {
    let (database, size) = database_and_size(set, "cache", value)?;
    let budget = budget_in(size).map_err(|why| anyhow!("cache: {why}, or off"))?;
    let login = set.login.read()?;
    let mut pipe = Pipe::new(addresses(&set.contact.at, &login)?, login.clone(), 0);
    if budget > 0 {
        let keys = keys_in(&mut pipe, database)?;
        let risks = risks(&status::ask(&set.contact.at, &login)?, database, budget, keys);
        if !risks.is_empty() {
            confirm(&risks.join("; "), set.yes)?;
        }
    }
    change(&mut pipe, &format!("CACHE DATABASE {database} {budget}"))?;
    let outcome = match budget {
        0 => "is no cache: only maxmemory-policy can evict its keys".to_owned(),
        _ => format!("is a cache: its keys are evicted to keep it within {budget} bytes"),
    };
    writeln!(std::io::stdout(), "database {database} {outcome}")?;
    Ok(ExitCode::SUCCESS)
}

/// Gives a database a quota, or removes it. `value` is the database's number.
pub(crate) fn set_quota(set: &Set, value: &str) -> anyhow::Result<ExitCode> {
    let (database, size) = database_and_size(set, "quota", value)?;
    let is_off = size.eq_ignore_ascii_case("off");
    let quota = if is_off { Ok(0) } else { units::bytes(size) };
    let quota = quota.map_err(|why| anyhow!("quota: {why}, or off"))?;
    ensure!(
        !(1..BARE_BYTES_MIN).contains(&quota) || size.contains(char::is_alphabetic),
        "quota: '{size}' means {quota} bytes, which would refuse nearly all writes: add a unit, as \
         in {size}mb"
    );
    let login = set.login.read()?;
    let mut pipe = Pipe::new(addresses(&set.contact.at, &login)?, login, 0);
    change(&mut pipe, &format!("QUOTA {database} {quota}"))?;
    let outcome = match quota {
        0 => "has no quota".to_owned(),
        _ => format!("has a quota: from {quota} bytes on, writes that add data get OOM"),
    };
    writeln!(std::io::stdout(), "database {database} {outcome}")?;
    Ok(ExitCode::SUCCESS)
}

/// The two values of the setting `name`.
fn database_and_size<'a>(set: &'a Set, name: &str, value: &str) -> anyhow::Result<(u8, &'a str)> {
    let example = format!("flotilla set {name} 1 2gb");
    let database = value.parse::<u8>().ok().filter(|database| *database < DATABASES);
    let database = database.with_context(|| {
        format!("{name}: '{value}' is no database: give a number from 0 to 15, as in {example}")
    })?;
    let size = set.size.as_deref();
    Ok((database, size.with_context(|| format!("{name}: give a size or off, as in {example}"))?))
}

/// Parses a budget; 0 stands for `off`.
fn budget_in(size: &str) -> Result<u64, String> {
    if size.eq_ignore_ascii_case("off") || size == "0" {
        return Ok(0);
    }
    match units::bytes(size)? {
        bytes @ ..BARE_BYTES_MIN if !size.contains(char::is_alphabetic) => Err(format!(
            "'{size}' means {bytes} bytes, which would evict nearly all keys: add a unit, as in \
             {size}mb"
        )),
        bytes if bytes < NodeOptions::default().cache_bytes_min => {
            Err(format!("{bytes} bytes would evict nearly all keys: give at least 10kb"))
        }
        bytes => Ok(bytes),
    }
}

/// The number of keys in a database; `None` if the user may not count them.
fn keys_in(pipe: &mut Pipe, database: u8) -> anyhow::Result<Option<usize>> {
    let replies = pipe.ask_all(&mut |requests| {
        requests.push(&[b"SELECT", database.to_string().as_bytes()]);
        requests.push(&[b"DBSIZE"]);
        requests.push(&[b"SELECT", b"0"]);
    })?;
    Ok(match &replies[..] {
        [selected, Value::Integer(keys), _] if selected.as_error().is_none() => {
            Some(*keys as usize)
        }
        _ => None,
    })
}

/// The consequences of a budget that an operator may not intend.
fn risks(status: &Status, database: u8, budget: u64, keys: Option<usize>) -> Vec<String> {
    let mut risks = Vec::new();
    // A database that is empty, or is a cache already, has nothing to lose.
    if keys != Some(0) && status.cache.databases.iter().all(|it| it.database != database) {
        let keys = keys.map_or_else(|| "keys".to_owned(), |keys| count(keys, "key"));
        risks.push(format!(
            "database {database} holds {keys} durably; as a cache, it evicts keys for good \
             beyond {budget} bytes, and at the memory limit"
        ));
    }
    let memory = status.max_memory.saturating_mul(status.nodes.len() as u64);
    // The memory is 0 without a limit.
    if (1..budget).contains(&memory) {
        risks.push(format!("the budget exceeds the memory of all nodes, about {memory} bytes"));
    }
    risks
}

/// Gives a cluster the saved policy, budgets and quotas. Returns the command and the cause for
/// each one that the cluster has refused.
pub(crate) fn restore(
    saved: &CacheSettings,
    pipe: &mut Pipe,
    progress: &mut Progress,
) -> Vec<String> {
    let policy = Some(saved.policy).filter(|policy| *policy != Policy::default());
    let policy = policy.map(|policy| format!("CACHE POLICY {}", policy.name()));
    let budgets =
        saved.budgets.iter().map(|(number, bytes)| format!("CACHE DATABASE {number} {bytes}"));
    let quotas = saved.quotas.iter().map(|(number, bytes)| format!("QUOTA {number} {bytes}"));
    let mut refused = Vec::new();
    for words in policy.into_iter().chain(budgets).chain(quotas) {
        match change(pipe, &words) {
            Ok(()) => progress.say(&format!("restored the setting {}", words.to_lowercase())),
            Err(reason) => refused.push(format!("`FLOTILLA {words}`: {reason:#}")),
        }
    }
    refused
}

/// Sends `FLOTILLA` with these words, and fails at an error reply.
fn change(pipe: &mut Pipe, words: &str) -> anyhow::Result<()> {
    let command = ["FLOTILLA"].into_iter().chain(words.split(' ')).map(str::as_bytes);
    let reply = pipe.ask(&command.collect::<Vec<_>>())?;
    reply.as_error().map_or(Ok(()), |text| Err(refusal(text.to_owned())))
}
