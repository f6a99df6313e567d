//! Restores the users of a backup, after the keys.
//!
//! The restore's own user comes last of all, since its new rules may deny the next command. So a
//! restore that is interrupted earlier can be repeated with the same login.

use anyhow::{Context as _, bail};
use flotilla_cli::login::Login;
use flotilla_cli::progress::Progress;

use super::pipe::Pipe;
use crate::backup::User;

/// The rules that take from an existing user all that the saved rules would only add to.
const RESETS: [&str; 5] = ["resetpass", "resetkeys", "resetchannels", "clearselectors", "-@all"];

/// The users to restore.
pub(super) struct Users {
    others: Vec<User>,
    /// The user as whom the restore is logged in.
    own: Option<User>,
}

impl Users {
    /// Takes the users to restore, and sets the login's own user apart. Fails before anything is
    /// written if the login may not change users.
    pub(super) fn check(
        mut all: Vec<User>,
        login: &Login,
        pipe: &mut Pipe,
    ) -> anyhow::Result<Self> {
        // A name with a space is invalid. A node checks the permission first, and then rejects the
        // name, so this probe changes nothing.
        if !all.is_empty()
            && let Some(error) = pipe.ask(&[b"ACL", b"SETUSER", b"no name"])?.as_error()
            && error.starts_with("NOPERM")
        {
            bail!(
                "the backup has users, and '{}' may not create them: use a --user with the ACL \
                 rule +acl|setuser, or --without-users",
                login.user()
            );
        }
        let own = all.extract_if(.., |user| user.name == login.user().as_bytes()).next();
        Ok(Self { others: all, own })
    }

    pub(super) fn count(&self) -> usize {
        self.others.len() + usize::from(self.own.is_some())
    }

    /// Creates or replaces the users. `last_step` runs while the login still has its permissions.
    pub(super) fn restore(
        &self,
        pipe: &mut Pipe,
        progress: &mut Progress,
        last_step: impl FnOnce(&mut Pipe) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        for user in &self.others {
            set(user, pipe)?;
            progress.say(&format!("restored the user '{}'", user.name.escape_ascii()));
        }
        last_step(pipe)?;
        if let Some(user) = &self.own {
            set(user, pipe).context("everything except this user is restored")?;
            progress.say(&format!(
                "restored the user '{}', which this command used to log in: from now on it has the \
                 passwords and rules of the backup",
                user.name.escape_ascii()
            ));
        }
        Ok(())
    }
}

/// Gives a user exactly the saved rules, in one command.
fn set(user: &User, pipe: &mut Pipe) -> anyhow::Result<()> {
    let mut words: Vec<&[u8]> = vec![b"ACL", b"SETUSER", &user.name];
    words.extend(RESETS.map(str::as_bytes));
    words.extend(user.rules.split(|byte| *byte == b' '));
    match pipe.ask(&words)?.as_error() {
        Some(error) => bail!("the user '{}' can't be restored: {error}", user.name.escape_ascii()),
        None => Ok(()),
    }
}
