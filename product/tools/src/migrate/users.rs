//! Copies the ACL users of a running server, for `import --users`.
//!
//! The users are copied once. Redis does not replicate them, and a later change at the source is
//! often meant for the source alone, such as one that stops the writers. A user that the cluster
//! has already always stays as it is, since another workload may log in with it.

use anyhow::{Context as _, bail, ensure};
use flotilla_access::{DEFAULT, User, Users};
use flotilla_cli::progress::Progress;
use flotilla_rdb::shown;
use flotilla_resp::Value;

use super::findings::{Skip, Unsupported};
use super::live::array;
use crate::restore::Pipe;

/// Picks the users with these names from a reply to `ACL LIST`, or else all but `default`. Names
/// each one that a cluster can't have.
pub(super) fn pick(
    list: Value,
    names: &[String],
    unsupported: &mut Unsupported,
) -> anyhow::Result<Vec<User>> {
    ensure!(
        names.iter().all(|name| name.as_bytes() != DEFAULT),
        "--users: the rules of 'default' would replace the cluster's own login; set them with ACL \
         SETUSER"
    );
    let lines = array(list).context("--users needs ACL LIST at the source")?;
    let lines: Vec<_> = lines.iter().filter_map(Value::as_bytes).collect();
    for name in names {
        let exists = lines.iter().any(|line| name_in(line) == name.as_bytes());
        ensure!(exists, "--users: the source has no user {}", shown(name.as_bytes()));
    }
    let mut picked = Vec::new();
    for line in lines {
        let name = name_in(line);
        let is_named = names.iter().any(|it| it.as_bytes() == name);
        if name == DEFAULT || !(is_named || names.is_empty()) {
            continue;
        }
        let mut parsed = Users::default();
        match parsed.read_text(line) {
            Ok(()) => picked.extend(parsed.find(name).map(|user| User::clone(user))),
            Err(error) => {
                unsupported.add(Skip::Users, &format!("the user {}: {}", shown(name), error.what));
            }
        }
    }
    Ok(picked)
}

/// Creates the users that the cluster lacks.
pub(super) fn copy(users: &[User], pipe: &mut Pipe, progress: &mut Progress) -> anyhow::Result<()> {
    if users.is_empty() {
        return Ok(());
    }
    let present = array(pipe.ask(&[b"ACL", b"LIST"])?).context("can't list the cluster's users")?;
    for user in users {
        let name = shown(user.name());
        let mut lines = present.iter().filter_map(Value::as_bytes);
        match lines.find(|line| name_in(line) == user.name()) {
            Some(line) if line == flotilla_access::line(user) => {}
            Some(_) => progress.say(&format!(
                "warning: the cluster has the user {name} with other rules or passwords, and keeps \
                 those"
            )),
            None => {
                create(user, pipe).with_context(|| format!("the user {name} can't be created"))?;
                progress.say(&format!("created the user {name}"));
            }
        }
    }
    Ok(())
}

fn create(user: &User, pipe: &mut Pipe) -> anyhow::Result<()> {
    let rules = user.rules();
    // After a lost reply, the repetition must not add the selectors again.
    let mut words: Vec<&[u8]> = vec![b"ACL", b"SETUSER", user.name(), b"clearselectors"];
    words.extend(rules.split(|byte| *byte == b' '));
    match pipe.ask(&words)?.as_error() {
        Some(error) => bail!("{error}"),
        None => Ok(()),
    }
}

/// The user's name in a line of `ACL LIST`.
fn name_in(line: &[u8]) -> &[u8] {
    line.split(|byte| *byte == b' ').nth(1).unwrap_or_default()
}
