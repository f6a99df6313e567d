//! The end of a run, for its workers: all is well, nothing new comes, and what is there is counted.

use std::collections::VecDeque;

use super::{
    Asked, CHANNELS, CREW, FEEDS, MOVED, QUEUES, RANKED, Request, Role, World, create_groups,
    publication, request,
};
use crate::check::channels::message;
use crate::client::Link;
use crate::queue::Micros;
use crate::scenario::{MILLI, SECOND};

/// Everything that is awaited has come after this time.
const WITHIN: Micros = 10 * SECOND;
/// What was done is known everywhere after this time.
const KNOWN_WITHIN: Micros = SECOND;
/// The world is looked at so often while something is awaited.
const LOOK_EVERY: Micros = 20 * MILLI;
/// So many clients block one after the other, with so much time between them.
const IN_LINE: usize = 4;
const APART: Micros = 100 * MILLI;

impl World {
    /// Lets the workers of a run finish, and judges what became of jobs and messages.
    pub(crate) fn finish_work(&mut self) -> Result<(), String> {
        if self.workers.all.is_empty() {
            return Ok(());
        }
        self.workers.ends = true;
        self.await_workers("is at work", |role, done, listens| match role {
            Role::Produces | Role::Publishes => done,
            Role::Listens => listens,
            _ => true,
        })?;
        self.run_until(self.now + KNOWN_WITHIN)?;
        self.say_farewell()?;
        self.release_waiters()?;
        self.serve_in_order()?;
        self.count_jobs()
    }

    /// Lets time pass until all workers are as wanted, by role, end of work and subscription.
    fn await_workers(
        &mut self,
        what: &str,
        wanted: fn(Role, bool, bool) -> bool,
    ) -> Result<(), String> {
        let until = self.now + WITHIN;
        loop {
            let mut all = self.workers.all.iter();
            let Some(late) = all.position(|one| !wanted(one.role, one.done, one.listens)) else {
                return Ok(());
            };
            if self.now >= until {
                let worker = &self.workers.all[late];
                return Err(format!("worker {late} still {what}: {:?}", worker.asked));
            }
            self.run_until(self.now + LOOK_EVERY)?;
        }
    }

    /// Has these requests answered.
    fn audit(&mut self, script: VecDeque<Request>) -> Result<(), String> {
        self.add_worker(Role::Audits, script);
        self.await_workers("has no answer", |role, done, _| role != Role::Audits || done)
    }

    /// All who listen hear what is published now, and the publisher is told how many they are.
    fn say_farewell(&mut self) -> Result<(), String> {
        let publisher = (self.workers.all.len(), 1);
        let last = self.workers.messages + 1;
        let text = || message(publisher, last);
        self.workers.listeners.clear();
        self.audit(CHANNELS.iter().map(|channel| publication(channel, text())).collect())?;
        self.run_until(self.now + KNOWN_WITHIN)?;
        let listeners = self.workers.all.iter().filter(|worker| worker.role == Role::Listens);
        let count = listeners.clone().count() as i64;
        if self.workers.listeners.iter().any(|&told| told != count) {
            let told = &self.workers.listeners;
            return Err(format!("{count} listen to each channel, and PUBLISH says {told:?}"));
        }
        for worker in listeners {
            let missed = |channel: &&&str| !worker.heard.has(publisher, channel.as_bytes(), last);
            if let Some(channel) = CHANNELS.iter().find(missed) {
                return Err(format!("a client of node {} missed {channel}", worker.home + 1));
            }
        }
        Ok(())
    }

    /// Ends the workers that wait for ever. That may take rounds: a worker can take several jobs.
    fn release_waiters(&mut self) -> Result<(), String> {
        for _ in 0..CREW.len() {
            self.await_workers_but_sleepers()?;
            let queues: Vec<&str> = self.sleepers().collect();
            if queues.is_empty() {
                return Ok(());
            }
            self.refill(&queues)?;
            self.run_until(self.now + KNOWN_WITHIN)?;
        }
        Err("a client still waits for a job".to_owned())
    }

    /// Checks that the queues for which workers wait are empty, and puts a job into each.
    fn refill(&mut self, queues: &[&str]) -> Result<(), String> {
        self.workers.lists.clear();
        self.audit(queues.iter().copied().map(jobs_left).collect())?;
        let lists = std::mem::take(&mut self.workers.lists);
        if let Some(at) = lists.iter().position(|list| !list.is_empty()) {
            let (queue, list) = (queues[at], &lists[at]);
            return Err(format!("a client waits for {queue}, which has {} jobs", list.len()));
        }
        let next = self.workers.all.len();
        let script = queues.iter().map(|queue| self.push(next, queue)).collect();
        self.audit(script)
    }

    /// Clients on any nodes block one after the other, and get the elements of one push in order.
    fn serve_in_order(&mut self) -> Result<(), String> {
        let places: Vec<String> = (0..IN_LINE).map(|place| place.to_string()).collect();
        for place in &places {
            let pop = request("BLPOP line 0", Asked::Element(place.clone()));
            let worker = self.add_worker(Role::Audits, [pop].into());
            let until = self.now + WITHIN;
            while self.workers.all[worker].asked.is_none() && self.now < until {
                self.run_until(self.now + LOOK_EVERY)?;
            }
            self.run_until(self.now + APART)?;
        }
        self.audit([request(&format!("RPUSH line {}", places.join(" ")), Asked::Change)].into())
    }

    /// Queues for which a worker waits for ever.
    fn sleepers(&self) -> impl Iterator<Item = &'static str> {
        self.workers.all.iter().filter(|worker| !worker.done).filter_map(|worker| {
            match (worker.link, &worker.asked) {
                (Link::Up(_), Some((_, Asked::Take { from, forever: true, .. }))) => Some(*from),
                _ => None,
            }
        })
    }

    /// Lets time pass until who still wants a job waits for ever.
    fn await_workers_but_sleepers(&mut self) -> Result<(), String> {
        let (mut until, mut taken) = (self.now + WITHIN, self.counters.jobs_taken);
        loop {
            if taken != self.counters.jobs_taken {
                // They go through what is left in the queues.
                (until, taken) = (self.now + WITHIN, self.counters.jobs_taken);
            }
            let all = self.workers.all.iter();
            let busy = all.filter(|worker| worker.role.waits_for_jobs() && !worker.done).count();
            if busy == self.sleepers().count() {
                return Ok(());
            }
            if self.now >= until {
                return Err("a client waits for a job beyond its time".to_owned());
            }
            self.run_until(self.now + LOOK_EVERY)?;
        }
    }

    /// Every job is where it should be.
    fn count_jobs(&mut self) -> Result<(), String> {
        let moved = MOVED.iter().flat_map(|(from, to)| [*to, *from]);
        let all: Vec<&str> = moved.chain(QUEUES).chain(RANKED).collect();
        let mut script = VecDeque::from(create_groups());
        for feed in FEEDS {
            let pending = format!("XAUTOCLAIM {feed} g auditor 0 0 COUNT 10000");
            script.extend([request(&pending, Asked::List), jobs_left(feed)]);
        }
        script.extend(all.iter().copied().map(jobs_left));
        let removal = format!("DEL {} {}", all.join(" "), FEEDS.join(" "));
        script.push_back(request(&removal, Asked::Change));
        self.workers.lists.clear();
        self.audit(script)?;
        let lists = std::mem::take(&mut self.workers.lists);
        let (moved, queues) = lists.split_at(2 * (FEEDS.len() + MOVED.len()));
        let moved = moved.chunks(2).map(<[_]>::concat);
        for list in moved.chain(queues.iter().cloned()) {
            self.workers.jobs.left(list.iter().map(Vec::as_slice))?;
        }
        self.counters.jobs_checked += self.workers.jobs.check()?;
        Ok(())
    }
}

/// A request for the jobs of a queue that no worker has got yet.
fn jobs_left(queue: &str) -> Request {
    let line = match queue {
        _ if RANKED.contains(&queue) => format!("ZRANGE {queue} 0 -1"),
        _ if FEEDS.contains(&queue) => format!("XREADGROUP GROUP g auditor STREAMS {queue} >"),
        _ => format!("LRANGE {queue} 0 -1"),
    };
    request(&line, Asked::List)
}
