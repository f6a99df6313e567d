//! Counts the reads that a follower serves by its lease beside queues, scripts and eviction (P37).

use flotilla_resp::Value;

use super::family_with;
use crate::clock::MILLI;
use crate::family::LOCKS;
use crate::features::Features;
use crate::scenarios::conversation::Conversation;
use crate::scenarios::round_trips::distant_world;
use crate::world::World;

const READS: [&[&str]; 3] = [&["GET", "page"], &["EXISTS", "page"], &["ZSCORE", "board", "ann"]];
const STEPS: usize = 30;

/// Three distant nodes with leases.
struct Mix {
    world: World,
    follower: usize,
    /// Clients of the leader, of `follower`, and of the other follower.
    writer: Conversation,
    reader: Conversation,
    worker: Conversation,
}

impl Mix {
    fn new() -> Result<Self, String> {
        let config = family_with(LOCKS, 1, Features::NONE);
        let (mut world, [leader, follower, other]) = distant_world(&config, "lease")?;
        let writer = Conversation::open(&mut world, leader)?;
        let reader = Conversation::open(&mut world, follower)?;
        let worker = Conversation::open(&mut world, other)?;
        let mut mix = Self { world, follower, writer, reader, worker };
        mix.prepare(&["SET", "page", "text", "EX", "1000"])?;
        mix.prepare(&["ZADD", "board", "1", "ann"])?;
        Ok(mix)
    }

    /// Runs a command, and waits until the command counts on all nodes.
    fn prepare(&mut self, command: &[&str]) -> Result<(), String> {
        self.writer.ask(&mut self.world, &[command])?;
        self.world.run_for(200 * MILLI)
    }

    /// The percentage of local reads, while `beside` sends other commands before each read.
    fn local_percent(&mut self, beside: impl Fn(&mut Self, usize)) -> Result<usize, String> {
        let before = self.leased_reads();
        for (step, read) in READS.iter().cycle().take(STEPS).enumerate() {
            beside(self, step);
            self.reader.ask(&mut self.world, &[read])?;
        }
        let replies = self.writer.replies(&mut self.world)?;
        assert_eq!(replies.iter().find_map(Value::as_error), None);
        Ok(100 * (self.leased_reads() - before) / STEPS)
    }

    fn leased_reads(&self) -> usize {
        self.world.cluster.node_at(self.follower).expect("the node runs").leased_reads() as usize
    }

    fn write(&mut self, command: &[&str]) {
        self.writer.send(&mut self.world, &[command]);
    }

    /// Stores a new key in the cache, which has room for about 40.
    fn fill(&mut self, number: usize) {
        self.write(&["SET", &format!("filler:{number}"), &"x".repeat(400)]);
    }
}

#[test]
fn reads_stay_local_beside_a_served_worker() -> Result<(), String> {
    let mut mix = Mix::new()?;
    mix.worker.send(&mut mix.world, &[&["BLPOP", "jobs", "0"][..]; STEPS / 10]);
    let percent = mix.local_percent(|mix, step| {
        if step % 10 == 3 {
            mix.write(&["RPUSH", "jobs", "mail"]);
        }
    })?;
    assert!(percent >= 90, "{percent} %");
    assert_eq!(mix.worker.replies(&mut mix.world)?.len(), STEPS / 10);
    Ok(())
}

#[test]
fn follower_shows_no_state_between_a_push_and_the_woken_move() -> Result<(), String> {
    let Mix { mut world, writer, reader, worker, .. } = Mix::new()?;
    // The second worker's keys need a warning while that of the first still counts.
    for [from, to] in [["a", "b"], ["c", "d"]] {
        worker.send(&mut world, &[&["BLMOVE", from, to, "LEFT", "LEFT", "0"]]);
        world.run_for(50 * MILLI)?;
        writer.ask(&mut world, &[&["RPUSH", from, "mail"]])?;
        let lengths = reader.ask(&mut world, &[&["LLEN", to], &["LLEN", from]])?;
        assert_eq!(lengths, [Value::Integer(1), Value::Integer(0)]);
        worker.replies(&mut world)?;
    }
    Ok(())
}

/// By the follower's own clock, the key `page` has expired.
#[test]
fn reads_stay_local_at_a_follower_whose_clock_is_an_hour_ahead() -> Result<(), String> {
    let mut mix = Mix::new()?;
    mix.world.cluster.machines[mix.follower].clocks.set_wall(3_600_000);
    let percent = mix.local_percent(|_, _| {})?;
    assert!(percent >= 90, "{percent} %");
    Ok(())
}

#[test]
fn reads_stay_local_beside_scripts_that_only_read() -> Result<(), String> {
    let mut mix = Mix::new()?;
    let any = "return redis.call(ARGV[1], KEYS[1])";
    for (verb, script, only_reads) in [
        ("EVAL_RO", any, true),
        ("EVAL", &format!("#!lua flags=no-writes\n{any}"), true),
        ("EVAL", "return redis.call('GET', KEYS[1])", true),
        ("EVAL", any, false),
    ] {
        let percent =
            mix.local_percent(|mix, _| mix.write(&[verb, script, "1", "limit", "GET"]))?;
        assert_eq!(percent >= 90, only_reads, "{percent} % beside {verb} {script}");
    }
    Ok(())
}

#[test]
fn reads_stay_local_in_a_full_cache_and_keep_their_keys_there() -> Result<(), String> {
    for policy in ["volatile-lru", "allkeys-lfu"] {
        let mut mix = Mix::new()?;
        mix.prepare(&["CONFIG", "SET", "maxmemory-policy", policy])?;
        mix.prepare(&["FLOTILLA", "CACHE", "DATABASE", "0", "20000"])?;
        mix.prepare(&["SET", "unread", "text"])?;
        let percent =
            mix.local_percent(|mix, step| (0..5).for_each(|it| mix.fill(5 * step + it)))?;
        assert!(percent >= 90, "{percent} % with {policy}");
        let left = mix
            .writer
            .ask(&mut mix.world, &[&["EXISTS", "page", "board"], &["EXISTS", "unread"]])?;
        assert_eq!(left, [Value::Integer(2), Value::Integer(0)], "{policy}");
    }
    Ok(())
}

#[test]
fn object_freq_counts_reads_by_lease() -> Result<(), String> {
    let mut mix = Mix::new()?;
    mix.reader.ask(&mut mix.world, &[READS[0]; 1_000])?;
    assert_eq!(mix.leased_reads(), 1_000);
    mix.world.run_for(500 * MILLI)?;
    let frequency = mix.writer.ask(&mut mix.world, &[&["OBJECT", "FREQ", "page"]])?;
    // Redis gives 19.
    assert!(matches!(frequency[..], [Value::Integer(17..=21)]), "{frequency:?}");
    Ok(())
}
