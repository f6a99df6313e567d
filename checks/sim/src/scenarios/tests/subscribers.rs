//! Subscribers get each message once and in order, or are closed, whatever fails (R3).

use flotilla_node::PortKind;
use flotilla_resp::Value;
use flotilla_shard::ShardId;

use super::{world_of_one_shard, world_of_two_shards};
use crate::clock::{MILLI, Micros, SECOND};
use crate::cluster::Loss;
use crate::scenarios::conversation::{Conversation, key_in};
use crate::wait::await_leader;
use crate::world::World;

/// A node gives up a silent peer within this time.
const GIVEN_UP_WITHIN: Micros = 3_500 * MILLI;
const SET_EVENTS: &str = "__keyevent@0__:set";

fn subscriber(
    world: &mut World,
    machine: usize,
    channels: &[&str],
) -> Result<Conversation, String> {
    let client = Conversation::open(world, machine)?;
    client.ask(world, &[&["HELLO", "3"]])?;
    for channel in channels {
        client.ask(world, &[&["SUBSCRIBE", channel]])?;
    }
    Ok(client)
}

/// The texts of the messages that arrive within the next second.
fn heard(world: &mut World, subscriber: Conversation) -> Result<Vec<String>, String> {
    world.run_for(SECOND)?;
    let text = |push: &Value| match push {
        Value::Push(parts) => Some(String::from_utf8_lossy(parts.last()?.as_bytes()?).into_owned()),
        _ => None,
    };
    Ok(subscriber.received(world).iter().filter_map(text).collect())
}

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

fn both_ways(one: usize, other: usize) -> [(usize, usize); 2] {
    [(one, other), (other, one)]
}

/// Celery and Django's channels do not wait for the reply to `SUBSCRIBE`.
#[test]
fn message_waits_for_a_subscription_that_a_silent_node_delays() -> Result<(), String> {
    let faults: [fn(&mut World, usize); 2] = [
        |world, machine| _ = world.cluster.process_ends(machine, Loss::Nothing),
        |world, machine| world.cluster.machines[machine].paused_until = world.now() + 9 * SECOND,
    ];
    let publish: &[&str] = &["PUBLISH", "news", "result"];
    let publications: [&[&[&str]]; 2] =
        [&[publish], &[&["MULTI"], &["SET", "task", "done"], publish, &["EXEC"]]];
    for (fault, publication) in faults.into_iter().flat_map(|it| publications.map(|of| (it, of))) {
        let world = &mut world_of_one_shard()?;
        let leader = await_leader(world, ShardId(1))?;
        let listener = subscriber(world, (leader + 1) % 3, &[])?;
        let publisher = Conversation::open(world, leader)?;
        fault(world, (leader + 2) % 3);
        let verbs = ["SUBSCRIBE", "UNSUBSCRIBE"].into_iter().cycle();
        for (verb, channel) in verbs.zip(["own", "own", "news", "news", "news"]) {
            listener.send(world, &[&[verb, channel]]);
            world.run_for(20 * MILLI)?;
        }
        let began = world.now();
        publisher.ask(world, &[&["PUBLISH", "other", "at once"]])?;
        assert!(world.now() < began + 20 * MILLI, "another channel has waited");
        publisher.ask(world, publication)?;
        assert!(world.now() < began + GIVEN_UP_WITHIN, "{} µs", world.now() - began);
        assert_eq!(heard(world, listener)?, ["result"], "{publication:?}");
    }
    Ok(())
}

#[test]
fn subscriber_is_closed_if_a_message_passes_it_beside_a_silent_node() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let leader = await_leader(world, ShardId(1))?;
    let [passed, other] = [subscriber(world, leader, &[])?, subscriber(world, leader, &[])?];
    let publisher = Conversation::open(world, leader)?;
    world.cluster.machines[(leader + 1) % 3].paused_until = world.now() + 9 * SECOND;
    passed.send(world, &[&["SUBSCRIBE", "news"]]);
    other.send(world, &[&["SUBSCRIBE", "other"]]);
    world.run_for(20 * MILLI)?;
    publisher.ask(world, &[&["EVAL", "redis.call('PUBLISH', 'news', 'result')", "0"]])?;
    world.run_for(GIVEN_UP_WITHIN)?;
    assert!(!passed.is_open(world) && other.is_open(world));
    Ok(())
}

#[test]
fn end_of_a_subscription_and_the_setting_count_on_all_nodes_with_their_reply() -> Result<(), String>
{
    let changes: [&[&str]; 3] =
        [&["UNSUBSCRIBE", "news"], &["RESET"], &["CONFIG", "SET", "notify-keyspace-events", "El"]];
    for change in changes {
        let world = &mut world_of_one_shard()?;
        let listener = subscriber(world, 0, &["news"])?;
        let other = Conversation::open(world, 1)?;
        let questions: &[&[&str]] =
            &[&["PUBSUB", "NUMSUB", "news"], &["CONFIG", "GET", "notify-keyspace-events"]];
        let before = other.ask(world, questions)?;
        world.cluster.set_cut([(0, 1)]);
        listener.ask(world, &[change])?;
        assert_ne!(other.ask(world, questions)?, before, "{change:?}");
    }
    Ok(())
}

#[test]
fn subscribers_that_keep_coming_do_not_starve_a_publisher() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let listeners: Result<Vec<_>, _> = (0..200).map(|_| subscriber(world, 1, &[])).collect();
    let publisher = Conversation::open(world, 0)?;
    for (number, listener) in listeners?.into_iter().enumerate() {
        listener.send(world, &[&["SUBSCRIBE", "news"], &["SUBSCRIBE", &format!("user:{number}")]]);
        world.run_for(MILLI / 2)?;
        if number == 50 {
            publisher.send(world, &[&["PUBLISH", "news", "hello"]]);
        }
    }
    assert_eq!(publisher.received(world).len(), 1);
    Ok(())
}

#[test]
fn messages_and_subscriptions_go_around_a_cut_link() -> Result<(), String> {
    for cut in [&both_ways(0, 1)[..], &[(0, 1)], &[(1, 0)]] {
        let world = &mut world_of_one_shard()?;
        let early = subscriber(world, 1, &["news"])?;
        let publisher = Conversation::open(world, 0)?;
        world.cluster.set_cut(cut.iter().copied());
        let late = subscriber(world, 1, &["news"])?;
        for text in numbers(30) {
            assert_eq!(publisher.ask(world, &[&["PUBLISH", "news", &text]])?, [Value::Integer(2)]);
            world.run_for(100 * MILLI)?;
        }
        assert_eq!(heard(world, late)?, numbers(30));
        world.cluster.set_cut([]);
        assert_eq!(heard(world, early)?, numbers(30));
        assert!(early.is_open(world) && late.is_open(world));
    }
    Ok(())
}

#[test]
fn silent_node_closes_its_subscribers_and_delays_a_publisher_once() -> Result<(), String> {
    let faults: [fn(&mut World); 3] = [
        |world| world.cluster.set_cut([both_ways(2, 0), both_ways(2, 1)].concat()),
        |world| world.cluster.set_cut([(0, 2), (1, 2)]),
        |world| world.cluster.machines[2].paused_until = world.now() + 4 * SECOND,
    ];
    for fault in faults {
        let world = &mut world_of_one_shard()?;
        let near = subscriber(world, 1, &["news"])?;
        let far = subscriber(world, 2, &["news"])?;
        let publisher = Conversation::open(world, 0)?;
        let began = world.now();
        fault(world);
        for text in numbers(20) {
            publisher.ask(world, &[&["PUBLISH", "news", &text]])?;
        }
        assert!(world.now() < began + GIVEN_UP_WITHIN, "{} µs", world.now() - began);
        let is_paused = world.cluster.machines[2].paused_until > world.now();
        assert!(is_paused || !far.is_open(world), "a reply has passed the subscriber by");
        let late = subscriber(world, 1, &["news"])?;
        world.run_for((began + 4 * SECOND).saturating_sub(world.now()))?;
        world.cluster.set_cut([]);
        world.run_for(2 * SECOND)?;
        assert!(!far.is_open(world) && near.is_open(world) && late.is_open(world));
        assert_eq!(heard(world, near)?, numbers(20));
        let back = subscriber(world, 2, &["news"])?;
        publisher.ask(world, &[&["PUBLISH", "news", "again"]])?;
        assert_eq!(heard(world, back)?, ["again"]);
    }
    Ok(())
}

#[test]
fn death_of_a_leader_loses_no_event_and_no_message_of_a_transaction() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let leader = await_leader(world, ShardId(1))?;
    let far = (leader + 1) % 3;
    let listener = subscriber(world, far, &["news", SET_EVENTS])?;
    let writer = Conversation::open(world, leader)?;
    // The third node commits with the leader.
    world.cluster.set_cut([(leader, far)]);
    writer.send(world, &[&["MULTI"], &["SET", "key", "x"], &["PUBLISH", "news", "set"], &["EXEC"]]);
    world.run_for(50 * MILLI)?;
    world.cluster.power_off(leader);
    world.run_for(GIVEN_UP_WITHIN)?;
    let value = Conversation::open(world, far)?.ask(world, &[&["GET", "key"]])?;
    assert_eq!(value[0].as_bytes(), Some(&b"x"[..]));
    assert_eq!(heard(world, listener)?, ["key", "set"]);
    assert!(listener.is_open(world));
    Ok(())
}

#[test]
fn death_of_a_publishers_node_closes_the_subscriber_that_it_has_left_out() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let near = subscriber(world, 1, &["news"])?;
    let far = subscriber(world, 2, &["news"])?;
    let publisher = Conversation::open(world, 0)?;
    publisher.ask(world, &[&["PUBLISH", "news", "0"]])?;
    world.cluster.set_cut([(0, 2)]);
    publisher.send(world, &[&["PUBLISH", "news", "1"]]);
    world.run_for(20 * MILLI)?;
    world.cluster.power_off(0);
    world.run_for(GIVEN_UP_WITHIN)?;
    assert_eq!(heard(world, near)?, numbers(2));
    assert!(!far.is_open(world));
    Ok(())
}

/// Each first command has a slow link to the subscriber, and the second one begins after it.
#[test]
fn no_message_overtakes_that_of_an_earlier_command() -> Result<(), String> {
    const SCRIPT: &str = "redis.call('SET', KEYS[1], 'x') redis.call('PUBLISH', 'news', 'first')";
    let firsts: [&[&[&str]]; 4] = [
        &[&["PUBLISH", "news", "first"]],
        &[&["SET", "first", "x"]],
        &[&["MULTI"], &["PUBLISH", "news", "first"], &["INCR", "count"], &["EXEC"]],
        &[&["EVAL", SCRIPT, "1", "first"]],
    ];
    let world = &mut world_of_one_shard()?;
    let leader = await_leader(world, ShardId(1))?;
    let [far, third] = [1, 2].map(|step| (leader + step) % 3);
    let listener = subscriber(world, far, &["news", SET_EVENTS])?;
    let clients = [Conversation::open(world, leader)?, Conversation::open(world, third)?];
    for first in firsts {
        world.cluster.set_cut([(leader, far)]);
        clients[0].ask(world, first)?;
        clients[1].ask(world, &[&["PUBLISH", "news", "second"]])?;
        world.cluster.set_cut([]);
        let mut texts = heard(world, listener)?;
        texts.dedup();
        assert_eq!(texts, ["first", "second"], "{first:?}");
    }
    Ok(())
}

#[test]
fn no_read_shows_a_write_before_subscribers_have_its_event() -> Result<(), String> {
    for reads in ["quorum", "lease"] {
        let world = &mut world_of_one_shard()?;
        let leader = await_leader(world, ShardId(1))?;
        let [far, third] = [1, 2].map(|step| (leader + step) % 3);
        let writer = Conversation::open(world, leader)?;
        writer.ask(world, &[&["FLOTILLA", "CHANGE", "SET", "reads", reads]])?;
        let listener = subscriber(world, far, &[SET_EVENTS])?;
        let readers = [Conversation::open(world, leader)?, Conversation::open(world, third)?];
        world.run_for(SECOND)?;
        world.cluster.set_cut([(leader, far), (third, far)]);
        writer.send(world, &[&["SET", "key", "x"]]);
        world.run_for(900 * MILLI)?;
        for reader in &readers {
            reader.send(world, &[&["GET", "key"]]);
        }
        world.run_for(50 * MILLI)?;
        assert!(readers.iter().all(|reader| reader.received(world).is_empty()), "{reads}");
        world.cluster.set_cut([]);
        assert_eq!(readers[0].replies(world)?[0].as_bytes(), Some(&b"x"[..]));
        assert!(heard(world, listener)? == ["key"] || !listener.is_open(world));
    }
    Ok(())
}

#[test]
fn commands_over_shards_publish_in_their_order() -> Result<(), String> {
    let world = &mut world_of_two_shards()?;
    let [a, b, c] = [(1, "a"), (2, "b"), (1, "c")].map(|it| key_in(world, ShardId(it.0), it.1));
    let listener = subscriber(world, 0, &["news", SET_EVENTS])?;
    let client = Conversation::open(world, 1)?;
    let commands: [&[&str]; 5] = [
        &["SET", &a, "x"],
        &["PUBLISH", "news", "between"],
        &["SET", &b, "x"],
        &["SET", &c, "x"],
        &["PUBLISH", "news", "last"],
    ];
    let expected = [&a, "between", &b, &c, "last"];
    client.ask(world, &[&[&["MULTI"][..]], &commands[..], &[&["EXEC"]]].concat())?;
    assert_eq!(heard(world, listener)?, expected);
    // With a command of the meta shard beside a script, the client's node computes the transaction.
    let head: [&[&str]; 3] = [&["MULTI"], &["FUNCTION", "FLUSH"], &["EVAL", "return 1", "0"]];
    client.ask(world, &[&head[..], &commands[..], &[&["EXEC"]]].concat())?;
    assert_eq!(heard(world, listener)?, expected);
    client.ask(world, &commands)?;
    assert_eq!(heard(world, listener)?, expected);
    Ok(())
}

#[test]
fn setting_of_one_node_gives_a_cluster_client_each_event_once() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let writer = Conversation::open(world, 0)?;
    writer.ask(world, &[&["CONFIG", "SET", "notify-keyspace-events", "El"]])?;
    let mut listeners = Vec::new();
    for machine in 0..3 {
        let client = Conversation::open_port(world, machine, PortKind::Cluster)?;
        client.ask(world, &[&["HELLO", "3"], &["PSUBSCRIBE", "*"]])?;
        listeners.push(client);
    }
    writer.ask(world, &[&["SET", "text", "x"], &["RPUSH", "list", "x"]])?;
    let texts: Result<Vec<_>, _> = listeners.into_iter().map(|it| heard(world, it)).collect();
    assert_eq!(texts?.concat(), ["list"]);
    Ok(())
}

#[test]
fn restarts_publish_nothing_again_and_close_no_other_nodes_subscriber() -> Result<(), String> {
    const SCRIPT: &str = "redis.call('PUBLISH', 'news', redis.call('INCR', KEYS[1]) - 1)";
    let world = &mut world_of_one_shard()?;
    let listener = subscriber(world, 0, &["news"])?;
    let client = Conversation::open(world, 0)?;
    for machine in [1, 2, 1] {
        client.ask(world, &[&["EVAL", SCRIPT, "1", "count"]])?;
        world.cluster.power_off(machine);
        world.cluster.power_on(machine);
        world.run_for(2 * SECOND)?;
    }
    assert_eq!(heard(world, listener)?, numbers(3));
    assert!(listener.is_open(world));

    (0..3).for_each(|machine| _ = world.cluster.power_off(machine));
    (0..3).for_each(|machine| world.cluster.power_on(machine));
    world.run_for(100 * MILLI)?;
    let listener = subscriber(world, 0, &["news"])?;
    Conversation::open(world, 1)?.ask(world, &[&["EVAL", SCRIPT, "1", "count"]])?;
    assert_eq!(heard(world, listener)?, ["3"]);
    Ok(())
}
