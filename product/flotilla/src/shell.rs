//! `flotilla shell`: one command, commands from a file or pipe, or a line editor.
//!
//! Like `redis-cli`, the shell formats replies for a terminal and prints them raw otherwise. Errors
//! go to standard error, and the exit code shows whether there were any.
//!
//! The shell is an ordinary client with one connection. Any node serves any key, so there are no
//! redirections to follow. The shell never sends a command twice.

mod help;
mod history;

use std::io::{BufRead as _, IsTerminal as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{anyhow, bail};
use flotilla_cli::client::Client;
use flotilla_cli::login::{Login, Refused};
use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Local, Route, blocking_timeout, resolve};
use flotilla_resp::{Limits, RequestDecoder, Value};
use flotilla_tools::print;
use rustyline::error::ReadlineError;
use rustyline::history::DefaultHistory;
use rustyline::{Config, Editor};

use self::help::Assistant;
use self::history::HistoryFile;
use crate::arguments::Shell;

/// The reply timeout, which exceeds the time that a node holds a request during an election.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

/// Runs the subcommand. Exits with 1 if a reply is an error, except in interactive mode.
pub(crate) fn run(shell: &Shell) -> anyhow::Result<ExitCode> {
    let mut target =
        Target { address: &shell.at, login: shell.login.read()?, database: shell.database };
    let words: Vec<Vec<u8>> = shell.command.iter().map(|arg| arg.as_bytes().to_vec()).collect();
    if let Some(text) = help::asked(&words) {
        print_line(&text)?;
        return Ok(ExitCode::SUCCESS);
    }
    if !words.is_empty() {
        let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        return print_reply(&execute(&mut target.connect()?, &args)?);
    }
    if std::io::stdin().is_terminal() { type_commands(&mut target) } else { read_commands(&target) }
}

/// The address, login and database for connecting.
struct Target<'a> {
    address: &'a str,
    login: Login,
    database: Option<u32>,
}

impl Target<'_> {
    /// Connects and asks for RESP3, whose replies say more about their types.
    fn connect(&self) -> anyhow::Result<Client> {
        let mut client = self.login.connect(self.address, REPLY_TIMEOUT)?;
        let said = client.command(&[b"HELLO", b"3"])?;
        // Ignore NOAUTH, since the user can still type AUTH.
        if let Some(error) = said.as_error().filter(|error| error.starts_with("ERR ")) {
            let refused = || Refused(format!("{} rejected HELLO: {error}", self.address));
            return Err(Refused::in_reply(self.address, error).unwrap_or_else(refused).into());
        }
        if let Some(database) = self.database
            && let Value::Error(error) =
                client.command(&[b"SELECT", database.to_string().as_bytes()])?
        {
            bail!("database {database} can't be selected: {error}");
        }
        Ok(client)
    }
}

/// Sends a command and returns its reply; a blocking command has no timeout. After a subscription
/// or `MONITOR`, prints every message and returns only on an error.
fn execute(client: &mut Client, args: &[&[u8]]) -> anyhow::Result<Value> {
    let command = ArgsBuf::from_slices(args);
    let route = resolve(command.as_args()).ok().map(|spec| spec.route);
    let listens = matches!(route, Some(Route::Subscribe(_) | Route::Local(Local::Monitor)));
    let unsubscribes = matches!(route, Some(Route::Unsubscribe(_)));
    if !listens && !unsubscribes && blocking_timeout(command.as_args()).is_none() {
        return client.command(args);
    }
    // `await_reply` has no timeout, and takes the push messages that answer a change of
    // subscriptions.
    client.send(args)?;
    loop {
        let reply = client.await_reply()?;
        if !listens || reply.as_error().is_some() {
            return Ok(reply);
        }
        _ = print_reply(&reply)?;
    }
}

/// Prints a reply, and returns a failure exit code if the reply is an error.
fn print_reply(reply: &Value) -> anyhow::Result<ExitCode> {
    let mut out = std::io::stdout().lock();
    if let Value::Error(text) = reply {
        drop(out);
        writeln!(std::io::stderr().lock(), "{text}")?;
        return Ok(ExitCode::FAILURE);
    }
    if out.is_terminal() {
        writeln!(out, "{}", print::for_people(reply))?;
    } else {
        out.write_all(&print::raw_line(reply))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Executes the lines of standard input, continuing after error replies.
fn read_commands(target: &Target<'_>) -> anyhow::Result<ExitCode> {
    let mut client = target.connect()?;
    let mut code = ExitCode::SUCCESS;
    for line in std::io::stdin().lock().split(b'\n') {
        let outcome = match split(&line?) {
            Ok(args) if args.is_empty() => continue,
            Ok(args) if ends(&args) => break,
            Ok(args) => {
                let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
                print_reply(&execute(&mut client, &args)?)?
            }
            Err(error) => print_reply(&Value::Error(error.to_string()))?,
        };
        if outcome != ExitCode::SUCCESS {
            code = outcome;
        }
    }
    Ok(code)
}

/// Runs the interactive shell until the user ends it. A lost connection does not end the shell.
fn type_commands(target: &mut Target<'_>) -> anyhow::Result<ExitCode> {
    let mut client = Some(target.connect()?);
    let config = Config::builder().max_history_size(history::LINES_MAX)?.build();
    let mut editor: Editor<Assistant, DefaultHistory> = Editor::with_config(config)?;
    editor.set_helper(Some(Assistant));
    let mut history = HistoryFile::open();
    for line in history.lines() {
        editor.add_history_entry(line)?;
    }
    let prompt = format!("{}> ", target.address);
    loop {
        let line = match editor.readline(&prompt) {
            Ok(line) => line,
            // Ctrl-C drops the line, and Ctrl-D ends the shell.
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(ExitCode::SUCCESS),
            Err(error) => return Err(error.into()),
        };
        let args = match split(line.as_bytes()) {
            Ok(args) if args.is_empty() => continue,
            Ok(args) => args,
            Err(error) => {
                print_line(&format!("(error) {error}"))?;
                continue;
            }
        };
        editor.add_history_entry(&line)?;
        history.add(&line, &args);
        if ends(&args) {
            return Ok(ExitCode::SUCCESS);
        }
        if let Some(text) = help::asked(&args) {
            print_line(&text)?;
            continue;
        }
        match ask(&mut client, target, &args) {
            Ok(reply) => print_line(&print::for_people(&reply))?,
            Err(error) => print_line(&format!("(no reply) {error:#}"))?,
        }
    }
}

/// Whether a line ends the shell.
fn ends(args: &[Vec<u8>]) -> bool {
    args.first().is_some_and(|name| {
        name.eq_ignore_ascii_case(b"exit") || name.eq_ignore_ascii_case(b"quit")
    })
}

/// Sends a command. If the connection breaks, the next command reconnects with the login of the
/// start, and selects the same database. The failed command is not resent, since it may have been
/// applied.
fn ask(
    client: &mut Option<Client>,
    target: &mut Target<'_>,
    args: &[Vec<u8>],
) -> anyhow::Result<Value> {
    // The connection is put back only after a reply, so any error drops it.
    let mut connected = match client.take() {
        Some(client) => client,
        None => target.connect()?,
    };
    let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    let reply = execute(&mut connected, &args)?;
    if let [name, database] = args[..]
        && name.eq_ignore_ascii_case(b"select")
        && reply.as_bytes() == Some(b"OK")
    {
        target.database = String::from_utf8_lossy(database).parse().ok();
    }
    *client = Some(connected);
    Ok(reply)
}

/// Splits a line into arguments with the quoting rules of inline commands.
pub(crate) fn split(line: &[u8]) -> anyhow::Result<Vec<Vec<u8>>> {
    let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line);
    // The leading space prevents a line that begins with `*` from being parsed as an array.
    let bytes = [b" ", line.trim_ascii(), b"\n"].concat();
    let mut decoder = RequestDecoder::new(Limits::default());
    let request = decoder.decode(&bytes).map_err(|_| anyhow!("Invalid argument(s)"))?;
    Ok(request.map_or_default(|request| request.args().map(<[u8]>::to_vec).collect()))
}

fn print_line(text: &str) -> std::io::Result<()> {
    writeln!(std::io::stdout().lock(), "{text}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_split_by_the_rules_of_inline_commands() {
        let args = split(br#" SET "a b" 'c\'d' \n *1 "#).expect("it is right");
        assert_eq!(args, [&b"SET"[..], b"a b", b"c'd", b"\\n", b"*1"]);
        assert_eq!(split(b"*2").expect("it is right"), [b"*2"]);
        assert_eq!(split("\u{feff}PING\r".as_bytes()).expect("it is right"), [b"PING"]);
        assert!(split(b"  ").expect("it is right").is_empty());
        assert!(split(b"GET \"a").is_err());
    }
}
