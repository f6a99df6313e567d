//! Several shards give the answers of one.

use std::sync::Barrier;

use super::*;

#[test]
fn seat_that_keys_finds_free_has_one_winner_beside_readers() {
    const TAKE: &str = "if(#redis.call('KEYS',ARGV[1]..'*')>0)then\treturn(0)end\t\
                        return(redis.call('SETNX',ARGV[1]..ARGV[2],1))";
    let (nodes, start) = (&Nodes::start_sharing(3, 3), &Barrier::new(3));
    let take_seats = |node| {
        let mut readers: Vec<Wire> = (0..128).map(|_| wire(nodes.port(node))).collect();
        let mut wire = wire(nodes.port(node));
        start.wait();
        let wins = |seat: &u32| {
            let words = format!("EVAL {TAKE} 0 seat{seat}: {node}");
            let words: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
            wire.send(&crate::support::request(&words)).expect("the node lives");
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

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn value_that_is_too_large_to_travel_is_renamed() {
    let nodes = Nodes::start_sharing(1, 3);
    let (port, shard_of) =
        (nodes.port(1), |key| json(nodes.port(1), &format!("where {key}"))[0]["shard"].clone());
    let other = ["b", "c", "d"]
        .into_iter()
        .find(|it| shard_of(*it) != shard_of("a"))
        .expect("one is elsewhere");
    let mut wire = wire(port);
    assert_eq!(wire.say("SETRANGE a 69999999 x"), "70000000");
    assert_eq!(wire.say(&format!("RENAME a {other}")), "OK");
    assert_eq!(wire.say(&format!("STRLEN {other}")), "70000000");
}
