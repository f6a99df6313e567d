//! Tests of ACL users on a single node.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event};

use crate::testing::Host;

const ANN: ConnId = ConnId(2);

struct Fixture(Host);

impl Fixture {
    fn new() -> Self {
        Self(Host::start(None, BTreeMap::new()))
    }

    /// Sends a command as the administrator and returns the reply.
    fn admin(&mut self, line: &str) -> String {
        self.0.ask(line);
        self.0.take_answer()
    }

    /// Sends a command as Ann, connecting first if necessary, and returns the reply.
    fn ann(&mut self, line: &str) -> String {
        self.0.ask_as(ANN, line);
        self.0.take_answer_of(ANN)
    }

    fn is_closed(&self) -> bool {
        self.0.closed.contains(&ANN)
    }
}

#[test]
fn a_node_that_leaves_refuses_a_change_of_users_at_once() {
    let mut fixture = Fixture::new();
    fixture.0.node.facts.run_state.is_draining = true;
    assert_eq!(fixture.admin("CONFIG SET requirepass secret"), "");
    assert!(fixture.0.closed.contains(&crate::testing::CLIENT));
}

#[test]
fn change_of_a_user_reads_no_other_user() {
    use flotilla_kv::execute::charged;

    let mut fixture = Fixture::new();
    let work_of = |fixture: &mut Fixture, line: &str| {
        let before = charged();
        assert_eq!(fixture.admin(line), "+OK\r\n");
        charged() - before
    };
    let among_few = work_of(&mut fixture, "ACL SETUSER ann +get");
    (0..20).for_each(|number| _ = fixture.admin(&format!("ACL SETUSER u{number}")));
    assert!(work_of(&mut fixture, "ACL SETUSER ann +set") < 2 * among_few);
}

const NO_COMMAND: &str = "-NOPERM User ann has no permissions to run the 'set' command\r\n";
const NO_KEY: &str = "-NOPERM No permissions to access a key\r\n";
const NO_AUTH: &str = "-NOAUTH Authentication required.\r\n";

#[test]
fn an_unauthenticated_client_can_do_little() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.ann("GET a"), "$-1\r\n");
    assert_eq!(fixture.admin("CONFIG SET requirepass secret"), "+OK\r\n");
    assert_eq!(fixture.ann("GET a"), "$-1\r\n", "an existing client stays logged in");
    assert_eq!(fixture.ann("RESET"), "+RESET\r\n");
    for line in ["GET a", "ACL WHOAMI", "PING", "MULTI", "SUBSCRIBE news"] {
        assert_eq!(fixture.ann(line), NO_AUTH, "{line}");
    }
    assert!(fixture.ann("HELLO 3").starts_with("-NOAUTH HELLO must be called with"));
    assert!(fixture.ann("NOSUCH").starts_with("-ERR unknown command"));
    assert!(fixture.ann("AUTH guess").starts_with("-WRONGPASS invalid username-password pair"));
    assert_eq!(fixture.ann("AUTH secret"), "+OK\r\n");
    assert_eq!(fixture.ann("ACL WHOAMI"), "$7\r\ndefault\r\n");
    assert!(fixture.ann("HELLO 3 AUTH default secret").starts_with("%7\r\n"));
    assert!(fixture.admin("CONFIG GET requirepass").ends_with("$10\r\n(redacted)\r\n"));
    fixture.0.ask_args(&["CONFIG", "SET", "requirepass", ""]);
    fixture.ann("RESET");
    assert_eq!(fixture.ann("PING"), "+PONG\r\n", "nobody needs a password any more");
}

/// Passwords appear neither in replies, nor in output to other clients, nor in the node's logs.
#[test]
fn passwords_are_shown_to_nobody() {
    const MONITOR: ConnId = ConnId(3);
    let mut fixture = Fixture::new();
    fixture.admin("CONFIG SET slowlog-log-slower-than 0");
    fixture.0.ask_as(MONITOR, "MONITOR");
    assert_eq!(fixture.admin("ACL SETUSER ann on >hunter2 ~* &* +@all"), "+OK\r\n");
    for (line, beginning) in [
        ("AUTH ann hunter2", "+OK"),
        ("AUTH ann hunter22", "-WRONGPASS"),
        ("AUTH hunter2", "-ERR AUTH <password> called without"),
        ("AUTH ann hunter2 hunter2", "-ERR syntax error"),
        ("HELLO 2 AUTH ann hunter2 SETNAME ann", "*"),
        ("HELLO 2 AUTH ann hunter2 hunter", "-ERR Syntax error in HELLO option 'hunter'"),
        ("HELLO 2 SETNAME ann AUTH hunter2", "-ERR Syntax error in HELLO option 'AUTH'"),
        ("HELLO 2 SETNAME auth AUTH ann hunter2", "*"),
        ("ACL DRYRUN ann AUTH hunter2", "+OK"),
        ("ACL DRYRUN ann ACL SETUSER bob >hunter2", "+OK"),
        ("COMMAND GETKEYS AUTH hunter2", "-ERR "),
        ("ACL SETUSER bob hunter2", "-ERR Error in ACL SETUSER modifier"),
        ("MULTI", "+OK"),
        ("AUTH ann hunter2", "+QUEUED"),
        ("GET a", "+QUEUED"),
        ("EXEC", "*2\r\n+OK"),
        ("ACL SETUSER bob on >hunter2 nonsense", "-ERR Error in ACL SETUSER modifier"),
        ("ACL SETUSER bob on <hunter2", "-ERR Error in ACL SETUSER modifier"),
        ("ACL SETUSER bob on (>hunter2)", "-ERR Error in ACL SETUSER modifier"),
        ("ACL SETUSER bob on (>hunter2", "-ERR Unmatched parenthesis"),
        ("CONFIG SET masterauth hunter2", "-ERR Unknown option"),
        ("CONFIG SET requirepass hunter2 port hunter3", "-ERR "),
        ("CONFIG SET requirepass hunter2", "+OK"),
        ("CONFIG GET *", "*"),
        ("MIGRATE 127.0.0.1 1 a 0 9 AUTH2 ann hunter2 KEYS a", "-ERR unknown command"),
        ("MIGRATE 127.0.0.1 1 a 0 9 AUTH hunter2", "-ERR unknown command"),
    ] {
        let answer = fixture.ann(line);
        assert!(answer.starts_with(beginning), "{line}: {answer}");
        assert!(!answer.contains("hunter2"), "{line}: {answer}");
    }
    for line in ["SLOWLOG GET 1000", "CLIENT LIST", "INFO everything", "ACL LOG", "ACL LIST"] {
        let answer = fixture.admin(line);
        assert!(answer.len() > 100 && !answer.contains("hunter2"), "{line}: {answer}");
    }
    let slow = fixture.admin("SLOWLOG GET 1000").to_lowercase();
    for word in ["auth", "hello", "acl", "setuser", "config", "requirepass"] {
        assert!(slow.contains(&format!("\r\n{word}\r\n")), "{word} is not in {slow}");
    }
    let monitor_output = fixture.0.take_answer_of(MONITOR);
    assert!(
        monitor_output.contains("\"AUTH\" \"(redacted)\"") && !monitor_output.contains("hunter2"),
        "{monitor_output}"
    );
}

#[test]
fn unauthenticated_clients_send_only_short_requests() {
    let mut fixture = Fixture::new();
    fixture.admin("ACL SETUSER default >secret");
    let long = "x".repeat(20_000);
    let answer = fixture.ann(&format!("AUTH {long}"));
    assert!(answer.starts_with("-ERR Protocol error: invalid bulk length"), "{answer}");
    assert!(fixture.is_closed());
    assert_eq!(fixture.admin(&format!("SET a {long}")), "+OK\r\n", "no limit after a login");
}

#[test]
fn a_change_of_rules_counts_at_once() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.admin("ACL SETUSER ann on >pw ~a* +@read"), "+OK\r\n");
    assert_eq!(fixture.ann("AUTH ann pw"), "+OK\r\n");
    assert_eq!(fixture.ann("GET a1"), "$-1\r\n");
    assert_eq!(fixture.ann("GET b"), NO_KEY);
    assert_eq!(fixture.ann("SET a1 x"), NO_COMMAND);
    fixture.admin("ACL SETUSER ann +set");
    assert_eq!(fixture.ann("SET a1 x"), "+OK\r\n");
    assert!(fixture.admin("CLIENT LIST").contains(" user=ann "));
    fixture.admin("ACL SETUSER ann off");
    assert!(fixture.is_closed());
}

#[test]
fn clients_of_a_deleted_user_are_closed() {
    let mut fixture = Fixture::new();
    fixture.admin("ACL SETUSER ann on nopass allkeys allcommands");
    fixture.ann("AUTH ann x");
    fixture.ann("BLPOP queue 0");
    assert!(fixture.admin("ACL DELUSER default").starts_with("-ERR The 'default' user cannot"));
    assert_eq!(fixture.admin("ACL DELUSER ann ann nobody"), ":1\r\n");
    assert!(fixture.is_closed());
}

#[test]
fn users_outlast_a_restart_and_nobody_is_served_before_they_are_known() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.admin("ACL SETUSER ann on >pw ~a* +@read"), "+OK\r\n");
    assert_eq!(fixture.admin("CONFIG SET requirepass secret"), "+OK\r\n");
    let mut fixture = Fixture(fixture.0.restart());
    assert_eq!(fixture.ann("GET a"), NO_AUTH, "GET waited until the users were known");
    assert_eq!(fixture.ann("AUTH ann pw"), "+OK\r\n");
    assert_eq!(fixture.ann("SET a x"), NO_COMMAND);
    assert_eq!(fixture.ann("GET a"), "$-1\r\n");
}

#[test]
fn users_are_not_changed_in_a_transaction() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.admin("MULTI"), "+OK\r\n");
    let refusal = fixture.admin("ACL SETUSER ann on");
    assert_eq!(refusal, "-ERR ACL SETUSER inside MULTI is not allowed\r\n");
    assert_eq!(fixture.admin("CONFIG SET requirepass x"), "+QUEUED\r\n");
    assert!(fixture.admin("EXEC").starts_with("*1\r\n-ERR the password was not changed"));
    assert_eq!(fixture.ann("ACL USERS"), "*1\r\n$7\r\ndefault\r\n");
}

#[test]
fn a_subscriber_that_loses_a_channel_is_closed() {
    let mut fixture = Fixture::new();
    fixture.admin("ACL SETUSER ann on nopass allcommands &news &w*");
    fixture.ann("AUTH ann x");
    assert!(
        fixture.ann("SUBSCRIBE sports").starts_with("-NOPERM No permissions to access a channel")
    );
    fixture.ann("PSUBSCRIBE w*");
    fixture.ann("SUBSCRIBE weather");
    fixture.admin("ACL SETUSER ann resetchannels &w*");
    assert!(!fixture.is_closed());
    fixture.admin("ACL SETUSER ann resetchannels &weather");
    assert!(fixture.is_closed());
}

#[test]
fn transactions_are_checked_twice() {
    let mut fixture = Fixture::new();
    fixture.admin("ACL SETUSER ann on nopass ~* +@read +@transaction +set +ping");
    fixture.ann("AUTH ann x");
    fixture.ann("MULTI");
    assert!(fixture.ann("DEL a").starts_with("-NOPERM"));
    assert!(fixture.ann("EXEC").starts_with("-EXECABORT Transaction discarded"));
    fixture.ann("MULTI");
    for line in ["SET a 1", "PING", "GET a"] {
        assert_eq!(fixture.ann(line), "+QUEUED\r\n", "{line}");
    }
    fixture.admin("ACL SETUSER ann -set -ping");
    let answer = fixture.ann("EXEC");
    let changed = "-NOPERM ACLs rules changed between the moment the transaction was \
                   accumulated and the EXEC call. This command is no longer allowed for the \
                   following reason: no permission to execute the command or subcommand\r\n";
    assert_eq!(answer, format!("*3\r\n{changed}{changed}$-1\r\n"));
}

#[test]
fn scripts_may_do_no_more_than_their_user() {
    let mut fixture = Fixture::new();
    fixture.admin("ACL SETUSER ann on nopass ~a* +@read +eval");
    fixture.ann("AUTH ann x");
    let mut ask = |words: &[&str]| {
        let mut bytes = Vec::new();
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
        flotilla_resp::encode_command(&words, &mut bytes);
        fixture.0.tell(Event::Received { conn: ANN, bytes: &bytes });
        fixture.0.wait(100_000);
        fixture.0.take_answer_of(ANN)
    };
    assert_eq!(ask(&["EVAL", "return redis.call('get', KEYS[1])", "1", "a"]), "$-1\r\n");
    let denied = ask(&["EVAL", "return redis.call('set', KEYS[1], 1)", "1", "a"]);
    let reason = "ACL failure in script: User ann has no permissions to run";
    assert!(denied.contains(reason), "{denied}");
    let denied = ask(&["EVAL", "return redis.call('get', 'b')", "0"]);
    assert!(denied.contains("ACL failure in script: No permissions to access a key"), "{denied}");
    let denied = ask(&["EVAL", "return redis.call('sort_ro', 'a', 'by', 'b*')", "0"]);
    assert!(denied.contains("BY option of SORT denied"), "{denied}");
    let may = "return {redis.acl_check_cmd('get', 'a') and 1, redis.acl_check_cmd('get', 'b')}";
    assert_eq!(ask(&["EVAL", may, "0"]), "*2\r\n:1\r\n$-1\r\n");
    let log = fixture.admin("ACL LOG 1");
    assert!(log.contains("\r\nlua\r\n") && log.contains("\r\nkey\r\n"), "{log}");
}

#[test]
fn the_acl_log_records_denials() {
    let mut fixture = Fixture::new();
    fixture.admin("ACL SETUSER ann on >pw ~a* +get +acl|log");
    fixture.ann("AUTH ann guess");
    fixture.ann("AUTH ann pw");
    for _ in 0..3 {
        fixture.ann("GET b");
    }
    let log = fixture.ann("ACL LOG");
    assert!(log.starts_with("*2\r\n*20\r\n$5\r\ncount\r\n:3\r\n"), "{log}");
    for word in ["reason", "key", "toplevel", "auth", "AUTH", "ann"] {
        assert!(log.contains(&format!("\r\n{word}\r\n")), "{word}: {log}");
    }
    assert!(!log.contains("guess"), "{log}");
    assert_eq!(fixture.admin("ACL LOG RESET"), "+OK\r\n");
    assert_eq!(fixture.admin("ACL LOG"), "*0\r\n");
}
