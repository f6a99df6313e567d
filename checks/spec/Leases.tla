------------------------------- MODULE Leases -------------------------------
(***************************************************************************)
(* Early commits (P36) and read leases (P37) among three voters. Replica 1 *)
(* leads the first term. A log is its length, since only that term has     *)
(* entries: the model ends at the first commit of a successor. Messages    *)
(* are facts, which may be heard later, again, or never. A holder reads    *)
(* for one tick, and a leader waits for one tick.                          *)
(***************************************************************************)
EXTENDS Integers, FiniteSets

CONSTANTS
    Entries,  \* the length of the leader's log
    Ticks,    \* how long the model runs
    Askers,   \* the replicas that ask for leases
    Crashes,  \* how often a follower restarts, at most
    Wipes,    \* whether one replica may lose its disk
    Mut       \* the rules that are left out

All == {1, 2, 3}
Followers == {2, 3}
None == -1
Wiped == 0  \* the term of a replica that has lost its disk, and takes no further step
Max(a, b) == IF a > b THEN a ELSE b
Min(a, b) == IF a < b THEN a ELSE b

VARIABLES
    now,
    term, mem, disk, start,
    lease,      \* lease[r]: the tick in which r may read
    void,       \* void[r]: r has returned the leases that it asked for up to this tick
    asked,      \* [r, start, at]
    grants,     \* [r, start, at, index]
    receipts,   \* receipts[r][s]: the most that start s of r had in memory
    holders,    \* [r, start, at, tick]: the leader waits during that tick
    commit, announced,
    replaced,   \* the replicas that leaders take for dead
    known,      \* the highest index that any replica has committed
    successor   \* [at, mem, has]: the election, its log, and whether it has committed

replicas == <<term, mem, disk, start, lease, void>>
facts == <<asked, grants, receipts>>
leader == <<holders, commit, announced, replaced>>
vars == <<now, replicas, facts, leader, known, successor>>

Init ==
    /\ now = 0 /\ term = [r \in All |-> 1] /\ start = [r \in All |-> 0]
    /\ mem = [r \in All |-> IF r = 1 THEN Entries ELSE 0] /\ disk = [r \in All |-> 0]
    /\ lease = [r \in All |-> None] /\ void = [r \in All |-> None]
    /\ asked = {} /\ grants = {} /\ receipts = [r \in Followers |-> [s \in 0..Crashes |-> 0]]
    /\ holders = {} /\ commit = 0 /\ announced = 0 /\ replaced = {} /\ known = 0
    /\ successor = [at |-> None, mem |-> Entries, has |-> FALSE]

ReadIndex == IF "commit_index" \in Mut THEN commit ELSE Max(commit, announced)

Received(h, i) ==
    \E s \in 0..Crashes : (s = h.start \/ "any_start" \in Mut) /\ receipts[h.r][s] >= i
Covered(i) == \A h \in holders : h.tick = now => Received(h, i)

Receive(r) ==
    /\ term[r] = 1 /\ mem[r] < Entries
    /\ mem' = [mem EXCEPT ![r] = @ + 1]
    /\ receipts' = [receipts EXCEPT ![r][start[r]] = mem[r] + 1]
    /\ UNCHANGED <<now, term, disk, start, lease, void, asked, grants, leader, known, successor>>

Sync(r) ==
    /\ term[r] = 1 /\ disk[r] < mem[r] /\ disk' = [disk EXCEPT ![r] = @ + 1]
    /\ UNCHANGED <<now, term, mem, start, lease, void, facts, leader, known, successor>>

Restart(r) ==
    /\ start[2] + start[3] < Crashes
    /\ start' = [start EXCEPT ![r] = @ + 1] /\ mem' = [mem EXCEPT ![r] = disk[r]]
    /\ lease' = [lease EXCEPT ![r] = None] /\ void' = [void EXCEPT ![r] = None]
    /\ UNCHANGED <<now, term, disk, facts, leader, known, successor>>

\* `disk[r]` stays, since the leader may count r's acknowledgements until it replaces r.
Wipe(r) ==
    /\ Wipes /\ \A other \in All : term[other] # Wiped
    /\ lease' = [lease EXCEPT ![r] = None]
    /\ IF "same_id" \in Mut
       THEN mem' = [mem EXCEPT ![r] = 0] /\ disk' = [disk EXCEPT ![r] = 0] /\ UNCHANGED term
       ELSE term' = [term EXCEPT ![r] = Wiped] /\ UNCHANGED <<mem, disk>>
    /\ UNCHANGED <<now, start, void, facts, leader, known, successor>>

\* A blank disk has taken r's place. The former process may still run elsewhere, and read.
Replace(r) ==
    /\ Wipes /\ replaced = {} /\ replaced' = {r}
    /\ holders' = IF "replaced_holder" \in Mut THEN {h \in holders : h.r # r} ELSE holders
    /\ UNCHANGED <<now, replicas, facts, commit, announced, known, successor>>

Commit(i) ==
    /\ term[1] = 1 /\ commit < i /\ Cardinality({r \in All \ replaced : disk[r] >= i}) >= 2
    /\ Covered(i) \/ "commit_uncovered" \in Mut
    /\ commit' = i /\ known' = Max(known, i)
    /\ UNCHANGED <<now, replicas, facts, holders, announced, replaced, successor>>

Announce(i) ==
    /\ term[1] = 1 /\ announced < i /\ (disk[1] >= i \/ "announce_unsynced" \in Mut)
    /\ Covered(i) \/ "announce_uncovered" \in Mut
    /\ announced' = i
    /\ UNCHANGED <<now, replicas, facts, holders, commit, replaced, known, successor>>

CommitEarly(r) ==
    /\ term[r] = 1
    /\ known' = Max(known, Min(announced, IF "early_unsynced" \in Mut THEN mem[r] ELSE disk[r]))
    /\ UNCHANGED <<now, replicas, facts, leader, successor>>

\* A follower's request confirms the leader; the leader's own request needs a follower's answer.
Ask(r) ==
    /\ term[r] = 1
    /\ r = 1 => "unconfirmed" \in Mut \/ \E f \in Followers : term[f] = 1
    /\ asked' = asked \cup {[r |-> r, start |-> start[r], at |-> now]}
    /\ UNCHANGED <<now, replicas, grants, receipts, leader, known, successor>>

Grant(a) ==
    /\ term[1] = 1
    /\ grants' = grants \cup {[r |-> a.r, start |-> a.start, at |-> a.at, index |-> ReadIndex]}
    /\ holders' = IF a.r = 1 THEN holders
                  ELSE holders \cup {[r |-> a.r, start |-> a.start, at |-> a.at, tick |-> now]}
    /\ UNCHANGED <<now, replicas, asked, receipts, commit, announced, replaced, known, successor>>

Take(g) ==
    /\ term[g.r] = 1 /\ (g.start = start[g.r] \/ "old_grant" \in Mut)
    /\ g.at > void[g.r] \/ "returned_grant" \in Mut
    /\ mem[g.r] >= g.index \/ "no_index" \in Mut
    /\ g.at = now \/ "from_arrival" \in Mut
    /\ lease' = [lease EXCEPT ![g.r] = now]
    /\ UNCHANGED <<now, term, mem, disk, start, void, facts, leader, known, successor>>

\* The leader hears of a return at once, which is the worst case.
Return(r) ==
    /\ \E h \in holders : h.r = r
    /\ lease' = [lease EXCEPT ![r] = None] /\ void' = [void EXCEPT ![r] = now]
    /\ holders' = {h \in holders : h.r # r \/ h.start # start[r]}
    /\ UNCHANGED <<now, term, mem, disk, start, facts, commit, announced, replaced, known,
                   successor>>

Enter(some) ==
    /\ \A r \in some : term[r] # Wiped
    /\ term' = [r \in All |-> IF r \in some THEN 2 ELSE term[r]]
    /\ lease' = [r \in All |-> IF r \in some /\ "outlives_term" \notin Mut THEN None ELSE lease[r]]
    /\ UNCHANGED <<now, mem, disk, start, void, facts, leader, known>>

\* Both may have restarted, so only their disks count. No timeout precedes the election, and the
\* leader may vote, as in a leadership transfer.
Elect(c, v) ==
    /\ successor.at = None /\ c # v /\ disk[c] >= disk[v] /\ Enter({c, v})
    /\ successor' = [successor EXCEPT !.at = now, !.mem = disk[c]]

Follow(r) == successor.at # None /\ Enter({r}) /\ UNCHANGED successor

SuccessorCommits ==
    /\ successor.at # None
    /\ \/ now > successor.at \/ "no_wait" \in Mut
       \/ \A r \in All : \/ term[r] = 2
                         \/ r = 1 /\ "leader_exempt" \in Mut
                         \/ r \in replaced /\ "replaced_exempt" \in Mut
    /\ successor' = [successor EXCEPT !.has = TRUE]
    /\ UNCHANGED <<now, replicas, facts, leader, known>>

\* Outdated facts are dropped where no rule could use them.
Tick ==
    /\ now < Ticks /\ now' = now + 1 /\ holders' = {} /\ void' = [r \in All |-> None]
    /\ lease' = [r \in All |-> IF "clock_stands" \in Mut /\ lease[r] = now THEN now + 1 ELSE None]
    /\ IF "from_arrival" \in Mut THEN UNCHANGED <<asked, grants>> ELSE asked' = {} /\ grants' = {}
    /\ UNCHANGED <<term, mem, disk, start, receipts, commit, announced, replaced, known,
                   successor>>

Next ==
    \/ \E r \in Followers : Receive(r) \/ Restart(r) \/ CommitEarly(r) \/ Return(r) \/ Replace(r)
    \/ \E r \in All : Sync(r) \/ Wipe(r) \/ Follow(r) \/ \E c \in Followers : Elect(c, r)
    \/ \E i \in 1..Entries : Commit(i) \/ Announce(i)
    \/ (\E r \in Askers : Ask(r)) \/ (\E a \in asked : Grant(a)) \/ (\E g \in grants : Take(g))
    \/ SuccessorCommits \/ Tick

Spec == Init /\ [][Next]_vars

CommitsSurvive == known <= successor.mem
ReadIndexCoversCommits == known <= ReadIndex
HoldersHaveAllCommits == \A r \in All : lease[r] = now => known <= mem[r] /\ ~successor.has
=============================================================================
