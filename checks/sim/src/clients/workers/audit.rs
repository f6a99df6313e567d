//! The final audit of the workers: the requests of each step, and the checks of their replies.
//! `phases/workers.rs` lets the time pass between the steps.

use std::collections::VecDeque;

use super::{
    Asked, CHANNELS, FEEDS, MOVED, QUEUES, RANKED, ROLES, Request, Role, Worker, Workers,
    create_groups, publication, request,
};
use crate::check::channels::{COUNTER, message};
use crate::cluster::Cluster;
use crate::network::Link;

/// The last message of every channel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastMessage {
    publisher: (usize, u64),
    number: u64,
}

impl Workers {
    /// The number of workers that a run starts with, if it has any.
    pub(crate) const COUNT: usize = ROLES.len();
    /// The list on which clients block one after the other.
    pub(crate) const LINE: &str = "line";

    /// Stops the producers and publishers.
    pub(crate) fn stop_producing(&mut self) {
        self.ends = true;
    }

    /// Publishes one more message to every channel.
    pub(crate) fn publish_last(&mut self, cluster: &mut Cluster) -> LastMessage {
        let last = LastMessage { publisher: (self.all.len(), 1), number: self.messages + 1 };
        let text = || message(last.publisher, last.number);
        self.listeners.clear();
        let script = CHANNELS.iter().map(|channel| publication(channel, text())).collect();
        self.add_worker(cluster, Role::Audits, script);
        last
    }

    /// Checks that all subscribers got their messages, and that the last `PUBLISH` counted them.
    pub(crate) fn check_last(&self, last: LastMessage) -> Result<(), String> {
        let LastMessage { publisher, number: last } = last;
        let listeners = self.all.iter().filter(|worker| worker.role == Role::Listens);
        let count = listeners.clone().count() as i64;
        if self.listeners.iter().any(|&told| told != count) {
            let told = &self.listeners;
            return Err(format!(
                "each channel has {count} subscribers, but PUBLISH returned {told:?}"
            ));
        }
        for worker in listeners {
            let missed = |channel: &&&str| !worker.heard.has(publisher, channel.as_bytes(), last);
            if let Some(channel) = CHANNELS.iter().find(missed) {
                return Err(format!("a client of node {} missed {channel}", worker.home + 1));
            }
        }
        self.deliveries.check()
    }

    /// Reads the jobs that are left in these queues.
    pub(crate) fn read_queues(&mut self, cluster: &mut Cluster, queues: &[&str]) {
        self.lists.clear();
        self.add_worker(cluster, Role::Audits, queues.iter().copied().map(jobs_left).collect());
    }

    /// Checks that the queues just read are empty, and puts a job into each.
    pub(crate) fn refill(&mut self, cluster: &mut Cluster, queues: &[&str]) -> Result<(), String> {
        let lists = std::mem::take(&mut self.lists);
        if let Some(at) = lists.iter().position(|list| !list.is_empty()) {
            let (queue, list) = (queues[at], &lists[at]);
            return Err(format!("a client waits for {queue}, which has {} jobs", list.len()));
        }
        let next = self.all.len();
        let script = queues.iter().map(|queue| self.push(next, queue)).collect();
        self.add_worker(cluster, Role::Audits, script);
        Ok(())
    }

    /// Adds a client that blocks on [`Self::LINE`] at this place. Returns the client's index.
    pub(crate) fn block_at(&mut self, cluster: &mut Cluster, place: usize) -> usize {
        let pop = request(&format!("BLPOP {} 0", Self::LINE), Asked::Element(place));
        self.add_worker(cluster, Role::Audits, [pop].into())
    }

    /// Pushes these elements to that list with one command.
    pub(crate) fn push_elements(&mut self, cluster: &mut Cluster, elements: &[String]) {
        let push = request(&format!("RPUSH {} {}", Self::LINE, elements.join(" ")), Asked::Change);
        self.add_worker(cluster, Role::Audits, [push].into());
    }

    /// Takes the elements that those clients have got, in the order of their places.
    pub(crate) fn take_line(&mut self) -> Vec<String> {
        std::mem::take(&mut self.line).into_values().collect()
    }

    /// Reads all queues, and then deletes them and the counter.
    pub(crate) fn read_all_jobs(&mut self, cluster: &mut Cluster) {
        let moved = MOVED.iter().flat_map(|(from, to)| [*to, *from]);
        let all: Vec<&str> = moved.chain(QUEUES).chain(RANKED).collect();
        let mut script = VecDeque::from(create_groups());
        for feed in FEEDS {
            let pending = format!("XAUTOCLAIM {feed} g auditor 0 0 COUNT 10000");
            script.extend([request(&pending, Asked::List), jobs_left(feed)]);
        }
        script.extend(all.iter().copied().map(jobs_left));
        let removal = format!("DEL {COUNTER} {} {}", all.join(" "), FEEDS.join(" "));
        script.push_back(request(&removal, Asked::Change));
        self.lists.clear();
        self.add_worker(cluster, Role::Audits, script);
    }

    /// Checks that every job was taken once, or is among those just read. Returns their number.
    pub(crate) fn count_jobs(&mut self) -> Result<u64, String> {
        let lists = std::mem::take(&mut self.lists);
        let (moved, queues) = lists.split_at(2 * (FEEDS.len() + MOVED.len()));
        let moved = moved.chunks(2).map(<[_]>::concat);
        for list in moved.chain(queues.iter().cloned()) {
            self.jobs.left(list.iter().map(Vec::as_slice))?;
        }
        self.jobs.check()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(crate) fn has_asked(&self, worker: usize) -> bool {
        self.all[worker].asked.is_some()
    }

    /// The failure message for a producer that has not stopped, or a listener without subscription.
    pub(crate) fn describe_unfinished(&self) -> Option<String> {
        self.describe_first("is at work", |worker| match worker.role {
            Role::Produces | Role::Publishes => !worker.done,
            Role::Listens => !worker.listens,
            _ => false,
        })
    }

    /// The failure message for an auditor that awaits a reply.
    pub(crate) fn describe_unanswered(&self) -> Option<String> {
        self.describe_first("has no answer", |worker| worker.role == Role::Audits && !worker.done)
    }

    fn describe_first(&self, what: &str, is_late: fn(&Worker) -> bool) -> Option<String> {
        let late = self.all.iter().position(is_late)?;
        Some(format!("worker {late} still {what}: {:?}", self.all[late].asked))
    }

    /// Whether every worker that still wants a job is blocked without a timeout.
    pub(crate) fn are_all_blocked_forever(&self) -> bool {
        let busy = self.all.iter().filter(|worker| worker.role.waits_for_jobs() && !worker.done);
        busy.count() == self.blocked_forever().count()
    }

    /// The queues on which a worker is blocked without a timeout.
    pub(crate) fn blocked_forever(&self) -> impl Iterator<Item = &'static str> {
        self.all.iter().filter(|worker| !worker.done).filter_map(|worker| {
            match (worker.link, &worker.asked) {
                (Link::Up(_), Some((_, Asked::Take { from, forever: true, .. }))) => Some(*from),
                _ => None,
            }
        })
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
