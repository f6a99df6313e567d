//! Tests of `shards::leader::clock` in a whole node.

use std::collections::BTreeMap;

use flotilla_node_base::event::Now;

use crate::testing::Host;

const HOUR_MS: i64 = 3_600_000;

/// A single node with a settable wall clock, which may log warnings.
fn host() -> Host {
    let mut host = Host::start(None, BTreeMap::new());
    host.may_warn = true;
    host
}

fn answer(host: &mut Host, command: &str) -> String {
    host.take_answer();
    host.ask(command);
    host.take_answer().trim_end().to_owned()
}

fn number(host: &mut Host, command: &str) -> i64 {
    let answer = answer(host, command);
    answer.strip_prefix(':').and_then(|digits| digits.parse().ok()).expect(&answer)
}

/// Sets keys with a relative and an absolute two-second expiry, and checks that they expire.
#[track_caller]
fn check_times(host: &mut Host) {
    assert_eq!(answer(host, "SET lock me NX PX 2000"), "+OK");
    let until = host.now.wall_ms as i64 + 2_000;
    assert_eq!(answer(host, &format!("SET moment v PXAT {until}")), "+OK");
    assert_eq!(number(host, "PEXPIRETIME moment"), until);
    assert!((1_900..=2_000).contains(&number(host, "PTTL moment")));
    host.wait(1_000_000);
    assert!((900..=1_000).contains(&number(host, "PTTL lock")));
    host.wait(900_000);
    assert_eq!(answer(host, "EXISTS lock moment"), ":2");
    host.wait(200_000);
    assert_eq!(answer(host, "EXISTS lock moment"), ":0");
}

#[test]
fn info_tells_of_clocks_that_were_set() {
    let mut host = host();
    host.wait(1_500_000);
    host.wall_ahead_ms = HOUR_MS;
    host.wait(1_500_000);
    let seen = |host: &Host| {
        let status = host.status();
        (status.wall_clock_shift_ms, status.shard_clock_ahead_ms)
    };
    assert_eq!(seen(&host), (HOUR_MS, 0));
    host.wall_ahead_ms = 0;
    host.wait(1_500_000);
    assert_eq!(seen(&host), (0, HOUR_MS as u64));
}

/// A lock set after the correction must not outlive its TTL by the clocks' earlier error.
#[test]
fn times_are_right_at_once_after_clocks_were_ahead() {
    for ahead_ms in [3_000, HOUR_MS, 365 * 24 * HOUR_MS] {
        let mut host = host();
        check_times(&mut host);
        assert_eq!(answer(&mut host, "SET kept v EX 99999999999"), "+OK");
        host.wall_ahead_ms = ahead_ms;
        host.wait(1_500_000);
        check_times(&mut host);
        host.wall_ahead_ms = 0;
        host.wait(10_000);
        check_times(&mut host);
        // The offset is replicated, so it survives a restart.
        let until = host.now.wall_ms as i64 + 10_000;
        assert_eq!(answer(&mut host, &format!("SET later v PXAT {until}")), "+OK");
        host.now = Now { time: host.now.time + 7_000_000, wall_ms: host.now.wall_ms + 7_000 };
        let mut host = host.restart();
        host.wait(1_000_000);
        let left = number(&mut host, "PTTL later");
        assert!((1_900..=2_000).contains(&left), "down for seven seconds: {left}");
        check_times(&mut host);
    }
}

/// Makes the wall clock a day ahead for a moment.
fn glitch(host: &mut Host) {
    host.may_warn = true;
    for ahead_ms in [24 * HOUR_MS, 0] {
        host.wall_ahead_ms = ahead_ms;
        host.wait(1_500_000);
    }
}

/// The milliseconds by which the id that `XADD` gives a new stream is ahead of the wall clock.
fn id_error_ms(host: &mut Host, key: &str) -> i64 {
    let reply = answer(host, &format!("XADD {key} * f v"));
    let ms = reply.split(['\n', '-']).nth(1).and_then(|ms| ms.parse::<i64>().ok());
    ms.expect(&reply) - host.now.wall_ms as i64
}

#[test]
fn streams_have_the_time_of_day_after_clocks_were_ahead() {
    let mut host = host();
    glitch(&mut host);
    assert_eq!(id_error_ms(&mut host, "s"), 0);
    let time = answer(&mut host, "EVAL return(redis.call([[time]])[1]) 1 s");
    assert!(time.ends_with(&(host.now.wall_ms / 1_000).to_string()), "{time}");

    answer(&mut host, "XCFGSET s IDMP-DURATION 1");
    let send = "XADD s IDMP producer message * f v";
    let first = answer(&mut host, send);
    assert_eq!(answer(&mut host, send), first);
    assert!(answer(&mut host, "XINFO STREAM s").contains("iids-tracked\r\n:1\r\n"));
    host.wait(1_000_000);
    let trim = format!("XTRIM s MINID {}", host.now.wall_ms - 500);
    assert_eq!(number(&mut host, &trim), 2);
    assert_ne!(answer(&mut host, send), first, "the record has expired");

    let mut host = host.restart();
    host.wait(1_000_000);
    assert_eq!(id_error_ms(&mut host, "later"), 0);
}

#[test]
fn stream_ids_of_level_5_keep_the_shard_clock() {
    let mut host = Host::knowing(5);
    glitch(&mut host);
    assert_eq!(id_error_ms(&mut host, "s"), 24 * HOUR_MS);
}

#[test]
fn a_clock_that_was_behind_ends_no_key_early() {
    let mut host = host();
    assert_eq!(answer(&mut host, "SET k v EX 100"), "+OK");
    host.wall_ahead_ms = -HOUR_MS;
    host.wait(1_000_000);
    check_times(&mut host);
    host.wall_ahead_ms = 0;
    host.wait(1_000_000);
    let left = number(&mut host, "TTL k");
    assert!((94..=97).contains(&left), "{left}");
    check_times(&mut host);
}

#[test]
fn operators_hear_what_has_happened_to_what() {
    let mut host = host();
    let mut texts = |ahead_ms| {
        host.wall_ahead_ms = ahead_ms;
        host.warnings.clear();
        host.wait(2_000_000);
        host.warnings.join("\n")
    };
    assert_eq!(texts(300), "");
    let ahead = texts(HOUR_MS);
    let words = "went ahead by 60 minutes: keys that had less than 60 minutes";
    assert!(ahead.contains(words), "{ahead}");
    let back = texts(0);
    assert!(back.contains("went back by 60 minutes"), "{back}");
    assert!(back.contains("by a clock that is 60 minutes ahead"), "{back}");
    let again = texts(HOUR_MS);
    assert!(again.contains("no key has expired as a result"), "{again}");
    assert_eq!(again.lines().count(), 1, "{again}");
    assert!(again.starts_with("shards 1, 2: "), "{again}");
}
