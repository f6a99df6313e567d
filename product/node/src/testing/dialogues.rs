//! Golden scripts of one node: the requests that its shards get for each command, and their times.
//!
//! The simulator checks that replies are right. These scripts pin the way to a reply: the rounds,
//! the locks, the bytes that travel, and the timers. `transcript.rs` explains the output.
//!
//! | command | meaning |
//! |---|---|
//! | `start [shards=3] [OPTION=N]` | begins with a new node |
//! | `7 WORDS` | client 7 sends commands, which `;` separates |
//! | `2..9 WORDS` | these clients send in one turn; `%` stands for each one's number |
//! | `wait MS` | time passes, and the node wakes only at its deadlines |
//! | `show all`, `show counts`, `show nothing`, `show VERB…` | selects the requests to show |
//! | `show … mute`, `show … ~TEXT` | shows no replies, or only their lines with this text |
//! | `clock MS` | the wall clock is this far ahead from now on |
//! | `stall SHARD MS` | the shard applies nothing for this time |
//! | `hold`, `job`, `release` | jobs wait; the first one runs; all run again |
//! | `force BRANCH TIMES [after=N]`, `shrink LIMIT…` | as the simulator does |
//! | `tell SHARD WORDS` | the shard gets these requests, as from a coordinator that is gone |
//! | `disk full`, `disk free`, `hangup 7`, `unsent 7 BYTES`, `restart` | events of the driver |
//!
//! The word `x*500` stands for 500 times `x`, and `k{1..9}` for nine words. `$2` is the second word
//! of the last simple reply that had several.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::RangeInclusive;

use flotilla_golden::Command;
use flotilla_kv::rare::{Branch, Limit, simulate};
use flotilla_node_base::event::{ConnId, Event, Now, PortKind};
use flotilla_raft::Time;
use flotilla_shard::{FEATURE_LEVEL, ShardId};

use super::transcript::Transcript;
use super::{Host, WALL_MS};

/// The connection of client 0. The node numbers its own connections from 1.
pub(super) const FIRST_CONN: u64 = 1_000;

thread_local! {
    /// Each entry decides one passage of its branch.
    static FORCED: RefCell<Vec<(Branch, bool)>> = const { RefCell::new(Vec::new()) };
}

struct Dialogue {
    host: Host,
    transcript: Transcript,
}

impl Dialogue {
    fn start(command: &Command) -> Self {
        let number = |name| command.named(name).map(|text| text.parse().expect("a number"));
        FORCED.take();
        simulate(Some(choose), &[]);
        let now = Now { time: Time(1), wall_ms: WALL_MS };
        let mut host = Host::start_at(
            now,
            FEATURE_LEVEL,
            number("shards").unwrap_or(3),
            None,
            BTreeMap::new(),
        );
        host.may_warn = true;
        let options = &mut host.node.facts.options;
        // No keys move unless a script asks for that, and a trial begins after a short run.
        options.recurrence_ms = 0;
        options.max_script_instructions = 10_000_000;
        // The work of such a script makes no snapshot due, so a restart replays the log.
        options.snapshot_log_bytes =
            flotilla_node_base::options::Options::default().snapshot_log_bytes;
        options.max_batch_bytes = number("batch").unwrap_or(options.max_batch_bytes);
        options.max_inline_elements = number("inline").unwrap_or(options.max_inline_elements);
        options.busy_commands = number("busy").unwrap_or(options.busy_commands);
        host.wait(100_000);
        Self { transcript: Transcript::begin(&mut host), host }
    }

    fn run(&mut self, command: &Command) -> Result<String, String> {
        let host = &mut self.host;
        let conn = || command.parsed(0).map(|client: u64| ConnId(FIRST_CONN + client));
        match command.name.as_str() {
            "show" => self.transcript.select(&command.arguments),
            "wait" => self.wait(command.parsed(0)?),
            "stall" => {
                let replica = host.node.shards.replicas.get_mut(ShardId(command.parsed(0)?));
                let until = host.now.time + 1_000 * command.parsed::<u64>(1)?;
                replica.ok_or("no such shard")?.deferred_until = Some(until);
            }
            "clock" => host.wall_ahead_ms = command.parsed(0)?,
            "hold" => host.holds_jobs = true,
            "release" => host.holds_jobs = false,
            "job" if host.jobs.is_empty() => return Ok("no job waits".to_owned()),
            "job" => {
                let mut job = host.jobs.remove(0);
                job.run();
                host.node.finish_job(host.now, job);
            }
            "force" => force(command)?,
            "shrink" => {
                let limits = command.arguments.iter().map(|name| named(Limit::ALL, name));
                simulate(Some(choose), &limits.collect::<Result<Vec<_>, _>>()?);
            }
            "tell" => self.tell(ShardId(command.parsed(0)?), &command.arguments[1..]),
            "disk" => host.tell(Event::DiskFull { is_full: command.argument(0)? == "full" }),
            "hangup" => host.tell(Event::Closed { conn: conn()? }),
            "unsent" => {
                let bytes = command.parsed(1)?;
                host.tell(Event::Unsent { conn: conn()?, bytes, has_progressed: true });
            }
            "restart" => {
                let (state, disk) = (host.state.take(), std::mem::take(&mut host.disk));
                *host = Host::start_at(host.now, FEATURE_LEVEL, 3, state, disk);
                host.may_warn = true;
            }
            clients => {
                for client in range_in(clients).ok_or("no such command")? {
                    self.send(client, &command.arguments);
                }
            }
        }
        self.host.turn();
        self.transcript.record(&mut self.host, 0);
        Ok(self.transcript.take())
    }

    /// Passes a client's commands to the node, without ending the turn.
    fn send(&mut self, client: u64, words: &[String]) {
        let conn = ConnId(FIRST_CONN + client);
        let host = &mut self.host;
        if host.answers.insert(conn, String::new()).is_none() {
            let (remote, local) = ("127.0.0.1:6".to_owned(), "127.0.0.1:7001".to_owned());
            let accepted = Event::Accepted { conn, port_kind: PortKind::Plain, remote, local };
            host.node.handle(host.now, accepted);
        }
        let mut bytes = Vec::new();
        for command in words.split(|word| word == ";") {
            let words = command.iter().map(|word| self.transcript.resolve(word));
            let words = words.flat_map(|word| expand(&word.replace('%', &client.to_string())));
            let words: Vec<String> = words.collect();
            let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
            flotilla_resp::encode_command(&words, &mut bytes);
        }
        host.node.handle(host.now, Event::Received { conn, bytes: &bytes });
    }

    fn tell(&mut self, shard: ShardId, words: &[String]) {
        let writes = words.split(|word| word == ";");
        self.host.submit_joined(shard, writes.map(|it| it.iter().map(String::as_bytes).collect()));
    }

    fn wait(&mut self, span_ms: u64) {
        let began = self.host.now.time;
        let end = began + 1_000 * span_ms;
        while self.host.now.time < end {
            self.host.now.time = self.host.node.deadline().min(end);
            self.host.tell(Event::Wake);
            let elapsed_ms = self.host.now.time.since(began) / 1_000;
            self.transcript.record(&mut self.host, elapsed_ms);
        }
    }
}

fn force(command: &Command) -> Result<(), String> {
    let branch = named(Branch::ALL, command.argument(0)?)?;
    let skipped = command.named("after").map_or(0, |text| text.parse().expect("a number"));
    let passages = 0..skipped + command.parsed::<usize>(1)?;
    FORCED.with_borrow_mut(|forced| forced.extend(passages.map(|at| (branch, at >= skipped))));
    Ok(())
}

fn choose(branch: Branch, is_due: bool) -> bool {
    FORCED.with_borrow_mut(|forced| {
        let next = forced.iter().position(|(of, _)| *of == branch);
        next.is_some_and(|at| forced.remove(at).1) || is_due
    })
}

fn named<T: Copy + Debug>(all: &[T], name: &str) -> Result<T, String> {
    let found = all.iter().find(|variant| format!("{variant:?}") == name);
    found.copied().ok_or_else(|| format!("there is no {name}"))
}

/// Parses `7` or `2..9`.
fn range_in(text: &str) -> Option<RangeInclusive<u64>> {
    let (first, last) = text.split_once("..").unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
}

fn expand(word: &str) -> Vec<String> {
    if let Some((prefix, range)) = word.strip_suffix('}').and_then(|rest| rest.rsplit_once('{'))
        && let Some(range) = range_in(range)
    {
        return range.map(|number| format!("{prefix}{number}")).collect();
    }
    let repeated = word.split_once('*').and_then(|(text, n)| Some(text.repeat(n.parse().ok()?)));
    vec![repeated.unwrap_or_else(|| word.to_owned())]
}

fn run_scripts(topic: &str) {
    flotilla_golden::run(format!("{}/tests/scripts/{topic}", env!("CARGO_MANIFEST_DIR")), || {
        let mut dialogue = None;
        move |command: &Command| {
            if command.name == "start" {
                dialogue = Some(Dialogue::start(command));
                return Ok(String::new());
            }
            let dialogue = dialogue.as_mut().expect("a script begins with `start`");
            Ok(dialogue.run(command).expect("the script's commands are valid"))
        }
    });
}

#[test]
fn coordinator_sends_the_expected_requests() {
    run_scripts("coordinator");
}

#[test]
fn exclusive_calls_fetch_and_write_the_expected_values() {
    run_scripts("exclusive");
}

#[test]
fn leases_serve_the_expected_reads() {
    run_scripts("leases");
}

#[test]
fn trials_end_with_the_expected_verdicts() {
    run_scripts("trials");
}

#[test]
fn changes_reach_their_readers_at_the_expected_times() {
    run_scripts("changes");
}
