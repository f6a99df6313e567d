//! Reads the replies of basic clients, and decides which errors are allowed.

use flotilla_kv::command::find;
use flotilla_node::PortKind;
use flotilla_resp::{Value, parse_value};

use super::client::{Ask, Pending};
use super::{BasicClients, words};
use crate::acts::Key;
use crate::causes::Cause;
use crate::check::listing;
use crate::clock::Micros;
use crate::cluster::{Cluster, actors_of_group};
use crate::config::Mutant;
use crate::event::ClientEvent;
use crate::features::Feature;
use crate::history::{KeyReply, Outcome};
use crate::marks::Mark;
use crate::network::Link;
use crate::pairs::Actors;
use crate::workload::{Shape, Transaction, has_nothing, keys_of};

/// A client's usual extra pause after an error.
const ERROR_REST: Micros = 30_000;

impl BasicClients {
    /// Parses and handles the replies in these bytes.
    pub(crate) fn client_reads(&mut self, cluster: &mut Cluster, at: usize, id: u64, bytes: &[u8]) {
        if self.all[at].link != Link::Up(id) {
            return;
        }
        let mut unread = std::mem::take(&mut self.all[at].unread);
        unread.extend_from_slice(bytes);
        let mut read = 0;
        while self.all[at].link == Link::Up(id) {
            match parse_value(&unread[read..]) {
                Ok(None) => {
                    unread.drain(..read);
                    self.all[at].unread = unread;
                    return;
                }
                Ok(Some((reply, length))) => {
                    read += length;
                    let reply = self.apply_reply_mutant(cluster, at, reply);
                    self.on_reply(cluster, at, &reply);
                }
                Err(error) => {
                    return cluster.fail(format!("client {at} can't read its replies: {error}"));
                }
            }
        }
    }

    /// Changes a reply as the run's mutant demands.
    fn apply_reply_mutant(&mut self, cluster: &mut Cluster, at: usize, mut reply: Value) -> Value {
        let waiting = &mut self.all[at].waiting;
        match cluster.config.mutant {
            Some(Mutant::SwapsReplies) if waiting.len() > 1 && cluster.random.chance(5) => {
                // The reply is matched to the next request of the same shape.
                let alike = waiting[0].command.shape == waiting[1].command.shape;
                // A swapped error would be caught for coming too early, and test no checker.
                let is_result =
                    reply.as_error().is_none() && waiting[0].before + waiting[1].before == 0;
                if alike
                    && is_result
                    && waiting[0].command.parts.len() == waiting[1].command.parts.len()
                {
                    waiting.swap(0, 1);
                }
            }
            Some(Mutant::TornWrites) if cluster.random.chance(5) => {
                let group = waiting.front().is_some_and(|one| one.command.shape == Shape::Group);
                if let (true, Value::Array(values)) = (group, &mut reply)
                    && let Some(last) = values.last_mut()
                {
                    *last = Value::Bulk(b"old".to_vec());
                }
            }
            _ => {}
        }
        reply
    }

    fn on_reply(&mut self, cluster: &mut Cluster, at: usize, reply: &Value) {
        cluster.trace_line(|| format!("client {at} reads {reply:?}"));
        if let Some(pending) = self.all[at].waiting.front_mut()
            && pending.before > 0
        {
            pending.before -= 1;
            return;
        }
        let Some(pending) = self.all[at].waiting.pop_front() else {
            return cluster.fail(format!("client {at} got {reply:?} without a request"));
        };
        let unfolded = pending.command.unfolded(reply);
        let reply = unfolded.as_ref().unwrap_or(reply);
        let mut rest = self.rest(cluster, at);
        if let Some(error) = reply.as_error() {
            rest += cluster.random.between(ERROR_REST / 2, ERROR_REST);
            self.on_error(cluster, at, &pending, error);
        } else if pending.command.transaction == Some(Transaction::Watched) && *reply == Value::Null
            || has_nothing(pending.command.shape, reply)
        {
            // A watched key has changed, or there was nothing to read: the command had no effect.
            for id in &pending.operations {
                self.settle(cluster, *id, Outcome::Refused);
            }
        } else {
            match pending.command.shape.answers(reply, &pending.command) {
                Ok(answers) => {
                    let grouped = matches!(pending.command.shape, Shape::Group);
                    cluster.counters.groups_checked += u64::from(grouped);
                    self.commands.note_taken(&pending.command, reply);
                    record_act(cluster, self.all[at].home, &pending);
                    self.on_answers(cluster, at, &pending, answers);
                    if pending.command.shape == Shape::Keys
                        && let Err(wrong) = listing::check(&self.listing, reply)
                    {
                        cluster.fail(format!("client {at} asked for all keys: {wrong}"));
                    }
                }
                Err(wrong) => {
                    let asked = words(&pending.command);
                    cluster.fail(format!("client {at} asked {asked}: {wrong}"));
                }
            }
        }
        if !self.all[at].waiting.is_empty() {
            return;
        }
        if self.all[at].moves_to.is_some() {
            self.hang_up(cluster, at);
        } else {
            cluster.after(rest, ClientEvent::Step { client: at });
        }
    }

    fn on_answers(
        &mut self,
        cluster: &mut Cluster,
        at: usize,
        pending: &Pending,
        answers: Vec<KeyReply>,
    ) {
        let keys = pending.command.parts.iter().map(|(key, _)| key.clone());
        for ((id, key), mut answer) in pending.operations.iter().zip(keys).zip(answers) {
            self.note_expiry(cluster, *id, &key, &answer);
            if cluster.is_mutant(Mutant::UndeadKeys)
                && key.starts_with('x')
                && let KeyReply::Value(value) = &mut answer
            {
                let seen = self.all[at].seen.get(&key).cloned().flatten();
                *value = value.take().or(seen);
                self.all[at].seen.insert(key.clone(), value.clone());
            }
            if cluster.is_mutant(Mutant::StaleReads)
                && let KeyReply::Value(value) = &mut answer
            {
                let seen = self.all[at].seen.insert(key, value.clone());
                if let Some(seen) = seen.filter(|_| cluster.random.chance(10)) {
                    *value = seen;
                }
            }
            self.settle(cluster, *id, Outcome::Known(answer));
        }
    }

    /// Handles an error reply. An allowed error means no effect or an unknown outcome; any other
    /// error fails the run.
    fn on_error(&mut self, cluster: &mut Cluster, at: usize, pending: &Pending, error: &str) {
        let asked = words(&pending.command);
        // An error that rejects a command rejects its transaction too.
        let error =
            error.strip_prefix("EXECABORT Transaction discarded because of: ").unwrap_or(error);
        let code = match error.split(' ').next().unwrap_or_default() {
            // `UNAVAILABLE` replaces the other codes where several commands were sent.
            "UNAVAILABLE" if error.contains("is loading") => "LOADING",
            "UNAVAILABLE" if error.contains("the script was not executed") => "SCRIPT",
            "UNAVAILABLE" if error.contains("the client has closed its side") => "WITHDRAWN",
            "UNAVAILABLE" if error.contains("an earlier write of this pipeline") => "BEHIND",
            "UNAVAILABLE" => "CLUSTERDOWN",
            code => code,
        };
        let has_cause = |cause| cluster.has_cause(self.all[at].home, cause, pending.sent);
        if self.all[at].strict {
            // An auditor retries a request that was not applied, as real clients do.
            let is_busy = code == "BUSY" && has_cause(Cause::LongScript);
            if !is_busy && !matches!(code, "CLUSTERDOWN" | "LOADING") {
                return cluster.fail(format!("an auditor's {asked} got {error}"));
            }
            let (command, again) = (pending.command.clone(), Some(pending.operations.clone()));
            return self.all[at].script.push_front(Ask { command, again });
        }
        // A node holds a request for its timeout, by its own clock, before it gives up.
        let held = cluster.now - pending.sent;
        let hold = cluster.config.node.request_timeout_ms * 1_000;
        let patience = hold * 1_000_000 / (1_000_000 + cluster.config.drift_ppm + 1) - 1_000;
        let is_cluster_port = self.all[at].port_kind == PortKind::Cluster;
        let allowed = match code {
            "LOADING" => true,
            "MOVED" => is_cluster_port,
            // One of several shards may have refused at once.
            "UNCERTAIN" if pending.operations.len() > 1 => true,
            // The coordinator does not ask the last shard with so little time left. Later commands
            // of the pipeline fail with that command.
            "CLUSTERDOWN" if error.contains("held the keys' locks") => held >= patience * 7 / 8,
            "CLUSTERDOWN" if error.contains("this node is cut off") => {
                cluster.machines[self.all[at].home].cut_off_at >= Some(pending.sent)
            }
            // The clients of a starting node share one deadline, which counts from the start.
            "CLUSTERDOWN" if error.contains("its newest users") && held < patience => {
                cluster.machines[self.all[at].home].started + 2 * hold > pending.sent
            }
            "CLUSTERDOWN" | "UNCERTAIN" => held >= patience,
            "MISCONF" => has_cause(Cause::FullDisk),
            "BUSY" => has_cause(Cause::LongScript),
            "OOM" => has_cause(Cause::FullMemory),
            "CROSSSLOT" => is_cluster_port && pending.command.has_several_slots(),
            // The node gave up a script that used to finish at once.
            "SCRIPT" => pending.command.script.is_some(),
            // A node can't tell a half-close from a client that has given up.
            "WITHDRAWN" => self.all[at].half_closed && !cluster.is_undisturbed_at(pending.sent),
            "BEHIND" => self.all[at].has_uncertain_write,
            _ => false,
        };
        if !allowed {
            return cluster.fail(format!("client {at} asked {asked}, after {held} µs: {error}"));
        }
        cluster.counters.uncertain += u64::from(code == "UNCERTAIN");
        cluster.counters.moved += u64::from(code == "MOVED");
        let mark = match code {
            "UNCERTAIN" => Some(Mark::Uncertain),
            "CLUSTERDOWN" => Some(Mark::ClusterDown),
            "LOADING" => Some(Mark::Loading),
            "MISCONF" => Some(Mark::NoRoom),
            "MOVED" => Some(Mark::Moved),
            _ => None,
        };
        if let Some(mark) = mark {
            cluster.counters.marks.reach(mark);
        }
        // With any other code, no shard has applied its part.
        let unknown = code == "UNCERTAIN";
        for id in &pending.operations {
            let outcome = if unknown { Outcome::Unknown } else { Outcome::Refused };
            self.settle(cluster, *id, outcome);
        }
        if unknown {
            self.all[at].has_uncertain_write = true;
            self.lose_keys(cluster, &pending.command);
            for id in &pending.operations {
                self.history.record_uncertain(*id, cluster.now);
            }
        }
        if code == "MOVED" {
            match error.rsplit(' ').next().and_then(|to| cluster.machine_at(to)) {
                Some((to, PortKind::Cluster)) => self.all[at].moves_to = Some(to),
                _ => cluster
                    .fail(format!("client {at} was redirected to an unknown address: {error}")),
            }
        }
    }
}

/// Records the features of a command that a machine has answered with a result.
fn record_act(cluster: &mut Cluster, machine: usize, pending: &Pending) {
    let command = &pending.command;
    let of_type =
        find(&command.words[0]).map_or(Actors::NONE, |it| actors_of_group(it.family.name()));
    let actors = of_type.and(Actors::among(&[
        (Feature::Expiry, command.lives_ms.is_some()),
        (Feature::Transactions, command.transaction.is_some()),
        (Feature::Scripts, command.script.is_some()),
        (Feature::Appends, command.shape == Shape::Steps),
    ]));
    if actors != Actors::NONE {
        let names = command.parts.iter().flat_map(|(name, _)| keys_of(name));
        let keys = names.map(|name| Key::new(0, name)).collect();
        cluster.record_on_keys(actors, keys, machine, pending.sent);
    }
}

#[cfg(test)]
mod tests {
    use super::super::client::Client;
    use super::*;
    use crate::config::Config;
    use crate::layout::{CLUSTER_PORT, local};
    use crate::workload::Commands;

    /// Judges a pipeline at machine 0: the first reply is `MOVED` to machine 1, and the second says
    /// that its node is cut off.
    fn judge_after_moved(cut_off: usize) -> Result<(), String> {
        let config = Config { layout: local(3, 1, 3), ..crate::family("partitions", 0) };
        let mut cluster = Cluster::new(0, config, None);
        let mut clients = BasicClients::start(&mut cluster);
        clients.all = vec![Client::new(PortKind::Cluster, 0)];
        let sent = cluster.now;
        cluster.machines[cut_off].cut_off_at = Some(sent);
        let command = Commands::ballast(0, &mut cluster.random);
        let pending = Pending { command, operations: Vec::new(), before: 0, sent };
        let (host, _) = cluster.hosts.addresses[1].rsplit_once(':').expect("an address");
        let moved = format!("MOVED 1 {host}:{CLUSTER_PORT}");
        for error in [moved.as_str(), "CLUSTERDOWN this node is cut off"] {
            clients.on_error(&mut cluster, 0, &pending, error);
        }
        cluster.advance_to(sent)
    }

    #[test]
    fn replies_after_moved_are_judged_by_the_node_that_sent_them() {
        assert_eq!(judge_after_moved(0), Ok(()));
        assert!(judge_after_moved(1).is_err());
    }
}
