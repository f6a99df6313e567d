//! Passes the host's reports to the program's watches, and logs what has changed between two.
//!
//! The host reports its [`Status`] once in each heartbeat interval, and at once for a new leader
//! (`host/report.rs`). So the log and the watches tell the same story.
//!
//! Invariant: the last status of a replica names no leader, however the replica has ended.

use log::Level;
use tokio::sync::watch;

use crate::host::NO_ANSWER_YET;
use crate::{Leader, Member, Problem, Status};

/// The program's ends of the watches.
#[derive(Clone)]
pub(crate) struct Watches {
    pub(crate) status: watch::Receiver<Status>,
    pub(crate) leader: watch::Receiver<Option<Leader>>,
}

/// The driver's ends of the watches. Dropping this closes them.
pub(super) struct Watchers {
    status: watch::Sender<Status>,
    leader: watch::Sender<Option<Leader>>,
}

impl Watchers {
    pub(super) fn new(first: Status) -> (Self, Watches) {
        let (leader, watched_leader) = watch::channel(Leader::of(&first));
        let (status, watched_status) = watch::channel(first);
        (Self { status, leader }, Watches { status: watched_status, leader: watched_leader })
    }

    pub(super) fn report(&self, status: Status) {
        let lines = describe(&self.status.borrow(), &status);
        for (level, line) in lines {
            log::log!(level, "{}: {line}", status.address);
        }
        self.publish(status);
    }

    fn publish(&self, status: Status) {
        let leader = Leader::of(&status);
        send_if_different(&self.status, status);
        send_if_different(&self.leader, leader);
    }
}

impl Drop for Watchers {
    fn drop(&mut self) {
        let last = Status { leader: None, ..self.status.borrow().clone() };
        self.publish(last);
    }
}

fn send_if_different<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    if *sender.borrow() != value {
        sender.send_replace(value);
    }
}

type Line = (Level, String);

/// Returns a line for each event between two reports.
fn describe(before: &Status, after: &Status) -> Vec<Line> {
    let mut lines = Vec::from_iter(describe_leader(before, after));
    for member in &after.members {
        // During a replacement, an address has two members. The newer one counts.
        if find(after, &member.address) == Some(member) {
            describe_member(find(before, &member.address), member, &mut lines);
        }
    }
    for gone in before.members.iter().filter(|it| find(after, &it.address).is_none()) {
        lines.push((Level::Info, format!("{} is no member any more", gone.address)));
    }
    describe_snapshots(before, after, &mut lines);
    lines
}

fn find<'a>(status: &'a Status, address: &str) -> Option<&'a Member> {
    status.members.iter().rfind(|member| member.address == address)
}

fn describe_leader(before: &Status, after: &Status) -> Option<Line> {
    let term = after.term;
    match (Leader::of(before), Leader::of(after)) {
        (former, present) if former == present => None,
        (_, Some(_)) if after.is_leader() => Some((Level::Info, format!("leads term {term}"))),
        (_, Some(Leader { address, .. })) => {
            Some((Level::Info, format!("follows {address} in term {term}")))
        }
        _ if before.is_leader() => Some((Level::Info, "leads no more".to_owned())),
        _ => Some((Level::Info, "has lost its leader".to_owned())),
    }
}

fn describe_member(before: Option<&Member>, after: &Member, lines: &mut Vec<Line>) {
    let address = &after.address;
    if before.is_none_or(|before| before.is_voter != after.is_voter) {
        let role = if after.is_voter { "voter" } else { "learner" };
        lines.push((Level::Info, format!("{address} is a {role}")));
    }
    let former = before.and_then(|before| before.problem.as_ref());
    // Each link begins so, and a failed dial soon names its error.
    let is_dialing = |it: &Problem| matches!(it, Problem::Unreachable(why) if why == NO_ANSWER_YET);
    match (former, &after.problem) {
        (_, Some(problem)) if former != Some(problem) && !is_dialing(problem) => {
            lines.push((Level::Warn, format!("{address} {problem}")));
        }
        (Some(former), None) if !is_dialing(former) => {
            lines.push((Level::Info, format!("{address} works again")));
        }
        _ => {}
    }
}

fn describe_snapshots(before: &Status, after: &Status, lines: &mut Vec<Line>) {
    for transfer in &after.transfers {
        if !before.transfers.iter().any(|it| it.to == transfer.to && it.index == transfer.index) {
            let snapshot = format!("the snapshot at index {}", transfer.index);
            let bytes = transfer.total_bytes;
            lines.push((Level::Info, format!("{} gets {snapshot}, {bytes} bytes", transfer.to)));
        }
    }
    // A short transfer may begin and end between two reports.
    if after.counters.snapshots_sent > before.counters.snapshots_sent {
        lines.push((Level::Info, "has delivered a snapshot".to_owned()));
    }
    if after.counters.snapshots_received > before.counters.snapshots_received {
        lines.push((Level::Info, "has received a snapshot".to_owned()));
    }
    if after.snapshot_index != before.snapshot_index {
        lines.push((Level::Info, format!("has a snapshot at index {}", after.snapshot_index)));
    }
}
