//! The data of the released programs opens, whole, and goes on.
//!
//! Their nodes are bound to their addresses, so that they run in a network namespace of their own.

mod indexes;
mod level_5;
mod level_6;
mod migration;
mod one_node;

use std::io::Write as _;
use std::path::Path;
use std::process::Command;

use flotilla_shard::{FEATURE_LEVEL, OLDEST_SERVED_LEVEL};
use tempfile::TempDir;

use crate::archive::wait_until_printed;
use crate::backup::{backup, from_data, manifest, manifest_keys, restore, succeeded};
use crate::sharding::verb;
use crate::support::{Cluster, Network, PortRange, Process, Wire, program, wait_for};

const ADDRESSES: &str = "[['127.0.0.1:5951','127.0.0.1:5952','127.0.0.1:5953']]";

/// Returns 48 bits of the SHA-1 of a key's name, value and expiries.
const DIGEST: &str = "local key, parts = KEYS[1], {}
    local function add(it)
        if type(it) == 'table' then for _, each in ipairs(it) do add(each) end
        elseif type(it) == 'number' then parts[#parts + 1] = string.format('%.17g', it)
        else parts[#parts + 1] = tostring(it) end
    end
    local function call(verb, ...) return redis.call(verb, key, ...) end
    local function sorted(list) table.sort(list) return list end
    local kind = call('TYPE').ok
    add({key, kind, call('PEXPIRETIME')})
    if kind == 'string' then add(call('GET'))
    elseif kind == 'ReJSON-RL' then add(call('JSON.GET'))
    elseif kind == 'list' then add(call('LRANGE', 0, -1))
    elseif kind == 'set' then add(sorted(call('SMEMBERS')))
    elseif kind == 'zset' then add(call('ZRANGE', 0, -1, 'WITHSCORES'))
    elseif kind == 'hash' then
        for _, field in ipairs(sorted(call('HKEYS'))) do
            add({field, call('HGET', field), call('HPEXPIRETIME', 'FIELDS', 1, field)})
        end
    else
        add({call('XRANGE', '-', '+'), redis.pcall('XPENDING', key, 'workers')})
        add(redis.call('XINFO', 'GROUPS', key))
    end
    return tonumber(redis.sha1hex(table.concat(parts, '|')):sub(1, 12), 16)";

/// The keys of commit `708b51f`, and their digest as that program computes it.
const CONTENTS_OF_708B51F: (usize, u64) = (1_104, 153_794_173_538_620_691);

/// The archive of 0.3.0, as that program restores it. Unlike the backup, it has an extra consumer
/// for the entries that `XNACK` has released.
const CONTENTS_OF_ARCHIVE: (usize, u64) = (1_488, 203_422_662_563_455_139);

/// The archive of 0.4.0 at its end, as that program restores it, and before `doc:new:` was written.
const CONTENTS_OF_ARCHIVE_OF_0_4: (usize, u64) = (1_894, 259_685_102_200_578_815);
const EARLIER_CONTENTS_OF_ARCHIVE_OF_0_4: (usize, u64) = (1_691, 231_481_293_422_910_129);

/// The archive of 0.5.0 at its end, as that program restores it, and before `doc:new:` was written.
const CONTENTS_OF_ARCHIVE_OF_0_5: (usize, u64) = (1_936, 264_864_995_181_463_647);
const EARLIER_CONTENTS_OF_ARCHIVE_OF_0_5: (usize, u64) = (1_712, 233_897_932_945_936_317);

const ZONES: [&str; 3] = [" --zone a", " --zone b", " --zone c"];

/// A release whose fixtures have zones, groups and caches.
struct Release {
    commit: &'static str,
    level: u8,
    /// The keys outside the caches, and their digest as the released program computes it.
    contents: (usize, u64),
    /// Lines of `flotilla set`.
    settings: &'static [&'static str],
}

const VERSION_0_2: Release = Release {
    commit: "6b6893b",
    level: 2,
    contents: (1_488, 203_216_187_577_194_211),
    settings: &[],
};
const VERSION_0_3: Release = Release {
    commit: "1f39582",
    level: 3,
    contents: (1_488, 203_435_881_040_091_121),
    settings: &["reads: lease", "leader-zone: b"],
};
const VERSION_0_4: Release = Release {
    commit: "b6c83ea",
    level: 4,
    contents: (1_894, 259_378_762_229_195_105),
    settings: &["reads: lease", "leader-zone: b"],
};
const VERSION_0_5: Release = Release {
    commit: "f5c0d0a",
    level: 5,
    contents: (1_936, 264_878_213_658_099_629),
    settings: &["reads: lease", "leader-zone: b"],
};

impl Network {
    /// The reply of a node to a command.
    fn redis(&self, port: u16, words: &[&str]) -> String {
        let port = port.to_string();
        self.ask("redis-cli", &[&["-p", &port][..], words].concat())
    }

    /// Starts three nodes with the data of commit `5df4f5c`.
    fn start(&mut self, data: &Path) {
        self.start_nodes(data, &run_lines());
        self.wait_for_key(5951, "key:1", "value 1 ");
    }

    /// Starts three nodes with the command line of the data of commit `708b51f`.
    fn serve(&mut self, data: &Path) {
        self.serve_from(data, 5961, [""; 3]);
    }

    /// Starts three seeds from this port on, each with further flags.
    fn serve_from(&mut self, data: &Path, first: u16, flags: [&str; 3]) {
        self.start_nodes(data, &serve_lines(first, flags));
        self.wait_for_key(first, "absent", "\n");
        self.ask(program(), &["status", "--wait", "--at", &format!("127.0.0.1:{first}")]);
    }

    /// Starts a node for each command line, from node 1 on.
    fn start_nodes(&mut self, data: &Path, lines: &[String]) {
        for (node, line) in (1..).zip(lines) {
            let mut command = self.command(program());
            command.args(line.split(' ')).arg("--data").arg(data.join(format!("n{node}")));
            let log = data.join(format!("n{node}.log"));
            // Tests wait for the lines of this start.
            std::fs::write(&log, "").expect("the directory is there");
            self.nodes.push(Process::start(command, &log));
        }
    }

    fn wait_for_key(&self, first_port: u16, key: &str, start: &str) {
        wait_for("all nodes serve", || {
            // Until a node listens, some versions of `redis-cli` end with an error, others don't.
            let serves = |port: u16| {
                let mut command = self.command("redis-cli");
                let asked = command.args(["-p", &port.to_string(), "GET", key]).output();
                asked.expect("it is there").stdout.starts_with(start.as_bytes())
            };
            (first_port..first_port + 3).all(serves).then_some(())
        });
    }

    /// The number of keys in databases 0 and 3, and the sum of their digests.
    fn digest(&self, port: u16) -> (usize, u64) {
        let (port, script) = (port.to_string(), DIGEST.replace('\n', " "));
        let (mut count, mut sum) = (0, 0);
        for database in ["0", "3"] {
            let keys =
                self.ask("redis-cli", &["-p", &port, "-n", database, "--no-raw", "KEYS", "*"]);
            let mut lines = tempfile::NamedTempFile::new().expect("a file for the test");
            for (_, quoted) in keys.lines().filter_map(|line| line.split_once(") ")) {
                writeln!(lines, "EVAL_RO \"{script}\" 1 {quoted}").expect("there is room");
            }
            let mut command = self.command("redis-cli");
            command.args(["-p", &port, "-n", database]).stdin(lines.reopen().expect("it is there"));
            let output = command.output().expect("it is there").stdout;
            for line in String::from_utf8_lossy(&output).lines() {
                (count, sum) = (count + 1, sum + line.parse::<u64>().expect(line));
            }
        }
        (count, sum)
    }
}

/// The command lines of the nodes of commit `5df4f5c`.
fn run_lines() -> [String; 3] {
    [5951, 5952, 5953].map(|port| format!("run 127.0.0.1 {port} {ADDRESSES}"))
}

/// The command lines of three seeds from this port on, each with further flags.
fn serve_lines(first: u16, flags: [&str; 3]) -> [String; 3] {
    let addresses = [0, 1, 2].map(|at| format!("127.0.0.1:{}", first + at));
    let seeds = addresses.join(",");
    [0, 1, 2].map(|at| {
        format!("serve --seeds {seeds} --advertise {} --insecure{}", addresses[at], flags[at])
    })
}

fn unpack(archive: &str) -> TempDir {
    let directory = tempfile::tempdir().expect("a directory for the test");
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let mut tar = Command::new("tar");
    tar.arg("xf").arg(fixtures.join(archive)).arg("-C").arg(directory.path());
    assert!(tar.status().expect("there is `tar`").success(), "{archive}");
    directory
}

/// Returns the value of `key:N`; see `tests/fixtures/README.md`.
fn value_of(n: usize) -> Option<String> {
    let is_ninth = n.is_multiple_of(9);
    if n.is_multiple_of(10) {
        return is_ninth.then(|| "+".to_owned());
    }
    let value = format!("value {n} ").repeat(1 + n % 7);
    Some(value + if is_ninth { "+" } else { "" })
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn data_of_the_first_release_opens_in_namespaces_and_is_upgraded() {
    for (archive, keys) in
        [("written-by-5df4f5c.tar.xz", 1_838), ("written-by-5df4f5c-with-snapshot.tar.xz", 1_938)]
    {
        let data = unpack(archive);
        let mut network = Network::new("released");
        network.migrate_with_kills(data.path(), &run_lines(), 5951);
        network.start(data.path());
        let ask = |words: &[&str]| network.redis(5952, words);
        assert_eq!(ask(&["DBSIZE"]), keys.to_string());
        for n in (0..2_000).step_by(37).chain([90, 180, 1_980]) {
            let expected = value_of(n).map(|value| value.trim_end().to_owned());
            let found = ask(&["GET", &format!("key:{n}")]);
            assert_eq!(found.trim_end(), expected.unwrap_or_default(), "key:{n}");
        }
        for digit in 0..10_u64 {
            let sum: u64 = (0..300).filter(|n| n % 10 == digit).sum();
            assert_eq!(ask(&["GET", &format!("counter:{digit}")]), sum.to_string());
        }
        assert_eq!(ask(&["STRLEN", "large"]), "300000");
        assert_eq!(ask(&["EXPIRETIME", "expires-2100"]), "4102444800");

        let finish = ["upgrade", "--finish", "--at", "127.0.0.1:5951"];
        network.ask(program(), &finish);
        assert_eq!(ask(&["HSET", "hash", "field", "1"]), "1");
        network.stop();
        network.start(data.path());
        assert_eq!(network.redis(5953, &["HGET", "hash", "field"]), "1");
        assert_eq!(network.redis(5951, &["DBSIZE"]), (keys + 1).to_string());
    }
}

/// The command line names no number of shards, and the data has 16.
#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn data_of_level_1_opens_in_namespaces_and_is_upgraded() {
    let data = unpack("written-by-708b51f.tar.xz");
    let mut network = Network::new("level-1");
    network.migrate_with_kills(data.path(), &serve_lines(5961, [""; 3]), 5961);
    for level in [OLDEST_SERVED_LEVEL, FEATURE_LEVEL] {
        network.serve(data.path());
        let said = network.ask(program(), &["upgrade", "--at", "127.0.0.1:5961"]);
        assert!(said.starts_with(&format!("feature level {level}")), "{said}");
        assert_eq!(network.digest(5962), CONTENTS_OF_708B51F);
        for age in ["old", "new"] {
            let (function, key) = (format!("{age}_get"), format!("{age}:account:19"));
            assert_eq!(network.redis(5963, &["FCALL_RO", &function, "1", &key]), "1019");
            let name = flotilla_kv::scripts::Named::new(
                format!("return 'loaded when {age}' .. ARGV[1]").as_bytes(),
            )
            .sha1;
            let name = hex::encode(name);
            assert_eq!(
                network.redis(5963, &["EVALSHA", &name, "0", "!"]),
                format!("loaded when {age}!")
            );
            let (user, password) = (format!("{age}-user"), format!("{age}-password"));
            let as_user = |key: &str| {
                network.redis(5961, &["--user", &user, "--pass", &password, "GET", key])
            };
            assert_eq!(as_user(&format!("{age}:string:0")), "value 0");
            assert!(as_user("churn:0").starts_with("NOPERM"));
        }
        network.ask(program(), &["upgrade", "--finish", "--at", "127.0.0.1:5961"]);
        network.stop();
    }
    network.serve(data.path());
    assert!(network.ask(program(), &["set", "-p", "5961"]).starts_with("shards: 16\n"));
    for shards in ["17", "2"] {
        network.ask("timeout", &["60", program(), "set", "shards", shards, "-p", "5961"]);
        assert_eq!(network.digest(5962), CONTENTS_OF_708B51F);
    }
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn a_backup_of_level_1_is_restored_in_namespaces_into_the_one_shard_of_a_new_cluster() {
    let data = unpack("backup-by-708b51f.tar.xz");
    let mut network = Network::new("backup-1");
    network.serve(data.path());
    let status = network.ask(program(), &["status", "--json", "--at", "127.0.0.1:5961"]);
    let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
    assert_eq!(status["shards"].as_array().map(Vec::len), Some(2), "shard 0 and one more");
    let backup = data.path().join("backup");
    let backup = backup.to_str().expect("the path is text");
    network.ask(program(), &["restore", "--from", backup, "--at", "127.0.0.1:5961"]);
    assert_eq!(network.digest(5962), CONTENTS_OF_708B51F);
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn data_of_level_2_opens_in_namespaces_and_is_upgraded() {
    open_and_upgrade(&VERSION_0_2);
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn data_of_level_3_opens_in_namespaces_and_is_upgraded() {
    open_and_upgrade(&VERSION_0_3);
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn data_of_level_4_opens_in_namespaces_and_is_upgraded() {
    open_and_upgrade(&VERSION_0_4);
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn data_of_level_5_opens_in_namespaces_and_is_upgraded() {
    open_and_upgrade(&VERSION_0_5);
}

fn open_and_upgrade(release: &Release) {
    let data = unpack(&format!("written-by-{}.tar.xz", release.commit));
    let mut network = Network::new(&format!("level-{}", release.level));
    if release.level < OLDEST_SERVED_LEVEL {
        network.migrate_with_kills(data.path(), &serve_lines(5971, ZONES), 5971);
    }
    for level in [OLDEST_SERVED_LEVEL, FEATURE_LEVEL] {
        network.serve_from(data.path(), 5971, ZONES);
        let said = network.ask(program(), &["upgrade", "--at", "127.0.0.1:5971"]);
        assert!(said.starts_with(&format!("feature level {level}")), "{said}");
        assert_contents(release, &network, 5972);
        network.ask(program(), &["upgrade", "--finish", "--at", "127.0.0.1:5971"]);
        network.stop();
    }
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn a_backup_of_level_2_is_restored_in_namespaces() {
    restore_and_check(&VERSION_0_2, "backup", assert_contents);
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn a_backup_of_level_3_is_restored_in_namespaces() {
    restore_and_check(&VERSION_0_3, "backup", assert_contents);
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn an_archive_of_level_3_is_restored_in_namespaces() {
    restore_and_check(&VERSION_0_3, "archive", |_, network, port| {
        assert_eq!(network.digest(port), CONTENTS_OF_ARCHIVE);
    });
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn a_backup_of_level_4_is_restored_in_namespaces() {
    restore_and_check(&VERSION_0_4, "backup", assert_contents);
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn an_archive_of_level_4_is_restored_in_namespaces() {
    restore_and_check(&VERSION_0_4, "archive", |release, network, port| {
        assert_eq!(network.digest(port), CONTENTS_OF_ARCHIVE_OF_0_4);
        assert_all_but_keys(release, network, port);
    });
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn a_moment_of_an_archive_of_level_4_is_restored_in_namespaces() {
    let moment = ["--time", "2027-01-02T16:10:59Z"];
    let (_data, network) = restore_anew("moment", &VERSION_0_4, "archive", &moment);
    assert_eq!(network.digest(5962), EARLIER_CONTENTS_OF_ARCHIVE_OF_0_4);
    indexes::assert_ages(&network, 5962, VERSION_0_4.level, &["old"]);
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn a_backup_of_level_5_is_restored_in_namespaces() {
    restore_and_check(&VERSION_0_5, "backup", assert_contents);
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn an_archive_of_level_5_is_restored_in_namespaces() {
    restore_and_check(&VERSION_0_5, "archive", |release, network, port| {
        assert_eq!(network.digest(port), CONTENTS_OF_ARCHIVE_OF_0_5);
        assert_all_but_keys(release, network, port);
    });
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn a_moment_of_an_archive_of_level_5_is_restored_in_namespaces() {
    let moment = ["--time", "2027-01-05T14:37:26Z"];
    let (_data, network) = restore_anew("moment", &VERSION_0_5, "archive", &moment);
    assert_eq!(network.digest(5962), EARLIER_CONTENTS_OF_ARCHIVE_OF_0_5);
    indexes::assert_ages(&network, 5962, VERSION_0_5.level, &["old"]);
}

fn restore_and_check(release: &Release, folder: &str, check: fn(&Release, &Network, u16)) {
    let (_data, network) = restore_anew(folder, release, folder, &[]);
    check(release, &network, 5962);
}

/// Restores a folder of a release's fixture into a new cluster, in a network with this name.
fn restore_anew(name: &str, release: &Release, folder: &str, flags: &[&str]) -> (TempDir, Network) {
    let data = unpack(&format!("backup-by-{}.tar.xz", release.commit));
    let mut network = Network::new(&format!("{name}-{}", release.level));
    network.serve_from(data.path(), 5961, ZONES);
    let from = data.path().join(folder).display().to_string();
    let restore = ["restore", "--from", &from, "--at", "127.0.0.1:5961"];
    network.ask(program(), &[&restore, flags].concat());
    (data, network)
}

#[test]
#[ignore = "needs tar and xz"]
fn directory_of_redis_server_of_level_3_opens() {
    let data = unpack("redis-server-by-1f39582.tar.xz");
    let ports = PortRange::claim(1);
    let mut command = Command::new(program());
    command.args(["redis-server", "--bind", "127.0.0.1", "--port", &ports.first().to_string()]);
    command.arg("--dir").arg(data.path().join("single"));
    let server = Process::start(command, &data.path().join("log"));
    wait_until_printed(&server, "Ready to accept connections");
    let mut wire = Wire::connect(ports.first()).expect("the port is open");
    let numbers: Vec<String> = (0..1_000).map(|number| number.to_string()).collect();
    assert_eq!(wire.say("LRANGE list 0 -1"), numbers.join(" "));
    assert!(wire.say("GET large") == "\0".repeat(20 << 20) + "end");
    assert_eq!(wire.say("AUTH reader password"), "OK");
}

fn assert_contents(release: &Release, network: &Network, port: u16) {
    assert_eq!(network.digest(port), release.contents);
    assert_all_but_keys(release, network, port);
}

fn assert_all_but_keys(release: &Release, network: &Network, port: u16) {
    if release.level >= VERSION_0_4.level {
        indexes::assert_ages(network, port, release.level, &["old", "new"]);
    }
    let settings = network.ask(program(), &["set", "-p", &port.to_string()]);
    for line in release.settings {
        assert!(settings.contains(line), "{line} is not in {settings}");
    }
    let groups = network.ask(program(), &["groups", "-p", &port.to_string()]);
    let ask = |line: String| network.redis(port, &line.split(' ').collect::<Vec<_>>());
    for (age, cache) in [("old", 5), ("new", 6)] {
        assert!(groups.contains(&format!("{age}-jobs")), "{groups}");
        assert_eq!(ask(format!("FCALL_RO {age}_get 1 {age}:account:19")), "1019");
        assert_eq!(ask(format!("AUTH {age}-user {age}-password")), "OK");
        assert_eq!(ask(format!("-n {cache} DBSIZE")), ask(format!("SCARD kept:{age}")));
    }
}

#[test]
#[ignore = "needs tar and xz"]
fn one_data_directory_of_each_release_gives_a_backup() {
    for (archive, keys, has_users) in [
        ("written-by-5df4f5c.tar.xz", 1_838, false),
        ("written-by-5df4f5c-with-snapshot.tar.xz", 1_938, false),
        ("written-by-708b51f.tar.xz", CONTENTS_OF_708B51F.0, true),
        ("written-by-6b6893b.tar.xz", 1_963, true),
        ("written-by-1f39582.tar.xz", 1_964, true),
        ("written-by-b6c83ea.tar.xz", 2_369, true),
        ("written-by-f5c0d0a.tar.xz", 2_412, true),
    ] {
        let data = unpack(archive);
        let backup = data.path().join("backup");
        succeeded(from_data(&[data.path().join("n2")], &backup));
        let manifest = manifest(&backup);
        assert_eq!(manifest_keys(&manifest), keys, "{archive}");
        assert_eq!(
            [&manifest["users"], &manifest["functions"]].map(|it| !it.is_null()),
            [has_users; 2]
        );
    }
}

#[test]
#[ignore = "needs xz"]
fn a_log_with_evictions_replays_and_its_settings_are_restored() {
    let data = unpack("cache-of-level-2.tar.xz");
    let (backup, target) = (data.path().join("backup"), Cluster::of_run(1).start());
    succeeded(from_data(&[data.path().join("n1")], &backup));
    assert_eq!(manifest_keys(&manifest(&backup)), 50 + 9);
    succeeded(restore(target.port(1), &backup, &[]));
    let info = Wire::connect(target.port(1)).expect("the port is open").say("INFO");
    for line in ["maxmemory_policy:volatile-lfu", "cache_db1:budget=10000,", "db0:keys=50,"] {
        assert!(info.contains(line), "{line} is not in {info}");
    }
}

#[test]
#[ignore = "needs xz"]
fn a_snapshot_with_paused_expiry_and_a_log_with_a_feed_replay() {
    let data = unpack("following-of-level-2.tar.xz");
    let (backup, target) = (data.path().join("backup"), Cluster::of_run(1).start());
    succeeded(from_data(&[data.path().join("n1")], &backup));
    succeeded(restore(target.port(1), &backup, &[]));
    assert_eq!(Wire::connect(target.port(1)).expect("the port is open").say("INCR late"), "3");
}

#[test]
#[ignore = "needs xz"]
fn snapshots_with_pins_and_a_log_with_moves_replay() {
    let data = unpack("moves-of-level-2.tar.xz");
    let (backup, target) = (data.path().join("backup"), Cluster::of_run(1).start());
    let said = succeeded(from_data(&[data.path().join("n1")], &backup));
    assert!(!said.contains("PARTIAL") && !said.contains("damage"), "{said}");
    let manifest = manifest(&backup);
    assert_eq!((manifest_keys(&manifest), manifest["shards"][2]["keys"].as_u64()), (122, Some(0)));
    succeeded(restore(target.port(1), &backup, &[]));
    let mut wire = Wire::connect(target.port(1)).expect("the port is open");
    assert_eq!(wire.say("MGET key:99 queue:19 single"), "99 19 1");
    assert_eq!(wire.say("LLEN queue:wait"), "2000");
    let groups = verb(target.port(1), "groups");
    for name in ["jobs", "\"queue:\"", "\"single\"", "\"cache:\""] {
        assert!(groups.contains(name), "{name} is not in {groups}");
    }
}

#[test]
#[ignore = "needs xz"]
fn stored_leader_zone_is_backed_up_and_restored() {
    let data = unpack("leader-zone-of-level-3.tar.xz");
    let (backup, target) = (data.path().join("backup"), Cluster::of_one(&["--zone=west"]).start());
    succeeded(from_data(&[data.path().join("n1")], &backup));
    succeeded(restore(target.port(1), &backup, &[]));
    assert!(verb(target.port(1), "set").contains("leader-zone: west\n"));
}

#[test]
#[ignore = "needs root, ip, tar, xz and redis-cli"]
fn backups_name_a_key_that_level_3_has_misplaced_in_namespaces_and_restore_the_owners_value() {
    let data = unpack("misplaced-of-level-3.tar.xz");
    let [live, salvaged] = ["live", "salvaged"].map(|name| data.path().join(name));
    let of_data = succeeded(from_data(&[data.path().join("n1")], &salvaged));
    let mut network = Network::new("misplaced");
    network.enter();
    network.start_nodes(
        data.path(),
        &["serve --seeds 127.0.0.1:5981 --advertise 127.0.0.1:5981 --insecure".into()],
    );
    network.ask(program(), &["status", "--wait", "--at", "127.0.0.1:5981"]);
    let of_live = succeeded(backup(5981, &live, &[]));
    for (said, backup) in [(of_live, live), (of_data, salvaged)] {
        assert!(said.contains("the key 'store' of database 0 is LEFT OUT"), "{said}");
        let target = Cluster::of_run(1).start();
        succeeded(restore(target.port(1), &backup, &[]));
        let mut wire = target.wire(1);
        assert_eq!([wire.say("GET store"), wire.say("DBSIZE")], ["mine", "2"]);
        wire.say("GEORADIUS {ASC}shops 1 1 9 km STORE store ASC");
        assert_eq!(wire.say("ZCARD store"), "1");
    }
}
