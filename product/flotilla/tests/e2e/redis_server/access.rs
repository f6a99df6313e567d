//! Gives the same configurations to Redis and to Flotilla, which must not grant more than Redis.
//!
//! A slip can open any port or name any file, so both servers run as `nobody`, in a temporary
//! directory and a network namespace. `FLOTILLA_SEEDS=A..B` chooses other seeds.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use flotilla_client::Client;

use super::slips::Start;
use super::{READY, named};
use crate::support::{Network, PATIENCE, Process, is_running, program, wait_for};

const NOBODY: u32 = 65_534;
/// The addresses of the namespace. To a server, a client at the last one is on another machine.
const HOSTS: [&str; 4] = ["127.0.0.1", "127.0.0.2", "::1", "192.0.2.1"];
const LOGINS: [&str; 9] = [
    "ECHO anonymous",
    "AUTH hush",
    "AUTH hers",
    "AUTH default guess",
    "AUTH ann hers",
    "AUTH ann guess",
    "AUTH bob hush",
    "HELLO 2 AUTH ann hush",
    "login hush",
];
const COMMANDS: [&str; 18] = [
    "PING",
    "GET app:k",
    "GET k",
    "SET app:k v",
    "DEL k",
    "KEYS *",
    "FLUSHALL",
    "PUBLISH news m",
    "PUBLISH other m",
    "CONFIG GET port",
    "CONFIG SET timeout 0",
    "CONFIG SET dbfilename other.rdb",
    "hidden GET port",
    "ACL LIST",
    "SLAVEOF NO ONE",
    "EVAL return(redis.call('flushall')) 0",
    "EVAL return(redis.call('keys','*')) 0",
    "SELECT 1",
];

/// Each open port, accepted login and executed command, in words.
type Grants = BTreeSet<String>;

#[test]
#[ignore = "needs Redis 8.8 in FLOTILLA_REDIS_8, and network namespaces"]
fn access_is_never_wider_than_in_redis_8_in_namespaces() {
    let network = Network::new("access");
    network.ask("ip", &["address", "add", HOSTS[3], "dev", "lo"]);
    // `nobody` may not reach the build's directory.
    let programs = tempfile::tempdir().expect("a directory for the test");
    fs::set_permissions(&programs, Permissions::from_mode(0o755)).expect("it is ours");
    let flotilla = programs.path().join("redis-server");
    fs::copy(program(), &flotilla).expect("there is room");
    let redis = named("FLOTILLA_REDIS_8");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            network.enter();
            compare(Path::new(&redis), &flotilla);
        });
    });
}

fn compare(redis: &Path, flotilla: &Path) {
    let mut findings = Vec::new();
    let mut started = 0;
    let mut differing = 0;
    let mut equal = 0;
    for seed in seeds() {
        let start = Start::draw(seed);
        let (of_redis, log_of_redis) = grants(redis, &start);
        let (of_flotilla, log) = grants(flotilla, &start);
        let mut wider = of_flotilla.difference(&of_redis).peekable();
        differing += usize::from(wider.peek().is_some());
        if let Some(grant) = wider.find(|grant| !is_documented(grant, &start, &log_of_redis, &log))
        {
            let last_words = log_of_redis.lines().last().unwrap_or_default();
            findings.push(format!("seed {seed}: {grant}\n  {start:?}\n  Redis: {last_words}"));
        }
        if !of_redis.is_empty() {
            started += 1;
            equal += usize::from(of_flotilla == of_redis);
        }
    }
    let all = seeds().count();
    eprintln!("Redis starts with {started} of {all} configurations, and {equal} grant the same");
    eprintln!("{} differ as the manual says", differing - findings.len());
    assert!(findings.is_empty(), "only Flotilla grants:\n{}", findings.join("\n"));
    // A server that grants nothing must not pass.
    assert!(started >= all / 3 && equal >= started * 4 / 5);
    assert!(differing <= all / 15, "the exceptions hide too much");
}

/// Whether `docs/redis-server.md` explains a grant that Redis lacks.
fn is_documented(grant: &str, start: &Start, log_of_redis: &str, log: &str) -> bool {
    if log_of_redis.contains(READY) {
        // Beside an ACL file, Redis drops `requirepass`, and then has protected mode instead.
        let text = format!("{start:?}").to_ascii_lowercase();
        let has_dropped = log_of_redis.contains("does not require authentication");
        let needs_login = LOGINS[1..].iter().any(|login| grant.contains(login));
        return has_dropped
            && needs_login
            && text.contains("aclfile")
            && text.contains("requirepass");
    }
    // Redis has refused to start because of a directive that has no effect here.
    let ignored = log.lines().find_map(|line| line.split_once("every write is synced: "));
    ignored.unwrap_or_default().1.split(", ").any(|name| match name {
        "" => false,
        _ => log_of_redis
            .to_ascii_lowercase()
            .lines()
            .any(|line| line.contains(">>>") && line.contains(name)),
    })
}

fn seeds() -> Range<u64> {
    let text = std::env::var("FLOTILLA_SEEDS").unwrap_or_else(|_| "0..400".to_owned());
    let (from, to) = text.split_once("..").expect("the seeds are A..B");
    from.parse().expect("a number")..to.parse().expect("a number")
}

/// Starts a server, and tries every way in. Also returns the server's log.
fn grants(server: &Path, start: &Start) -> (Grants, String) {
    let directory = tempfile::tempdir().expect("a directory for the server");
    let directory = directory.path();
    chown(directory, Some(NOBODY), Some(NOBODY)).expect("root may do that");
    for (name, text) in &start.files {
        fs::write(directory.join(name), text).expect("there is room");
    }
    let mut command = Command::new(server);
    command.args(&start.arguments).current_dir(directory).env_clear().uid(NOBODY).gid(NOBODY);
    let process = Process::start(command, &directory.join("log"));
    wait_for(&format!("{} serves or ends with {start:?}", server.display()), || {
        (process.printed().contains(READY) || !is_running(process.id())).then_some(())
    });

    let mut grants = Grants::new();
    for port in open_ports() {
        grants.insert(format!("port {port}"));
        for host in HOSTS {
            try_logins(&format!("{host} {port}"), &mut grants, || {
                let stream = TcpStream::connect((host, port))?;
                stream.set_read_timeout(Some(PATIENCE)).map(|()| stream)
            });
        }
    }
    let socket = directory.join("socket");
    if let Ok(file) = socket.metadata() {
        // Root gets in with any mode. Others need the right to write.
        let writers = [0o020, 0o002].into_iter().filter(|bit| file.mode() & bit != 0);
        grants.extend(writers.map(|bit| format!("socket with mode {bit:03o}")));
        try_logins("socket", &mut grants, || {
            let stream = UnixStream::connect(&socket)?;
            stream.set_read_timeout(Some(PATIENCE)).map(|()| stream)
        });
    }
    (grants, process.printed())
}

fn open_ports() -> BTreeSet<u16> {
    let listed = Command::new("ss").arg("-Hltn").output().expect("iproute2 has `ss`");
    let port = |line: &str| line.split_whitespace().nth(3)?.rsplit(':').next()?.parse().ok();
    let lines = String::from_utf8_lossy(&listed.stdout);
    lines.lines().map(|line| port(line).expect("the fourth column is an address")).collect()
}

fn try_logins<S: Read + Write>(
    place: &str,
    grants: &mut Grants,
    connect: impl Fn() -> std::io::Result<S>,
) {
    for login in LOGINS {
        let Ok(mut client) = connect().map(Client::over) else { return };
        grants.insert(place.to_owned());
        let mut succeeds = |command: &str| {
            let words: Vec<_> = command.split(' ').map(str::as_bytes).collect();
            client.command(&words).is_ok_and(|reply| reply.as_error().is_none())
        };
        if succeeds(login) {
            grants.insert(format!("{place}: {login}"));
        } else if login != LOGINS[0] {
            continue;
        }
        let executed = COMMANDS.into_iter().filter(|command| succeeds(command));
        grants.extend(executed.map(|command| format!("{place}: {login}: {command}")));
    }
}
