//! On the plain port, `CLIENT KILL`, `MONITOR` and the like cover the clients of all nodes (R5).

use std::collections::BTreeSet;

use flotilla_kv::metadata::client_control::CONTROLS_KEPT;
use flotilla_node::PortKind;
use flotilla_node::top::Top;
use flotilla_resp::Value;
use flotilla_shard::sharding::from_json;
use flotilla_shard::{META, ShardId};

use super::{world_of_one_shard, world_of_three_shards};
use crate::clock::{MILLI, Micros, SECOND};
use crate::scenarios::conversation::Conversation;
use crate::scenarios::primaries::{elements, texts};
use crate::wait::await_leader;
use crate::world::World;

/// A grant of the metadata lease, a tick for its end to be seen, and one for the reports.
const SILENCE_WAIT_MAX: Micros = 2 * SECOND;
const LONG_PAUSE: &[&str] = &["CLIENT", "PAUSE", "600000", "WRITE"];
const KILL_ALL: &[&str] = &["CLIENT", "KILL", "TYPE", "normal"];

/// A client of each machine, with its id.
fn clients_of_all(world: &mut World) -> Result<Vec<(Conversation, String)>, String> {
    let mut clients = Vec::new();
    for at in 0..3 {
        let client = Conversation::open(world, at)?;
        let Value::Integer(id) = ask(world, client, &["CLIENT", "ID"])? else { panic!("no id") };
        clients.push((client, id.to_string()));
    }
    Ok(clients)
}

fn ask(world: &mut World, client: Conversation, command: &[&str]) -> Result<Value, String> {
    Ok(client.ask(world, &[command])?.remove(0))
}

/// Asks while a node is silent, and expects the reply within a lease.
fn ask_in_time(world: &mut World, client: Conversation, command: &[&str]) -> Result<Value, String> {
    let began = world.now();
    let reply = ask(world, client, command)?;
    assert!(world.now() - began <= SILENCE_WAIT_MAX, "{command:?}: {}", world.now() - began);
    Ok(reply)
}

fn ids_in(listing: &Value) -> BTreeSet<String> {
    let id_in = |line: &str| Some(line.strip_prefix("id=")?.split(' ').next()?.to_owned());
    texts([listing]).concat().lines().filter_map(id_in).collect()
}

/// An operator at the meta shard's leader, and a machine that leads nothing.
fn operator_and_follower(world: &mut World) -> Result<(Conversation, usize), String> {
    let leaders = [await_leader(world, META)?, await_leader(world, ShardId(1))?];
    let follower = (0..3).find(|at| !leaders.contains(at)).expect("three nodes");
    Ok((Conversation::open(world, leaders[0])?, follower))
}

fn hang(world: &mut World, at: usize, micros: Micros) {
    world.cluster.machines[at].paused_until = world.now() + micros;
}

/// Sends a write, and returns whether that write still waits after a second.
fn is_write_delayed(world: &mut World, client: Conversation) -> Result<bool, String> {
    client.send(world, &[&["INCR", "n"]]);
    world.run_for(SECOND)?;
    Ok(!client.is_open(world))
}

/// A connection in `MONITOR` mode.
struct Monitor(usize);

impl Monitor {
    fn start(world: &mut World, at: usize, port: PortKind) -> Result<Self, String> {
        let monitor = Self(world.clients.scripted.dial(&mut world.cluster, at, port));
        world.run_for(SECOND / 4)?;
        world.clients.scripted.send_raw(&mut world.cluster, monitor.0, b"MONITOR\r\n".to_vec());
        world.run_for(SILENCE_WAIT_MAX)?;
        assert!(world.clients.scripted.raw_bytes(monitor.0).starts_with(b"+OK\r\n"));
        Ok(monitor)
    }

    /// The arguments of the `ECHO`s so far.
    fn echoes(&self, world: &mut World) -> Result<Vec<String>, String> {
        world.run_for(SECOND / 4)?;
        let lines = String::from_utf8_lossy(world.clients.scripted.raw_bytes(self.0));
        let echoes = lines.lines().filter_map(|line| line.split_once("\"ECHO\" "));
        Ok(echoes.map(|(_, word)| word.replace('"', "")).collect())
    }
}

#[test]
fn list_has_the_clients_of_all_nodes() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let clients = clients_of_all(world)?;
    let ids: BTreeSet<String> = clients.iter().map(|(_, id)| id.clone()).collect();
    assert_eq!(ids.len(), 3, "the ids are unique");
    let (asking, _) = clients[1];
    assert!(ids_in(&ask(world, asking, &["CLIENT", "LIST"])?).is_superset(&ids));
    let one: &[&str] = &["CLIENT", "LIST", "ID", &clients[2].1];
    let replies = asking.ask(world, &[&["MULTI"], one, &["SET", "a", "1"], one, &["EXEC"]])?;
    let [first, _, second] = elements(&replies[4]) else { panic!("{replies:?}") };
    assert_eq!([ids_in(first), ids_in(second)], [0, 1].map(|_| [clients[2].1.clone()].into()));
    let local = Conversation::open_port(world, 0, PortKind::Cluster)?;
    assert!(
        ids_in(&ask(world, local, &["CLIENT", "LIST"])?).intersection(&ids).eq([&clients[0].1])
    );

    // An operator needs the listing most while there is no majority.
    world.cluster.power_off(0);
    hang(world, 2, 10 * SECOND);
    let listed = ids_in(&ask_in_time(world, asking, &["CLIENT", "LIST"])?);
    assert!(listed.intersection(&ids).eq([&clients[1].1]));
    Ok(())
}

#[test]
fn kill_closes_the_clients_of_all_nodes() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let clients = clients_of_all(world)?;
    let operator = Conversation::open(world, 0)?;
    ask(world, operator, &["ACL", "SETUSER", "ann", "on", ">old", "+@all", "~*"])?;
    for (client, _) in &clients {
        ask(world, *client, &["AUTH", "ann", "old"])?;
    }
    let local = Conversation::open_port(world, 0, PortKind::Cluster)?;
    let by_id = ["CLIENT", "KILL", "ID", &clients[1].1];
    assert_eq!(ask(world, local, &by_id)?, Value::Integer(0));
    assert_eq!(ask(world, operator, &by_id)?, Value::Integer(1));
    assert_eq!(ask(world, operator, &["CLIENT", "KILL", "USER", "ann"])?, Value::Integer(2));
    world.run_for(50 * MILLI)?;
    assert!(clients.iter().all(|(client, _)| !client.is_open(world)) && operator.is_open(world));
    Ok(())
}

#[test]
fn unblock_wakes_a_client_of_another_node() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let clients = clients_of_all(world)?;
    let (worker, id) = &clients[2];
    worker.send(world, &[&["BLPOP", "jobs", "0"]]);
    world.run_for(SECOND / 4)?;
    let unblock = ["CLIENT", "UNBLOCK", id, "ERROR"];
    assert_eq!(ask(world, clients[0].0, &unblock)?, Value::Integer(1));
    assert!(worker.replies(world)?[0].as_error().is_some_and(|it| it.starts_with("UNBLOCKED")));
    assert_eq!(ask(world, clients[0].0, &unblock)?, Value::Integer(0));
    Ok(())
}

#[test]
fn pause_stops_the_writes_of_all_nodes() -> Result<(), String> {
    let world = &mut world_of_three_shards()?;
    let clients = clients_of_all(world)?;
    let operator = Conversation::open(world, 0)?;
    // A transaction's own writes don't wait for its pause.
    operator.ask(world, &[&["MULTI"], &["INCR", "n"], LONG_PAUSE, &["EXEC"]])?;
    for (client, _) in &clients {
        assert!(is_write_delayed(world, *client)?);
    }
    assert_eq!(ask(world, operator, &["GET", "n"])?, Value::Bulk(b"1".to_vec()));
    let other = Conversation::open(world, 2)?;
    ask(world, other, &["CLIENT", "UNPAUSE"])?;
    for (client, _) in &clients {
        client.replies(world)?;
    }
    ask(world, operator, &["CLIENT", "PAUSE", "1500"])?;
    assert!(is_write_delayed(world, other)?);
    other.replies(world).map(drop)
}

#[test]
fn pause_waits_for_the_writes_that_have_started() -> Result<(), String> {
    const SLOW: &str = "for i = 1, 3000000 do end return redis.call('INCR', KEYS[1])";
    let world = &mut world_of_one_shard()?;
    // The checker of lag must know that a short entry may use up a whole turn.
    world.cluster.config.workload.scripts_percent = 1;
    let (operator, follower) = operator_and_follower(world)?;
    let writer = Conversation::open(world, follower)?;
    writer.send(world, &[&["EVAL", SLOW, "1", "n"] as &[&str]; 8]);
    world.run_for(MILLI)?;
    ask(world, operator, LONG_PAUSE)?;
    world.run_for(2 * MILLI)?;
    let answered = writer.received(world).len();
    world.run_for(SECOND)?;
    assert_eq!(writer.received(world), [], "after {answered} replies");
    Ok(())
}

#[test]
fn hung_node_runs_no_command_of_a_killed_client() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let (operator, hung) = operator_and_follower(world)?;
    let victim = Conversation::open(world, hung)?;
    ask(world, victim, &["PING"])?;
    hang(world, hung, 3 * SECOND);
    ask_in_time(world, operator, KILL_ALL)?;
    victim.send(world, &[&["SET", "late", "1"]]);
    world.run_for(4 * SECOND)?;
    assert!(!victim.is_open(world));
    assert_eq!(ask(world, operator, &["EXISTS", "late"])?, Value::Integer(0));
    Ok(())
}

#[test]
fn node_that_has_missed_too_many_commands_closes_all_clients() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let (operator, hung) = operator_and_follower(world)?;
    let victim = Conversation::open(world, hung)?;
    ask(world, victim, &["PING"])?;
    hang(world, hung, 20 * SECOND);
    ask_in_time(world, operator, KILL_ALL)?;
    for _ in 0..CONTROLS_KEPT {
        ask(world, operator, &["CLIENT", "UNBLOCK", "0"])?;
    }
    let wakes_at = world.cluster.machines[hung].paused_until;
    assert!(world.now() < wakes_at);
    world.run_for(wakes_at - world.now() + 3 * SECOND)?;
    assert!(!victim.is_open(world));
    Ok(())
}

#[test]
fn hung_node_does_not_repeat_a_pause_that_has_ended() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let (operator, hung) = operator_and_follower(world)?;
    hang(world, hung, 6 * SECOND);
    ask_in_time(world, operator, &["CLIENT", "PAUSE", "5000"])?;
    world.run_for(5 * SECOND)?;
    let client = Conversation::open(world, hung)?;
    assert!(!is_write_delayed(world, client)?);
    Ok(())
}

#[test]
fn cut_off_node_serves_no_write_during_a_pause() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let (operator, cut_off) = operator_and_follower(world)?;
    let client = Conversation::open(world, cut_off)?;
    let others = (0..3).filter(|at| *at != cut_off);
    world.cluster.set_cut(others.flat_map(|at| [(at, cut_off), (cut_off, at)]));
    ask_in_time(world, operator, LONG_PAUSE)?;
    assert!(is_write_delayed(world, client)?);
    world.cluster.set_cut([]);
    world.run_for(8 * SECOND)?;
    assert_eq!(ask(world, operator, &["EXISTS", "n"])?, Value::Integer(0));
    ask(world, operator, &["CLIENT", "UNPAUSE"])?;
    assert_eq!(client.replies(world)?, [Value::Integer(1)]);
    Ok(())
}

#[test]
fn pause_outlasts_the_restart_of_a_node_but_not_of_all() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let (operator, restarted) = operator_and_follower(world)?;
    ask(world, operator, LONG_PAUSE)?;
    for (machines, is_paused) in [(vec![restarted], true), (vec![0, 1, 2], false)] {
        for at in &machines {
            world.cluster.power_off(*at);
        }
        for at in &machines {
            world.cluster.power_on(*at);
        }
        world.run_for(3 * SECOND)?;
        let client = Conversation::open(world, restarted)?;
        assert_eq!(is_write_delayed(world, client)?, is_paused);
    }
    Ok(())
}

#[test]
fn monitor_sees_the_commands_of_all_nodes() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let clients = clients_of_all(world)?;
    let local = Monitor::start(world, 0, PortKind::Cluster)?;
    // The second monitor comes after the peers have ended the registration of the first.
    for _ in 0..2 {
        let monitor = Monitor::start(world, 0, PortKind::Plain)?;
        for (at, (client, _)) in clients.iter().enumerate() {
            ask(world, *client, &["ECHO", &at.to_string()])?;
            world.run_for(50 * MILLI)?;
        }
        assert_eq!(monitor.echoes(world)?, ["0", "1", "2"]);
        world.clients.scripted.hang_up(&mut world.cluster, monitor.0);
        world.run_for(SECOND / 4)?;
        ask(world, clients[1].0, &["PING"])?;
    }
    assert_eq!(local.echoes(world)?, ["0", "0"]);
    Ok(())
}

#[test]
fn monitors_that_start_together_on_one_node_all_get_their_reply() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let monitors = [Conversation::open(world, 0)?, Conversation::open(world, 0)?];
    for monitor in monitors {
        monitor.send(world, &[&["MONITOR"]]);
    }
    for monitor in monitors {
        assert_eq!(monitor.replies(world)?, [Value::Simple("OK".into())]);
    }
    Ok(())
}

#[test]
fn monitor_misses_no_command_of_a_restarted_node() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let (_, restarted) = operator_and_follower(world)?;
    let other = (restarted + 1) % 3;
    let first = Monitor::start(world, other, PortKind::Plain)?;
    world.cluster.power_off(restarted);
    world.cluster.power_on(restarted);
    world.run_for(3 * SECOND)?;
    assert!(!world.clients.scripted.is_ready(first.0), "lines may have been lost with the link");

    // The second monitor begins while its node has no link to the other one.
    world.cluster.power_off(restarted);
    world.cluster.power_off(other);
    world.cluster.power_on(other);
    world.run_for(4 * SECOND)?;
    let second = Monitor::start(world, other, PortKind::Plain)?;
    world.cluster.power_on(restarted);
    world.run_for(3 * SECOND)?;
    let client = Conversation::open(world, restarted)?;
    ask(world, client, &["ECHO", "back"])?;
    assert_eq!(second.echoes(world)?, ["back"]);
    Ok(())
}

#[test]
fn change_of_users_still_waits_for_a_hung_node_after_a_control_command() -> Result<(), String> {
    let world = &mut world_of_one_shard()?;
    let (operator, follower) = operator_and_follower(world)?;
    ask(world, operator, &["CLIENT", "UNPAUSE"])?;
    hang(world, follower, 4 * SECOND);
    let began = world.now();
    ask_in_time(world, operator, &["ACL", "SETUSER", "guest"])?;
    assert!(world.now() > began + SECOND, "the hung node still has its lease");
    Ok(())
}

#[test]
fn reports_of_load_cover_all_nodes_that_answer() -> Result<(), String> {
    const TOP: &[&str] = &["FLOTILLA", "TOP"];
    let top_in = |reply: Value| from_json::<Top>(reply.as_bytes().expect("a report"));
    let world = &mut world_of_three_shards()?;
    let clients = clients_of_all(world)?;
    let (operator, _) = clients[0];
    ask(world, operator, TOP)?;
    ask(world, operator, &["HOTKEYS", "START", "METRICS", "1", "NET", "COUNT", "1"])?;
    for (client, id) in &clients {
        for number in 0..10 {
            let own = format!("own:{id}:{}", number / 2);
            client.ask(world, &[&["SET", &own, "12"], &["GET", "shared"]])?;
        }
    }
    world.run_for(SECOND * 3 / 2)?;
    for (client, _) in &clients {
        let top = top_in(ask(world, *client, TOP)?).expect("JSON");
        assert_eq!((top.nodes.len(), top.clients.len()), (3, 3), "{top:?}");
        assert_eq!((top.keys[0].name.as_str(), top.memory.keys), ("shared", 15), "{top:?}");
        let hot_keys = ask(world, *client, &["HOTKEYS", "GET"])?;
        let ranking = elements(&elements(&hot_keys)[0]).last().map(elements);
        assert_eq!(ranking, Some(&[Value::Bulk("shared".into()), Value::Integer(30 * 28)][..]));
        let sizes = texts([&ask(world, *client, &["INFO", "keysizes"])?]).concat();
        assert!(sizes.contains("db0_distrib_strings_sizes:2=15\r"), "{sizes}");
    }

    hang(world, 2, 20 * SECOND);
    let top = top_in(ask_in_time(world, operator, TOP)?).expect("JSON");
    assert_eq!((top.nodes, top.silent_nodes), (vec![1, 2], vec![3]));
    // The new leader of the hung node's shard counts its keys.
    for _ in 0..5 {
        world.run_for(SECOND)?;
        ask(world, operator, TOP)?;
    }
    let Top { memory, .. } = top_in(ask(world, operator, TOP)?).expect("JSON");
    assert_eq!((memory.keys, memory.missing_shards), (15, vec![]));
    Ok(())
}
