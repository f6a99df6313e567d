//! Subscribers come and go on all nodes, while links break (P18).

use flotilla_resp::Value;

use super::{Conversation, MOMENT, Stage, ask, has_settled};
use crate::clock::{Micros, SECOND};
use crate::faults::network::reset_link;
use crate::wait::await_step;
use crate::world::World;

/// The subscriptions that match the channel `news`, as the prefix of a verb and a name.
const TOPICS: [(&str, &str); 3] = [("", "news"), ("P", "n*"), ("P", "*s")];
const SUBSCRIBERS: usize = 3;
const CHANGES: usize = 10;
/// All nodes know within this time that a subscriber has left.
const COUNTED_WITHIN: Micros = 3 * SECOND;
/// The subscriptions that match the channel `late`, each with the verb that publishes there.
const LATE_TOPICS: [[&str; 3]; 3] = [
    ["SUBSCRIBE", "late", "PUBLISH"],
    ["PSUBSCRIBE", "l*", "PUBLISH"],
    ["SSUBSCRIBE", "late", "SPUBLISH"],
];
/// A deaf peer delays a subscription by less than this.
const SUBSCRIBED_WITHIN: Micros = 2 * SECOND;

/// A connection, and whether it has each of the [`TOPICS`].
type Subscriber = (Conversation, [bool; TOPICS.len()]);

/// After each change, a message is counted and delivered once for each subscription.
pub(super) fn come_and_go(world: &mut World, _: &Stage) -> Result<(), String> {
    let mut all = (0..SUBSCRIBERS).map(|_| connect(world)).collect::<Result<Vec<_>, _>>()?;
    for _ in 0..CHANGES {
        let one = world.cluster.random.position(SUBSCRIBERS);
        change(world, &mut all[one])?;
        publish(world, &all)?;
    }
    for (client, _) in all {
        client.hang_up(world);
    }
    subscribe_behind_a_cut(world)
}

/// A client subscribes while a publisher's node perhaps can't hear its node. The reply comes soon,
/// and the very next message arrives.
fn subscribe_behind_a_cut(world: &mut World) -> Result<(), String> {
    let near = world.cluster.random.position(3);
    let far = (near + 1) % 3;
    let [subscribe, name, publish] = LATE_TOPICS[world.cluster.random.position(LATE_TOPICS.len())];
    let subscriber = Conversation::open(world, near)?;
    subscriber.ask(world, &[&["HELLO", "3"]])?;
    let publisher = Conversation::open(world, far)?;
    publisher.ask(world, &[&[publish, "unwanted", "x"][..]; 8])?;
    world.run_for(2 * MOMENT)?;
    if world.cluster.random.below(3) > 0 {
        world.cluster.set_cut([(near, far)]);
    }
    let asked_at = world.now();
    subscriber.ask(world, &[&[subscribe, name]])?;
    if world.now() > asked_at + SUBSCRIBED_WITHIN {
        return Err(format!("{subscribe} has waited {} µs", world.now() - asked_at));
    }
    publisher.ask_during_cut(world, &[publish, "late", "x"])?;
    world.cluster.set_cut([]);
    let until = world.now() + COUNTED_WITHIN;
    while subscriber.received(world).is_empty() {
        if world.now() >= until {
            return Err(format!("a message after the reply to {subscribe} never arrives"));
        }
        world.run_for(MOMENT)?;
    }
    subscriber.hang_up(world);
    Ok(())
}

fn connect(world: &mut World) -> Result<Subscriber, String> {
    let at = world.cluster.random.position(3);
    let client = Conversation::open(world, at)?;
    client.ask(world, &[&["HELLO", "3"]]).map(|_| (client, [false; _]))
}

fn change(world: &mut World, subscriber: &mut Subscriber) -> Result<(), String> {
    let at = world.cluster.random.position(3);
    match world.cluster.random.below(8) {
        0 => {
            subscriber.0.hang_up(world);
            *subscriber = connect(world)?;
        }
        1 => {
            reset_link(&mut world.cluster, at, (at + 1) % 3);
            world.run_for(5 * MOMENT)?;
            await_step(world, "the link is back", has_settled)?;
        }
        _ => {
            let ((prefix, name), has_topic) = (TOPICS[at], &mut subscriber.1[at]);
            let verb = format!("{prefix}{}SUBSCRIBE", if *has_topic { "UN" } else { "" });
            *has_topic = !*has_topic;
            subscriber.0.ask(world, &[&[&verb, name]])?;
        }
    }
    Ok(())
}

/// Publishes until the count is right, and then checks the deliveries of the last message.
fn publish(world: &mut World, all: &[Subscriber]) -> Result<(), String> {
    let owed = |topics: &[bool]| topics.iter().filter(|has_topic| **has_topic).count();
    let count: usize = all.iter().map(|(_, topics)| owed(topics)).sum();
    let (at, until) = (world.cluster.random.position(3), world.now() + COUNTED_WITHIN);
    let mut text = world.now().to_string();
    while ask(world, at, &["PUBLISH", "news", &text])? != Value::Integer(count as i64) {
        if world.now() >= until {
            return Err(format!("node {} does not count {count} subscriptions", at + 1));
        }
        world.run_for(MOMENT)?;
        text = world.now().to_string();
    }
    let is_message = |it: &&Value| match it {
        Value::Push(parts) => parts.last().and_then(Value::as_bytes) == Some(text.as_bytes()),
        _ => false,
    };
    for (client, topics) in all {
        let mut received = client.received(world).iter().filter(is_message).count();
        while received < owed(topics) && world.now() < until + COUNTED_WITHIN {
            world.run_for(MOMENT)?;
            received += client.received(world).iter().filter(is_message).count();
        }
        if received != owed(topics) {
            return Err(format!("a subscriber of {topics:?} gets a message {received} times"));
        }
    }
    Ok(())
}
