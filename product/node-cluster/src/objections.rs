//! The recent reasons why no cluster is founded although other nodes answer, such as another list
//! or a wrong secret.
//!
//! The handshake (`hello.rs`) notes them, and `FLOTILLA STATUS` shows them. They decide nothing.
//! Strangers supply them, so their number and lifetime are bounded.

use std::collections::BTreeMap;

use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::Time;
use flotilla_shard::StorageId;

use crate::Cluster;

/// The lifetime of an objection, microseconds. A refused node that runs retries every few seconds.
const KEPT_MICROS: u64 = 10_000_000;
/// The maximum number of stored objections.
const OBJECTIONS_MAX: usize = 16;

/// The objections, by the disk of the node that blocks the founding.
#[derive(Debug, Default)]
pub(crate) struct Objections(BTreeMap<StorageId, (Time, String)>);

impl Objections {
    /// Stores a node's objection, or clears it with `None`. Drops a new objection if the map is
    /// full.
    pub(crate) fn note(&mut self, disk: StorageId, objection: Option<String>, now: Time) {
        self.0.retain(|_, (said, _)| now.since(*said) < KEPT_MICROS);
        match objection {
            None => {
                self.0.remove(&disk);
            }
            Some(text) if self.0.len() < OBJECTIONS_MAX || self.0.contains_key(&disk) => {
                self.0.insert(disk, (now, text));
            }
            Some(_) => {}
        }
    }

    /// Returns the objections that have not expired.
    pub(crate) fn present(&self, now: Time) -> impl Iterator<Item = &str> {
        let holds = move |(said, _): &&(Time, String)| now.since(*said) < KEPT_MICROS;
        self.0.values().filter(holds).map(|(_, text)| text.as_str())
    }
}

impl Cluster {
    /// Returns the reasons why the founding waits: nodes that are silent or have another list.
    pub fn unfounded_for(&self, facts: &Facts, io: &Io, now: Time) -> Vec<String> {
        let objections: Vec<&str> = self.objections.present(now).collect();
        // An objection that begins with an address shows that the node there answers.
        let answers =
            |address: &&str| objections.iter().any(|said| said.split(' ').next() == Some(*address));
        let addresses = self.missing_addresses(facts, io);
        let silent: Vec<&str> =
            addresses.iter().map(String::as_str).filter(|it| !answers(it)).collect();
        let mut reasons: Vec<String> =
            objections.iter().map(|said| format!("founding the cluster: {said}")).collect();
        if !silent.is_empty() {
            reasons.push(format!("founding the cluster: no answer from {}", silent.join(", ")));
        }
        if reasons.is_empty() {
            let what = if self.founding.wants_to_join() { "join" } else { "founding" };
            reasons.push(format!("the {what} is under way"));
        }
        reasons
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objections_expire_and_make_room_for_new_ones() {
        let mut objections = Objections::default();
        for disk in 0..OBJECTIONS_MAX {
            objections.note(StorageId([disk as u8; 16]), Some("old".to_owned()), Time(0));
        }
        let newcomer = StorageId([u8::MAX; 16]);

        let before = Time(KEPT_MICROS - 1);
        objections.note(newcomer, Some("new".to_owned()), before);
        assert_eq!(objections.present(before).collect::<Vec<_>>(), ["old"; OBJECTIONS_MAX]);

        let after = Time(KEPT_MICROS);
        assert_eq!(objections.present(after).count(), 0);
        objections.note(newcomer, Some("new".to_owned()), after);
        assert_eq!(objections.present(after).collect::<Vec<_>>(), ["new"]);
    }
}
