//! Several shards give the answers of one.

use std::sync::Barrier;

use super::*;
use crate::support::request;

#[test]
fn seat_that_keys_finds_free_has_one_winner_beside_readers() {
    const TAKE: &str = "if(#redis.call('KEYS',ARGV[1]..'*')>0)then\treturn(0)end\t\
                        return(redis.call('SETNX',ARGV[1]..ARGV[2],1))";
    let (nodes, start) = (&Cluster::of_shards(3, 3).start(), &Barrier::new(3));
    let take_seats = |node| {
        let mut readers: Vec<Wire> = (0..128).map(|_| wire(nodes.port(node))).collect();
        let mut wire = wire(nodes.port(node));
        start.wait();
        let wins = |seat: &u32| {
            let words = format!("EVAL {TAKE} 0 seat{seat}: {node}");
            let words: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
            wire.send(&request(&words)).expect("the node lives");
            for reader in &mut readers {
                reader.send(b"GET a\r\n").expect("the node lives");
            }
            wire.next_words().parse::<u8>().expect("no error") == 1
        };
        (0..10).filter(wins).count()
    };
    let seats = thread::scope(|scope| {
        [1, 2, 3]
            .map(|node| scope.spawn(move || take_seats(node)))
            .map(|it| it.join().expect("it ends"))
    });
    assert_eq!(seats.iter().sum::<usize>(), 10);
}

fn shard_of(port: u16, key: &str) -> Value {
    json(port, &format!("where {key}"))[0]["shard"].clone()
}

#[test]
fn blocked_pops_and_moves_are_served_in_their_order_on_five_shards() {
    let nodes = Cluster::of_shards(3, 5).start();
    assert_ne!(shard_of(nodes.port(1), "w"), shard_of(nodes.port(1), "w:kept"));
    let block = |number: usize| {
        let port = nodes.port(number % 3 + 1);
        let (mut waiter, mut observer) = (wire(port), wire(port));
        let line = ["BRPOP w 0\r\n", "BLMOVE w w:kept RIGHT LEFT 0\r\n"][number % 2];
        waiter.send(line.as_bytes()).expect("the node lives");
        let blocked = format!("blocked_clients:{}", number / 3 + 1);
        wait_for(line, || observer.say("INFO clients").contains(&blocked).then_some(()));
        // The pause is the input: nodes don't order clients that block at almost the same time.
        thread::sleep(Duration::from_millis(120));
        waiter
    };
    let mut waiters: Vec<Wire> = (0..5).map(block).collect();
    assert_eq!(wire(nodes.port(1)).say("LPUSH w 0 1 2 3 4"), "5");
    let served: Vec<String> = waiters.iter_mut().map(Wire::next_words).collect();
    assert_eq!(served, ["w 0", "1", "w 2", "3", "w 4"]);
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn value_that_is_too_large_to_travel_is_renamed_and_copied() {
    const UNDECLARED: &str = "return(redis.call(unpack(ARGV)))";
    let nodes = Cluster::of_shards(1, 3).start();
    let (port, mut wire) = (nodes.port(1), wire(nodes.port(1)));
    let mut names = (0..).map(|number| format!("key{number}"));
    let mut key = "first".to_owned();
    assert_eq!(wire.say("SETRANGE first 69999999 x"), "70000000");
    let [script, exclusive] = ["", "redis.call('DBSIZE')"].map(|it| format!("{it}{UNDECLARED}"));
    for way in [String::new(), format!("EVAL {script} 0 "), format!("EVAL {exclusive} 0 ")] {
        for (verb, reply, left) in [("RENAME", "OK", "0"), ("COPY", "1", "1")] {
            let home = shard_of(port, &key);
            let other = names.find(|it| shard_of(port, it) != home).expect("one is elsewhere");
            assert_eq!(wire.say(&format!("{way}{verb} {key} {other}")), reply, "{way}{verb}");
            assert_eq!(wire.say(&format!("GETRANGE {other} 69999999 -1")), "x");
            assert_eq!(wire.say(&format!("DEL {key}")), left);
            key = other;
        }
    }
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn chain_of_undeclared_keys_takes_linear_time_and_is_killed_at_full_size() {
    const LINK: &str = "for i = 1, 10000 do redis.call('SET', 'p' .. i, 'p' .. i + 1) end";
    const FOLLOW: &str = "redis.call('INCR', 'runs') local key, count = ARGV[1], -1 \
        while key do key, count = redis.call('GET', key), count + 1 end return count";
    let nodes = Cluster::of_shards(3, 5).start();
    let mut caller = wire(nodes.port(1));
    // With a group, one shard would have the whole chain.
    verb(nodes.port(1), "groups forbid ");
    assert_eq!(caller.ask(&[b"EVAL", LINK.as_bytes(), b"0"]).expect("a reply").as_error(), None);
    let follow = |keys: u32| {
        request(&[b"EVAL", FOLLOW.as_bytes(), b"0", format!("p{}", 10_001 - keys).as_bytes()])
    };
    let mut time = |keys: u32| {
        let began = Instant::now();
        caller.send(&follow(keys)).expect("the node lives");
        assert_eq!(caller.next_words(), keys.to_string());
        began.elapsed()
    };
    let [short, long] =
        [1_000, 10_000].map(|keys| (0..3).map(|_| time(keys)).min().expect("there are three"));
    eprintln!("1,000 keys take {short:?}, and 10,000 take {long:?}");
    assert!(long < 25 * short, "the time is linear in the keys");

    let mut killer = wire(nodes.port(2));
    caller.send(&follow(10_000)).expect("the node lives");
    wait_for("the kill", || (killer.say("SCRIPT KILL") == "OK").then_some(()));
    assert!(caller.next_words().contains("Script killed by user"));
    assert_eq!(killer.say("GET runs"), "6");
}
