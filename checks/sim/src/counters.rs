//! The counters of a run: evidence that faults fired and checks ran.

use crate::fault::Fault;
use crate::forcing::Taken;
use crate::marks::Marks;

macro_rules! counters {
    ($($(#[doc = $doc:literal])* $name:ident,)+) => {
        /// The counters of one run, or the sum of several.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct Counters {
            $($(#[doc = $doc])* pub $name: u64,)+
            /// How often each class of fault fired, by [`Fault::number`].
            pub faults: [u64; Fault::ALL.len()],
            /// Rare branches.
            pub marks: Marks,
            /// The number of times that the nodes took each named branch.
            pub branches: Taken,
        }

        impl Default for Counters {
            fn default() -> Self {
                Self { $($name: 0,)+ faults: [0; _], marks: Marks::default(), branches: [0; _] }
            }
        }

        impl Counters {
            /// All counters with their names, in a fixed order, except those of faults and marks.
            pub fn named(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name)),+]
            }

            /// Adds another run's counters.
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)+
                for (mine, theirs) in self.faults.iter_mut().zip(other.faults) {
                    *mine += theirs;
                }
                for (mine, theirs) in self.branches.iter_mut().zip(other.branches) {
                    *mine += theirs;
                }
                self.marks.add(&other.marks);
            }

            /// Sets a counter by its name. Returns false if there is no such counter.
            pub fn set(&mut self, name: &str, value: u64) -> bool {
                match name {
                    $(stringify!($name) => self.$name = value,)+
                    _ => return false,
                }
                true
            }
        }
    };
}

counters! {
    /// Turns of nodes.
    turns,
    /// Events handled.
    events,
    /// Simulated microseconds.
    micros,
    /// Simulated microseconds of runs with at least 50 completed operations per second.
    busy_micros,
    /// Successful boots.
    boots,
    /// Machines that lost their power, by any fault.
    power_cuts,
    /// Power cuts of a machine that led a shard.
    leaders_lost,
    /// Crashes with a log frame in flight.
    torn_frames,
    /// Crashes within the helper's work on a file.
    torn_files,
    /// Sectors that crashes lost.
    lost_sectors,
    /// New names, renames and removals that crashes lost.
    lost_names,
    /// Bytes that have arrived on links between nodes.
    link_bytes,
    /// The pieces in which those bytes have arrived.
    link_pieces,
    /// Messages that took many times as long as usual.
    late_pieces,
    /// Sends that arrived in several pieces.
    shreds,
    /// Dials that nobody answered.
    dials_lost,
    /// Dials to a machine that was down.
    dials_refused,
    /// Frames that were done before an older one.
    frames_overtaken,
    /// Damaged disks that a node refused.
    disks_refused,
    /// Runs in which a quorum had to make progress without the rest.
    quorums_alone,
    /// Runs with clocks that drift by more than a tenth.
    drifting_runs,
    /// Runs with wall clocks that are wrong by more than 100 ms.
    skewed_runs,
    /// Runs whose nodes write inline.
    inline_runs,
    /// Runs whose nodes write by another thread.
    threaded_runs,
    /// Runs whose nodes write several frames at once.
    asynchronous_runs,
    /// Jobs whose work took 50 ms or more.
    slow_jobs,
    /// The scans and merges of searches among those jobs.
    slow_search_jobs,
    /// Times a replica began to lead.
    elections,
    /// Elections in a shard that had had a leader before.
    leader_changes,
    /// Steadiness checks of shards whose leader and a quorum were healthy.
    steady_looks,
    /// Snapshots that a node made of its own table.
    snapshots_made,
    /// Snapshots that a follower received and took.
    snapshots_installed,
    /// Payloads that were damaged and came back from a peer.
    entries_repaired,
    /// Disks that rotted under a running node.
    rot_alive,
    /// Frames and snapshots that a node found damaged while it ran.
    rot_found,
    /// Times that all other faults were suspended, so that peers could notice a rollback.
    calms,
    /// Disks that got a new identity because they had lost data.
    disks_renewed,
    /// Log segments that were begun.
    segments,
    /// Segment files that were used again.
    segments_recycled,
    /// Commands that clients sent.
    commands,
    /// Operations on keys that were answered with a result.
    completed,
    /// Reads among them.
    reads,
    /// Operations with an unknown outcome.
    unknown,
    /// Operations that were refused, and so had no effect.
    refused,
    /// `UNCERTAIN` replies.
    uncertain,
    /// `MOVED` replies.
    moved,
    /// Clients that disconnected before their reply.
    walked_away,
    /// Keys whose history was checked.
    histories,
    /// Operations in them.
    operations_checked,
    /// Keys whose expiry was checked.
    expiries_checked,
    /// Clocks of shards that were compared with those of machines.
    clocks_checked,
    /// Reads of several keys of one slot that were compared.
    groups_checked,
    /// Entries whose commitment was checked.
    commits_checked,
    /// Entries whose log was compared with all other logs up to there.
    entries_matched,
    /// State hashes that were compared between replicas.
    states_compared,
    /// Logs that were compared with what had been given to the disk.
    recoveries_checked,
    /// Maps of slots that were compared.
    maps_checked,
    /// Jobs that clients took out of queues, or moved.
    jobs_taken,
    /// Jobs that the final audit accounted for.
    jobs_checked,
    /// Pub/sub messages received.
    messages_heard,
    /// Cached values that were compared with a later read.
    cached_checked,
    /// Cached values that an invalidation with their key has dropped.
    cached_dropped,
    /// Replies to searches that their client has compared with its own documents.
    searches_checked,
    /// Transactions of searches whose balances have added up.
    audits_checked,
    /// Cursors that were read to their end.
    exports_checked,
    /// Committed moves of keys between shards.
    moves_of_keys,
    /// Reads of entries that had left a leader's memory.
    entries_loaded,
    /// Those of them for a follower, in long and short runs.
    entries_loaded_to_send,
    /// Those of them for a replica whose own entries are damaged, in long and short runs.
    entries_loaded_to_repair,
    /// Those of them for the node's own table, in long and short runs.
    entries_loaded_to_apply,
    /// Searches of sessions that were answered with rows.
    session_searches,
    /// Those of them during which a move was committed.
    searches_across_moves,
    /// Calls of sessions on keys that a cluster port has served.
    cluster_port_calls,
    /// `MOVED` replies to sessions.
    sessions_redirected,
    /// Reads under `READONLY` that were pipelined behind a write of their key.
    reads_behind_writes,
    /// Rounds of the scanner that were judged.
    scans_checked,
    /// Those of them while a node was down.
    scans_without_a_node,
    /// Those of them while keys moved.
    scans_across_moves,
    /// Turns in which a node with locks postponed a read.
    reads_postponed_at_locks,
    /// Turns in which a node with locks postponed a batch of writes.
    writes_postponed_at_locks,
    /// Turns in which a node with locks had a full request queue.
    queues_full_at_locks,
    /// Scripts and transactions that wrote a large value, and then read its key.
    large_writes_read,
    /// Scripts and transactions that flushed or swapped databases between two writes.
    flushes_between_writes,
    /// Scripts and transactions that wrote in a database which they had selected.
    databases_changed,
    /// Events `+switch-master`.
    masters_switched,
    /// Commands that a Redis replica has received.
    effects_applied,
    /// Connections on which a Redis replica has continued without a copy.
    streams_continued,
    /// Connections on which the archiver has continued its chain.
    archives_continued,
    /// Chains that the archiver has given up.
    chains_ended,
    /// Changes in the restores that have passed the audit.
    changes_restored,
    /// Orders of one connection's calls that were checked.
    orders_checked,
    /// Transactions over several keys that were searched for cycles.
    transactions_checked,
    /// Copies of all keys in that search, in long and short runs.
    copies_checked,
    /// Backups whose snapshots were all loaded, in long and short runs.
    backups_taken,
    /// Calls of sessions that the model has put in order.
    calls_checked,
    /// Calls of sessions for which that search gave up.
    calls_undecided,
    /// Transactions with `WATCH` among the calls.
    watches_checked,
    /// Acknowledged changes of users, functions and loaded scripts.
    documents_changed,
    /// Short runs: those of the families `short`, `races`, `pipelines`, `staged`, `parts`, `pairs`.
    short_runs,
    /// Their reads by a lease.
    short_leased_reads,
    /// Faults that fired in them.
    short_faults,
    /// Their committed moves of keys.
    short_moves,
    /// Their calls that were checked.
    short_calls_checked,
    /// Their calls for which the search gave up.
    short_calls_undecided,
    /// Their orders of one connection's calls that were checked.
    short_orders_checked,
    /// Their clients that disconnected before their reply.
    short_walked_away,
    /// Runs of consensus groups alone.
    groups,
    /// Entries that they committed.
    group_entries,
    /// Reads that they served.
    group_reads,
    /// Changes of membership that they made.
    group_changes,
    /// Leadership transfers that they completed.
    group_transfers,
    /// Runs of the family `packets`.
    packet_runs,
    /// Leader changes in them.
    packet_flips,
    /// Operations of their clients.
    packet_operations,
    /// Operations among these whose position in the log was found.
    packet_moments,
    /// Payloads that consensus groups lost and repaired.
    group_repairs,
    /// States that consensus groups lost.
    group_states_lost,
    /// Runs of a log alone.
    lanes,
    /// Their recoveries that were compared with the model.
    lane_recoveries,
    /// Their damaged frames.
    lane_damages,
    /// Payloads that these recoveries named as lost.
    lane_holes,
    /// Snapshots that arrived and were compared with the files that were sent.
    transfers_checked,
    /// Stored snapshots that were loaded at once, and compared with the state at their index.
    snapshots_checked,
    /// Logs that kept within the memory budget, and had older entries only on disk.
    budgets_checked,
    /// Nodes at rest whose buffers were all compared with the budget.
    buffers_checked,
    /// Keyspace events that were matched with their commands.
    key_events_checked,
    /// Read indexes that were compared with the highest commit anywhere.
    read_indexes_checked,
    /// Replies outside the log that were compared with a committed table.
    replies_checked,
    /// Those of them from a shard without a commit for half a second.
    idle_replies_checked,
    /// Those of them from a lease holder that had not applied all committed entries.
    lagging_replies_checked,
    /// Clocks of reads that were compared with the wall clocks of the voters.
    read_clocks_checked,
    /// Those of them from a lease holder.
    leased_clocks_checked,
    /// Reads of a leader that were compared with the locks from before the read.
    locked_reads_checked,
    /// Reads that the simulator has tried at a lease holder which lacked entries.
    trial_reads,
    /// Read indexes that were compared with the bytes between the nodes.
    confirmations_checked,
    /// Ends of leases that were compared with the round trips of their holders.
    lease_ends_checked,
    /// Leases on users that were compared with a newly acknowledged change.
    document_leases_checked,
    /// Entries that have given a blocked client data, and that no follower may commit early.
    wakeups_checked,
    /// Reads of reserved keys that were tried at a lease holder.
    reservations_checked,
    /// Positions of commands in their shard that were compared with their connection's order.
    positions_checked,
    /// Marks of keys that were compared with a change that the simulator has seen.
    versions_checked,
    /// Parts of reads over several shards that have ended after one round.
    single_rounds_checked,
    /// Messages that a filter has withheld from a peer without a subscriber.
    filters_checked,
    /// Tables that were compared with a replay of their backlog.
    backlogs_replayed,
    /// Replies to kills that were sent while a script ran.
    kills_checked,
    /// Errands beside a quota and an import that have reached their aim.
    tenant_errands,
    /// Changed secrets that a running node has put in force.
    secrets_taken,
    /// Calls with a trial that ended while some session watched keys.
    trials_beside_watches,
    /// Entries that a follower committed before its leader.
    early_commits,
    /// Writes to a log that began before the previous one was durable.
    overlapping_writes,
    /// Processes that ended with several writes in flight.
    crashes_in_overlap,
    /// Reads that a replica answered by its lease.
    leased_reads,
    /// The least of the early commits, overlapping writes and leased reads of a run with clocks
    /// that drift by more than a tenth.
    shortcuts_with_drift,
    /// The same for a run in which the voters of a shard change.
    shortcuts_with_changes,
}

impl Counters {
    /// How often a class of fault fired.
    pub fn fault(&self, fault: Fault) -> u64 {
        self.faults[fault.number()]
    }

    /// Short runs have counters of their own, so that they can't hide a lack in the long runs.
    pub(crate) fn of_short_run(&self) -> Self {
        Self {
            short_runs: 1,
            short_leased_reads: self.leased_reads,
            short_faults: self.faults.iter().sum(),
            short_calls_checked: self.calls_checked,
            short_calls_undecided: self.calls_undecided,
            short_orders_checked: self.orders_checked,
            short_walked_away: self.walked_away,
            slow_jobs: self.slow_jobs,
            slow_search_jobs: self.slow_search_jobs,
            marks: self.marks,
            branches: self.branches,
            short_moves: self.moves_of_keys,
            snapshots_checked: self.snapshots_checked,
            read_indexes_checked: self.read_indexes_checked,
            replies_checked: self.replies_checked,
            idle_replies_checked: self.idle_replies_checked,
            lagging_replies_checked: self.lagging_replies_checked,
            read_clocks_checked: self.read_clocks_checked,
            leased_clocks_checked: self.leased_clocks_checked,
            locked_reads_checked: self.locked_reads_checked,
            trial_reads: self.trial_reads,
            confirmations_checked: self.confirmations_checked,
            lease_ends_checked: self.lease_ends_checked,
            document_leases_checked: self.document_leases_checked,
            wakeups_checked: self.wakeups_checked,
            reservations_checked: self.reservations_checked,
            positions_checked: self.positions_checked,
            versions_checked: self.versions_checked,
            single_rounds_checked: self.single_rounds_checked,
            filters_checked: self.filters_checked,
            backlogs_replayed: self.backlogs_replayed,
            entries_loaded_to_send: self.entries_loaded_to_send,
            entries_loaded_to_repair: self.entries_loaded_to_repair,
            entries_loaded_to_apply: self.entries_loaded_to_apply,
            session_searches: self.session_searches,
            searches_across_moves: self.searches_across_moves,
            cluster_port_calls: self.cluster_port_calls,
            sessions_redirected: self.sessions_redirected,
            reads_behind_writes: self.reads_behind_writes,
            scans_checked: self.scans_checked,
            scans_without_a_node: self.scans_without_a_node,
            scans_across_moves: self.scans_across_moves,
            reads_postponed_at_locks: self.reads_postponed_at_locks,
            writes_postponed_at_locks: self.writes_postponed_at_locks,
            queues_full_at_locks: self.queues_full_at_locks,
            large_writes_read: self.large_writes_read,
            flushes_between_writes: self.flushes_between_writes,
            databases_changed: self.databases_changed,
            copies_checked: self.copies_checked,
            backups_taken: self.backups_taken,
            kills_checked: self.kills_checked,
            tenant_errands: self.tenant_errands,
            secrets_taken: self.secrets_taken,
            trials_beside_watches: self.trials_beside_watches,
            key_events_checked: self.key_events_checked,
            ..Self::default()
        }
    }

    pub(crate) fn fired(&mut self, fault: Fault) {
        self.faults[fault.number()] += 1;
    }
}
