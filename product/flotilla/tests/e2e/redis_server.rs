//! `flotilla redis-server` in the place of Redis, and settings that outlast a restart.

mod access;
mod dumps;
mod restrictions;
mod slips;

use std::fs;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use flotilla_server::{Authority, TlsClient};
use tempfile::TempDir;

use crate::support::{
    Cluster, ClusterExt as _, PortRange, Process, RedisServer, Wire, flotilla, is_running, program,
    request, status, wait_for,
};

const READY: &str = "Ready to accept connections";

/// A directory with a link `redis-server`, and a port.
struct Machine {
    directory: TempDir,
    ports: PortRange,
}

impl Machine {
    fn new() -> Self {
        let directory = tempfile::tempdir().expect("a directory for the test");
        symlink(program(), directory.path().join("redis-server")).expect("there is room");
        Self { directory, ports: PortRange::claim(1) }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.file(name), bytes).expect("there is room");
    }

    fn read(&self, name: &str) -> Vec<u8> {
        fs::read(self.file(name)).expect("the file exists")
    }

    fn address(&self) -> String {
        format!("127.0.0.1:{}", self.ports.first())
    }

    /// Starts the link with these arguments, on the machine's port unless they name another.
    fn launch(&self, words: &str) -> Process {
        let mut command = Command::new(self.file("redis-server"));
        command.current_dir(&self.directory).args(words.split_whitespace());
        command.args(["--bind", "127.0.0.1"]);
        if !words.contains("--port") {
            command.args(["--port", &self.ports.first().to_string()]);
        }
        let _ = fs::remove_file(self.file("log"));
        Process::start(command, &self.file("log"))
    }

    fn start(&self, words: &str) -> (Process, Wire) {
        let process = self.launch(words);
        wait_for(READY, || process.printed().contains(READY).then_some(()));
        (process, self.wire())
    }

    fn wire(&self) -> Wire {
        wait_for("the node listens", || Wire::connect(self.ports.first()).ok())
    }
}

fn shut_down((mut process, mut wire): (Process, Wire)) {
    assert!(wire.ask(&[b"SHUTDOWN"]).is_err(), "SHUTDOWN has no reply");
    assert!(process.wait().success());
}

#[test]
fn the_first_command_after_each_start_is_served_and_the_disk_stays_small() {
    let (machine, mut times) = (Machine::new(), Vec::new());
    for start in 1..=11 {
        let (began, process) = (Instant::now(), machine.launch(""));
        let mut wire = machine.wire();
        assert_eq!(wire.say("INCR starts"), start.to_string());
        times.push(began.elapsed());
        assert_eq!(process.printed().contains("founded cluster"), start == 1);
        // Every other process is killed.
        if start % 2 == 0 {
            shut_down((process, wire));
        }
    }
    // Other tests may starve any one start. The first must not wait for an earlier cluster.
    assert!(times[0] < Duration::from_secs(5), "{times:?}");
    assert!(times.iter().any(|time| *time < Duration::from_millis(500)), "{times:?}");
    let files = fs::read_dir(machine.file("dump.flotilla")).expect("the data is there");
    let bytes: u64 = files.flatten().filter_map(|it| Some(it.metadata().ok()?.len())).sum();
    assert!(bytes < 20 << 20, "{bytes}");
}

#[test]
fn a_daemon_serves_a_unix_socket_and_removes_its_files() {
    let machine = Machine::new();
    drop(std::os::unix::net::UnixListener::bind(machine.file("socket")).expect("there is room"));
    let flags = "--port 0 --unixsocket socket --daemonize yes --pidfile pid --logfile daemon.log";
    assert!(machine.launch(flags).wait().success());
    let mut socket = wait_for("the socket", || UnixStream::connect(machine.file("socket")).ok());
    let pid: u32 =
        wait_for("the pid", || fs::read_to_string(machine.file("pid")).ok()?.trim().parse().ok());
    let mut second = machine.launch(flags);
    let (has_failed, mut replies) = (!second.wait().success(), String::new());
    socket.write_all(b"SET k v\r\nGET k\r\nSHUTDOWN NOSAVE\r\n").expect("the node reads");
    socket.read_to_string(&mut replies).expect("the node closes the connection");
    assert_eq!(replies, "+OK\r\n$1\r\nv\r\n");
    assert!(has_failed && second.printed().contains("can't listen on the Unix socket"));
    wait_for("the daemon ends", || (!is_running(pid)).then_some(()));
    assert!(!machine.file("socket").exists() && !machine.file("pid").exists());
    assert!(String::from_utf8_lossy(&machine.read("daemon.log")).contains(READY));
}

#[test]
fn without_a_plain_port_clients_need_tls() {
    let machine = Machine::new();
    let authority = Authority::create(&machine.file("ca")).expect("there is room");
    authority.issue(&machine.file("cert"), &machine.file("key")).expect("there is room");
    let tls = "--tls-cert-file cert --tls-key-file key --tls-ca-cert-file ca";
    let (_node, mut plain) =
        machine.start(&format!("--port 0 --tls-port {} {tls}", machine.ports.first()));
    assert_eq!(plain.say("PING"), "ERR this port takes TLS connections only");
    let (certificate, key) = (machine.file("cert"), machine.file("key"));
    for own in [Some((&certificate, &key)), None] {
        let mut login = flotilla_cli::login::Login::default();
        login.tls = Some(TlsClient::read(&machine.file("ca"), own).expect("they were written"));
        let client = login.connect(&machine.address(), crate::support::PATIENCE);
        assert_eq!(client.and_then(|mut it| it.command(&[b"PING"])).is_ok(), own.is_some());
    }
}

#[test]
fn rewritten_settings_and_users_survive_a_restart() {
    let machine = Machine::new();
    let file = "# Ours\r\nrequirepass old\r\nmaxmemory-policy allkeys-lru\r\nhz 9\r\n\
                notify-keyspace-events KEA\r\n";
    machine.write("redis.conf", file);
    let (node, mut wire) = machine.start("redis.conf --slowlog-max-len 7");
    assert_eq!(node.printed().matches("no effect, and every write is synced: hz\n").count(), 1);
    assert_eq!(wire.say("AUTH old"), "OK");
    assert_eq!(wire.say("CONFIG GET maxmemory-policy"), "maxmemory-policy allkeys-lru");
    let mut subscriber = machine.wire();
    subscriber.say("AUTH old");
    subscriber.say("SUBSCRIBE __keyevent@0__:set");
    for command in [
        "SET k v",
        "CONFIG SET maxmemory 200mb timeout 99 maxmemory-policy volatile-ttl",
        "CONFIG SET requirepass new",
        "ACL SETUSER ann on >hers +ping",
        "CONFIG REWRITE",
        "CONFIG SET timeout 1 maxmemory-policy noeviction",
    ] {
        assert_eq!(wire.say(command), "OK", "{command}");
    }
    assert_eq!(subscriber.next_words(), "message __keyevent@0__:set k");
    drop(node);
    let (_node, mut wire) = machine.start("redis.conf");
    assert!(wire.say("AUTH old").starts_with("WRONGPASS"));
    assert_eq!(["AUTH ann hers", "AUTH new"].map(|login| wire.say(login)), ["OK", "OK"]);
    assert_eq!(
        wire.say("CONFIG GET maxmemory maxmemory-policy slowlog-max-len timeout"),
        "maxmemory 209715200 maxmemory-policy volatile-ttl slowlog-max-len 7 timeout 99"
    );
    assert!(machine.read("redis.conf").starts_with(b"# Ours\r\nmaxmemory-policy volatile-ttl\r\n"));
}

#[test]
fn the_users_of_a_start_replace_the_stored_ones() {
    let machine = Machine::new();
    machine.write("acl", "user ann on >hers ~* alldbs +@all\nuser bob on >his\n");
    let (node, mut wire) = machine.start("--aclfile acl");
    for command in ["ACL SETUSER cy on >saved", "ACL SAVE", "ACL SETUSER di on >unsaved"] {
        assert_eq!(wire.say(command), "OK", "{command}");
    }
    assert_eq!(wire.say("ACL USERS"), "ann bob cy default di");
    drop(node);
    let saved = String::from_utf8(machine.read("acl")).expect("the file is text");
    let kept: Vec<&str> = saved.lines().filter(|line| !line.contains("bob")).collect();
    machine.write("acl", kept.join("\n"));
    let (node, mut wire) = machine.start("--aclfile acl");
    assert_eq!(wire.say("ACL USERS"), "ann cy default");
    drop(node);
    // The stored user `default` needs no password.
    let (_node, mut wire) = machine.start("--requirepass secret");
    assert!(wire.say("GET k").starts_with("NOAUTH"));
    assert_eq!(wire.say("AUTH secret"), "OK");
    assert_eq!(wire.say("ACL USERS"), "ann cy default");
}

#[test]
fn serve_rewrites_its_own_file() {
    let directory = tempfile::tempdir().expect("a directory for the test");
    let file = directory.path().join("flotilla.toml");
    fs::write(&file, "zone = 'a' # Ours\ntimeout = 50\n").expect("there is room");
    let mut cluster = Cluster::of_one(&[format!("--config={}", file.display()).leak()]).start();
    let mut wire = cluster.wire(1);
    assert_eq!(wire.say("CONFIG GET timeout zone"), "timeout 50 zone a");
    assert_eq!(wire.say("CONFIG SET timeout 60 maxmemory 1gb loglevel warning hz 3"), "OK");
    assert_eq!(wire.say("CONFIG REWRITE"), "OK");
    assert!(wire.ask(&[b"SHUTDOWN", b"NOW"]).is_err() && cluster.process(1).wait().success());
    cluster.start_node(1);
    wait_for("the node is ready", || cluster.status(1).ready.then_some(()));
    let mut wire = cluster.wire(1);
    let kept = "hz 3 loglevel warning maxmemory 1073741824 timeout 60";
    assert_eq!(wire.say("CONFIG GET timeout maxmemory loglevel hz"), kept);
    fs::remove_file(&file).expect("the file exists");
    assert!(wire.say("CONFIG REWRITE").starts_with("ERR can't rewrite"));
}

#[test]
fn a_failed_import_leaves_no_data_and_is_repeated() {
    let machine = Machine::new();
    machine.write("dump.rdb", "REDIS0011\0");
    for _ in 0..2 {
        let mut node = machine.launch("");
        assert!(!node.wait().success() && node.printed().contains("can't import"));
    }
    fs::remove_file(machine.file("dump.rdb")).expect("the file exists");
    let (node, mut wire) = machine.start("");
    assert_eq!(wire.say("SET half 1"), "OK");
    drop(node);
    // A crash during an import leaves this file.
    machine.write("dump.flotilla/import-is-incomplete", "");
    machine.write("appendonly.aof", request(&[b"SET", b"whole", b"1"]));
    assert_eq!(machine.start("").1.say("KEYS *"), "whole");
}

#[test]
fn the_log_names_stored_settings() {
    let machine = Machine::new();
    let warnings = ["stay in force: ann.", "allkeys-lru stays in force"];
    let first = machine.start("--user ann on >hers --maxmemory-policy allkeys-lru");
    assert!(!warnings.iter().any(|it| first.0.printed().contains(it)));
    shut_down(first);
    let (node, _) = machine.start("");
    for warning in warnings {
        wait_for(warning, || node.printed().contains(warning).then_some(()));
    }
}

#[test]
fn a_daemon_reads_standard_input_and_names_the_variables_of_other_images() {
    let machine = Machine::new();
    let port = machine.ports.first();
    machine.write("input", format!("port {port}\ntimeout 77\ndaemonize yes\nlogfile log\n"));
    let variables = ["REDIS_PASSWORD", "REDIS_ARGS", "VALKEY_EXTRA_FLAGS"];
    let mut command = Command::new(machine.file("redis-server"));
    command.current_dir(&machine.directory).args(["-", "--bind", "127.0.0.1"]);
    command.stdin(fs::File::open(machine.file("input")).expect("the file exists"));
    command.envs(variables.map(|name| (name, "hush")));
    assert!(command.status().expect("it starts").success());
    let mut wire = machine.wire();
    let timeout = wire.say("CONFIG GET timeout");
    assert!(wire.ask(&[b"SHUTDOWN"]).is_err());
    assert_eq!(timeout, "timeout 77");
    let log = String::from_utf8(machine.read("log")).expect("the log is text");
    assert!(variables.iter().all(|name| log.contains(name)) && !log.contains("hush"), "{log}");
}

#[test]
fn empty_files_and_a_missing_folder_of_includes_do_not_end_the_start() {
    let machine = Machine::new();
    machine.write("appendonly.aof", "");
    machine.write("socket", "");
    let _node = machine.start("--appendonly yes --unixsocket socket --include conf.d/*.conf");
    assert!(UnixStream::connect(machine.file("socket")).is_ok());
}

#[test]
fn two_servers_in_one_directory_keep_their_own_data() {
    let machines = [Machine::new(), Machine::new()];
    let flags = format!("--dir {}", machines[0].directory.path().display());
    let mut servers = [0, 1].map(|at| machines[at].start(&flags));
    assert_eq!([servers[0].1.say("SET k 0"), servers[1].1.say("SET k 1")], ["OK", "OK"]);
    assert!(!machines[0].launch(&flags).wait().success(), "that server runs already");
    drop(servers);
    let mut servers = [1, 0].map(|at| machines[at].start(&flags));
    assert_eq!(servers.each_mut().map(|(_, wire)| wire.say("GET k")), ["1", "0"]);
}

#[test]
fn the_first_import_may_exceed_maxmemory() {
    let machine = Machine::new();
    let set = |key: u8| request(&[b"SET", &[key], &vec![key; 20_000]]);
    machine.write("appendonly.aof", (0..200).flat_map(set).collect::<Vec<_>>());
    assert_eq!(machine.start("--maxmemory 2mb").1.say("DBSIZE"), "200");
}

#[test]
fn scripts_run_in_a_limited_address_space() {
    let machine = Machine::new();
    let port = machine.ports.first();
    let line = format!("ulimit -v 2000000 && exec ./redis-server --bind 127.0.0.1 --port {port}");
    let mut command = Command::new("sh");
    command.current_dir(&machine.directory).args(["-c", &line]);
    let _node = Process::start(command, &machine.file("log"));
    assert_eq!(machine.wire().say("EVAL return#('x'):rep(2e7) 0"), "20000000");
}

/// The steps of the manual.
#[test]
fn a_node_imports_once_and_grows_into_three() {
    let machines = [Machine::new(), Machine::new(), Machine::new()];
    let commands = request(&[b"SET", b"greeting", b"hello"]);
    machines[0].write("appendonly.aof", &commands);
    let mut alone = machines[0].start("--appendonly yes --requirepass x");
    assert_eq!(["AUTH x", "APPEND greeting !"].map(|it| alone.1.say(it)), ["OK", "6"]);
    shut_down(alone);
    let seeds = machines.each_ref().map(Machine::address).join(",");
    let needs_replica = "--min-replicas-to-write 1";
    let mut nodes = Vec::new();
    for machine in &machines {
        machine.write("secret", "the same on all");
        nodes.push(machine.launch(&format!(
            "--requirepass x --seeds {seeds} --secret-file secret {needs_replica}"
        )));
    }
    wait_for("each shard has three voters", || {
        let mut wire = machines[2].wire();
        let json = wire.ask(&[b"AUTH", b"x"]).and_then(|_| wire.ask(&[b"FLOTILLA", b"STATUS"]));
        let flotilla_resp::Value::Bulk(json) = json.ok()? else { return None };
        let status: flotilla_server::Status = serde_json::from_slice(&json).ok()?;
        (status.ready && status.shards.iter().all(|it| it.voters.len() == 3)).then_some(())
    });
    let mut well = flotilla();
    well.args(["status", "--wait", "30", "--at", &seeds]).env("FLOTILLA_PASSWORD", "x");
    assert!(well.output().expect("it starts").status.success());
    drop(nodes.remove(0));
    let mut wire = machines[1].wire();
    assert_eq!(["AUTH x", "GET greeting"].map(|it| wire.say(it)), ["OK", "hello!"]);
    wait_for("two of three nodes accept writes", || (wire.say("SET k v") == "OK").then_some(()));
    assert_eq!(machines[0].read("appendonly.aof"), commands);
}

/// Starts from the files that a real server has written, and from its package's configuration.
fn takes_over(server: &str, stock: Option<&Path>) {
    for (is_append_only, source) in [("no", "dump.rdb"), ("yes", ".manifest")] {
        let machine = Machine::new();
        machine.write("users.acl", "");
        let flags = format!(
            "--dir {} --daemonize no --pidfile pid --logfile /dev/stdout \
             --aclfile users.acl --appendonly {is_append_only} --bind 127.0.0.1 --port {}",
            machine.directory.path().display(),
            machine.ports.first()
        );
        let mut real =
            RedisServer::start(server, machine.ports.first(), machine.directory.path(), &flags);
        for command in ["SET k v", "ACL SETUSER ann on >hers ~k +@read", "ACL SAVE", "SAVE"] {
            assert_eq!(real.wire.say(command), "OK", "{command}");
        }
        // Every directive that the server knows must be known here.
        let names = real.wire.ask(&[b"CONFIG", b"GET", b"*"]).expect("the server answers");
        assert!(real.process.interrupt().success());
        let stock = stock.map(fs::read).transpose().expect("the package has this file");
        machine.write("redis.conf", stock.unwrap_or_default());
        for name in ["redis.conf", "users.acl"] {
            let text = String::from_utf8(machine.read(name)).expect("the file is text");
            machine.write(name, format!("\u{feff}{}", text.replace('\n', "\r\n")));
        }
        let dump = machine.read("dump.rdb");
        let (node, mut wire) =
            machine.start(&format!("redis.conf {flags} {}", unknown_to_the_table(&names)));
        assert!(node.printed().contains(&format!("{source} into")));
        assert_eq!(["AUTH ann hers", "GET k"].map(|it| wire.say(it)), ["OK", "v"]);
        assert!(wire.say("SET k w").starts_with("NOPERM"));
        assert_eq!(machine.read("dump.rdb"), dump);
        assert!(status(machine.ports.first()).is_some_and(|it| it.ready));
    }
}

/// Flags for the names in a reply of `CONFIG GET` that have no meaning here, each with the first
/// word of its value.
fn unknown_to_the_table(reply: &flotilla_resp::Value) -> String {
    let flotilla_resp::Value::Array(words) = reply else { panic!("the reply is a list") };
    let flag = |pair: &[flotilla_resp::Value]| {
        let name = String::from_utf8_lossy(pair[0].as_bytes()?);
        let value = str::from_utf8(pair[1].as_bytes()?).ok()?.split(' ').next()?;
        let is_of_serve = ["cluster-port", "log-format"].contains(&&*name);
        (flotilla_server::Setting::find(&name).is_none() && !is_of_serve)
            .then(|| format!("--{name}={value}"))
    };
    words.chunks(2).filter_map(flag).collect::<Vec<_>>().join(" ")
}

fn named(variable: &str) -> String {
    std::env::var(variable).unwrap_or_else(|_| panic!("{variable} names the server"))
}

#[test]
#[ignore = "needs redis-server"]
fn takes_over_from_redis_7() {
    takes_over("redis-server", Some(Path::new("/etc/redis/redis.conf")));
}

#[test]
#[ignore = "needs Redis 8.8 in FLOTILLA_REDIS_8"]
fn takes_over_from_redis_8() {
    let server = named("FLOTILLA_REDIS_8");
    takes_over(&server, Some(&Path::new(&server).with_file_name("../etc/redis.conf")));
}

/// Its package has no configuration file.
#[test]
#[ignore = "needs Valkey 9 in FLOTILLA_VALKEY_9"]
fn takes_over_from_valkey_9() {
    takes_over(&named("FLOTILLA_VALKEY_9"), None);
}
