//! Golden scripts: rules and what they allow, in the words of `ACL` and its replies.
//!
//! `setuser`, `getuser`, `deluser`, `list`, `dryrun` and `auth` take the arguments of Redis.

use flotilla_access::{Refusal, SelectorDescription, User, Users, line};
use flotilla_golden::Command;
use flotilla_kv::ArgsBuf;
use flotilla_kv::command::resolve;

/// The answer to one line, as text.
fn answer(users: &mut Users, command: &Command) -> Result<String, String> {
    let words: Vec<&[u8]> = command.arguments.iter().map(String::as_bytes).collect();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    match (command.name.as_str(), words.as_slice()) {
        ("setuser", [name, rules @ ..]) => {
            let user = users.changed(name, rules.iter().copied());
            users.set(user.map_err(|error| error.to_string())?);
            Ok(String::new())
        }
        ("getuser", [name]) => Ok(users.find(name).map_or("none".to_owned(), |it| described(it))),
        ("deluser", [name]) => Ok(users.remove(name).to_string()),
        ("list", []) => {
            let lines = users.iter().map(|user| text(line(user)));
            Ok(lines.collect::<Vec<_>>().join("\n"))
        }
        ("dryrun", [name, words @ ..]) => {
            let user = users.find(name).ok_or("no such user")?;
            let request = ArgsBuf::from_slices(words);
            let spec = resolve(request.as_args()).map_err(|rejected| text(rejected.text()))?;
            Ok(match user.authorize(spec, request.as_args()) {
                Ok(()) => "OK".to_owned(),
                Err(Refusal::Denied(denied)) => {
                    text(denied.dry_run(spec, request.as_args(), user.name()))
                }
                Err(Refusal::Sort(error)) => error,
            })
        }
        ("auth", [name, password]) => Ok(users.authenticate(name, password).is_some().to_string()),
        (other, _) => Err(format!("no command {other} with these arguments")),
    }
}

/// A user as `ACL GETUSER` shows it, a line for each field.
fn described(user: &User) -> String {
    let description = user.description();
    let flags = description.flags.join(" ");
    let mut lines = vec![format!("flags: {flags}")];
    lines.extend(description.passwords.iter().map(|digits| format!("password: {digits}")));
    lines.push(permissions(&description.root));
    lines.extend(description.others.iter().map(|it| format!("({})", permissions(it))));
    lines.join("\n")
}

fn permissions(it: &SelectorDescription) -> String {
    let [commands, keys, channels] =
        [&it.commands, &it.keys, &it.channels].map(|bytes| String::from_utf8_lossy(bytes));
    format!("commands: {commands}, keys: {keys}, channels: {channels}")
}

#[test]
fn scripts_are_answered_exactly() {
    flotilla_golden::run("tests/scripts", || {
        let mut users = Users::default();
        move |command| answer(&mut users, command)
    });
}
