------------------------------- MODULE Elastic -------------------------------
(***************************************************************************)
(* Nodes join, leave and stop, and replicas move (P22 and P23 in           *)
(* docs/internals/protocols.md).                                           *)
(*                                                                         *)
(* Meta and one data shard are each one log, as if their Raft were         *)
(* perfect: `map` is meta's newest cluster map, `conf` the shard's         *)
(* configuration.  The shard takes a step only with a live majority.       *)
(*                                                                         *)
(* Maps and messages are facts.  Each step of a node or of the shard's     *)
(* leader may rest on any map that was ever committed, which covers a new  *)
(* leader with an old map; EndLeave and OwnMaps state the exceptions.  An  *)
(* id that was given, "ready", "gone for good", a report and a write may   *)
(* arrive late, again, or never.                                           *)
(*                                                                         *)
(* The planner remembers nothing but the map, so a new leader of meta is   *)
(* the same planner.  It picks any target and source that the rules allow. *)
(* The planner and a stopping node know which nodes run; the event         *)
(* "cancel" stands for a planner that takes a running target for silent.   *)
(***************************************************************************)
EXTENDS Naturals, Sequences, FiniteSets

CONSTANTS
  Nodes,      \* numbers from 1
  Blank,      \* the nodes that have not joined yet
  Founders,   \* the nodes with the shard's first voters
  Leavers,    \* the nodes that an operator may tell to leave
  Stoppers,   \* the nodes that may be told to stop
  Writer,     \* the node whose write is delayed and repeated, 0 for none
  Events,     \* some of "leave", "stay", "resize", "balance", "cancel", "crash", "restart"
  MaxEvents,  \* so many of them happen at most
  MaxIds,     \* replica ids for each node, at most 9
  Mut         \* mutants: rules that are broken on purpose

VARIABLES
  map, old,              \* the newest map; all older placements
  conf, reports,         \* the configuration; the voters reported since those of the map
  given, ready, gone,    \* ids given for each node; learners that said "ready"; ids gone for good
  has, loaded, deleted,  \* a node's replica, or 0; nodes with the data; a node's last deleted id
  life, ticket, heard,   \* a node's process; its ticket, or 0; heard[m][n]: m and the ticket of n
  maps, confs, drawn,    \* all placements and configurations in order; a ticket's index in maps
  session, applied,      \* the shard's session of Writer; how often the write was applied
  events,                \* events so far
  excused,               \* the majority may be lost through no fault of the rules
  strayed                \* the voters changed without a committed goal that was made for them

mapVars == <<map, old, maps>>
shardVars == <<conf, confs, given, ready, gone>>
diskVars == <<has, loaded, deleted>>
stopVars == <<life, ticket, drawn, heard>>
writeVars == <<session, applied>>
vars == <<mapVars, reports, shardVars, diskVars, stopVars, writeVars, events, excused, strayed>>

\* Replica 42 is the second one of node 4.
Id(n, k) == 10 * n + k
NodeOf(id) == id \div 10
NodesOf(ids) == {NodeOf(id) : id \in ids}
Max(S) == CHOOSE x \in S : \A y \in S : y <= x
Majority(S, of) == 2 * Cardinality(S \cap of) > Cardinality(of)

Running == {n \in Nodes : life[n] \in {"up", "allowed"}}
Active(m) == {n \in Nodes : m.state[n] = "active"}
Voters == conf.voters \cup conf.outgoing
MembersOf(c) == c.voters \cup c.outgoing \cup c.learners
Members == MembersOf(conf)
HasQuorum(N) ==
  LET ids == {has[n] : n \in N} IN
  Majority(ids, conf.voters) /\ (conf.outgoing = {} \/ Majority(ids, conf.outgoing))

\* A placement names voters by their ids, and a goal by its nodes; {} is no goal.
Placement(m) == [voters |-> m.voters, goal |-> m.goal, committed |-> TRUE, void |-> FALSE]
Known == old \cup {Placement(map)}
Wanted(p) == IF p.goal = {} THEN NodesOf(p.voters) ELSE p.goal
Targets(p) == Wanted(p) \ NodesOf(p.voters)
Sources(p) == NodesOf(p.voters) \ Wanted(p)

\* Only a stopping node depends on the order, so models without one keep no history.
Record(history, x) ==
  IF Stoppers = {} \/ history[Len(history)] = x THEN history ELSE Append(history, x)

Init ==
  LET first == {Id(n, 1) : n \in Founders} IN
  /\ map = [state |-> [n \in Nodes |-> IF n \in Blank THEN "blank" ELSE "active"],
            size |-> Cardinality(Founders), voters |-> first, goal |-> {}, reason |-> "none"]
  /\ old = {} /\ reports = <<>>
  /\ conf = [voters |-> first, outgoing |-> {}, learners |-> {}]
  /\ given = [n \in Nodes |-> IF n \in Founders THEN 1 ELSE 0] /\ ready = {} /\ gone = {}
  /\ has = [n \in Nodes |-> IF n \in Founders THEN Id(n, 1) ELSE 0]
  /\ loaded = Founders /\ deleted = [n \in Nodes |-> 0]
  /\ life = [n \in Nodes |-> "up"] /\ ticket = [n \in Nodes |-> 0]
  /\ heard = [m \in Nodes |-> [n \in Nodes |-> "no"]]
  /\ maps = <<Placement(map)>> /\ confs = <<conf>> /\ drawn = [n \in Nodes |-> 0]
  /\ session = "none" /\ applied = 0
  /\ events = 0 /\ excused = FALSE /\ strayed = FALSE

Event(kind) == kind \in Events /\ events < MaxEvents /\ events' = events + 1

-----------------------------------------------------------------------------
(* Meta's leader: requests and the planner (libraries/shard/src/planner.rs) *)

Usable(m) ==
  {n \in Running : /\ ticket[n] = 0
                   /\ m.state[n] = "active" \/ ("leaving_target" \in Mut /\ m.state[n] = "leaving")}
HasLiveMajority(N) == Majority(Running, N) \/ "any_surplus" \in Mut
WithoutGoal(m) == [m EXCEPT !.goal = {}, !.reason = "none"]

IsVoid(m) ==
  /\ m.goal # {}
  /\ "dead_target" \in Mut => Targets(m) \cap Active(m) \subseteq Running
  /\ \/ m.reason = "down" /\ Sources(m) \subseteq Running
     \/ m.reason = "leave" /\ Sources(m) \subseteq Active(m)
     \/ m.reason = "size" /\ Cardinality(m.goal) # m.size /\ "one_by_one" \notin Mut
     \/ /\ m.reason = "size" /\ "any_surplus" \notin Mut
        /\ ~(m.goal \subseteq Running) /\ Sources(m) \cap Running # {}
     \/ ~(Targets(m) \subseteq Usable(m))
     \/ ~HasLiveMajority(m.goal)

\* Each run of the planner cancels a goal that can't be reached or has lost its reason.
CommitWith(m, known) ==
  /\ map' = IF IsVoid(m) THEN WithoutGoal(m) ELSE m
  /\ map' # map
  /\ old' = known \ {Placement(map')} /\ maps' = Record(maps, Placement(map'))
  /\ UNCHANGED <<shardVars, diskVars, stopVars, writeVars, excused, strayed>>
Commit(m) == CommitWith(m, Known)

Request(kind, m) == Event(kind) /\ Commit(m) /\ UNCHANGED reports
Plan(m) == Commit(m) /\ UNCHANGED <<reports, events>>

Join(n) == map.state[n] = "blank" /\ n \in Running /\ Plan([map EXCEPT !.state[n] = "active"])
Leave(n) ==
  /\ n \in Leavers \cap Active(map) /\ Cardinality(Active(map)) > map.size
  /\ Request("leave", [map EXCEPT !.state[n] = "leaving"])
Stay(n) == map.state[n] = "leaving" /\ Request("stay", [map EXCEPT !.state[n] = "active"])
SetReplicas(size) ==
  /\ size # map.size /\ size <= Cardinality(Active(map))
  /\ Request("resize", [map EXCEPT !.size = size])
Cancel == Request("cancel", WithoutGoal(map))

\* The placement follows a report. A report older than the placement is ignored.
Follow(i) ==
  LET m == [map EXCEPT !.voters = reports[i]] IN
  /\ Commit(IF m.goal = NodesOf(m.voters) THEN WithoutGoal(m) ELSE m)
  /\ reports' = SubSeq(reports, i + 1, Len(reports))
  /\ UNCHANGED events

SetGoal(goal, reason) ==
  /\ map.goal = {} /\ HasLiveMajority(goal) /\ UNCHANGED reports
  /\ IF "uncommitted" \in Mut
     THEN /\ old' = old \cup {[Placement(map) EXCEPT !.goal = goal, !.committed = FALSE]}
          /\ UNCHANGED <<map, maps, shardVars, diskVars, stopVars, writeVars, excused, strayed>>
     ELSE Commit([map EXCEPT !.goal = goal, !.reason = reason])

Move(from, to) ==
  LET now == NodesOf(map.voters)
      goal == (now \ {from}) \cup {to} IN
  /\ from \in now /\ to \in Usable(map) \ now /\ map.size >= Cardinality(now)
  /\ CASE from \notin Active(map) -> SetGoal(goal, "leave") /\ UNCHANGED events
       [] from \in Active(map) \ Running ->
            /\ SetGoal(IF "drop_dead" \in Mut THEN now \ {from} ELSE goal, "down")
            /\ UNCHANGED events
       [] OTHER -> /\ now \subseteq Active(map) \cap Running
                   /\ Event("balance") /\ SetGoal(goal, "balance")

\* One goal for the whole difference. Silent voters go first.
Resize(goal) ==
  LET now == NodesOf(map.voters)
      count == Cardinality(now)
      next == IF count < map.size THEN count + 1 ELSE count - 1 IN
  /\ Cardinality(goal) = IF "one_by_one" \in Mut THEN next ELSE map.size
  /\ \/ now \subseteq goal /\ goal \ now \subseteq Usable(map)
     \/ /\ goal \subseteq now
        /\ goal \subseteq Running \/ now \cap Running \subseteq goal \/ "any_surplus" \in Mut
  /\ SetGoal(goal, "size") /\ UNCHANGED events

\* The map does not show a cancelled goal that a leader still follows, so the shard must confirm
\* (product/node-cluster/src/planning.rs): its leader and a majority have the present map on disk,
\* and the node is no member. Any later leader gets that map ahead of a vote from that majority,
\* so older maps are void for leaders. Other nodes may still act on them.
EndLeave(n) ==
  LET m == [map EXCEPT !.state[n] = "left"] IN
  /\ map.state[n] = "leaving"
  /\ \/ /\ n \notin NodesOf(map.voters) \cup map.goal
        /\ HasQuorum(Running) /\ conf.outgoing = {} /\ n \notin NodesOf(Members)
        /\ CommitWith(m, {[p EXCEPT !.void = TRUE] : p \in old} \cup {Placement(map)})
     \/ "map_only_leave" \in Mut /\ n \notin NodesOf(map.voters) /\ Commit(m)
     \/ "early_left" \in Mut /\ n \in Sources(map) /\ Commit(m)
  /\ UNCHANGED <<reports, events>>

-----------------------------------------------------------------------------
(* The shard's leader (product/node-shards/src/root/membership.rs) *)

Follows(p) == ~p.void /\ conf.outgoing = {} /\ (p.voters = conf.voters \/ "any_map" \in Mut)

Configure(c) ==
  LET kept == c.voters \cup c.learners \cup (IF "early_gone" \in Mut THEN {} ELSE c.outgoing) IN
  /\ HasQuorum(Running)
  /\ conf' = c /\ confs' = Record(confs, c)
  /\ ready' = ready \cap c.learners /\ gone' = gone \cup (Members \ kept)
  /\ UNCHANGED <<mapVars, diskVars, stopVars, writeVars, events, excused>>

\* A node without a replica has asked. The new learner takes the place of an earlier one there.
Give(p, n) ==
  LET k == IF "same_id" \in Mut THEN 1 ELSE given[n] + 1 IN
  /\ Follows(p) /\ n \in Wanted(p) \ NodesOf(Voters)
  /\ n \in Running /\ has[n] = 0 /\ given[n] < MaxIds
  /\ \A id \in conf.learners : NodeOf(id) = n => id = deleted[n]
  /\ given' = [given EXCEPT ![n] = k]
  /\ Configure([conf EXCEPT !.learners = (@ \ {deleted[n]}) \cup {Id(n, k)}])
  /\ UNCHANGED <<reports, strayed>>

DropLearners(p) ==
  /\ Follows(p) /\ ~(NodesOf(conf.learners) \subseteq Wanted(p))
  /\ Configure([conf EXCEPT !.learners = {id \in @ : NodeOf(id) \in Wanted(p)}])
  /\ UNCHANGED <<reports, given, strayed>>

\* The planner may not know of a crash yet, so the leader asks who runs.
AreAlive(next) ==
  LET alive == {id \in next : NodeOf(id) \in Running} IN
  \/ {"any_surplus", "unasked_voters"} \cap Mut # {}
  \/ IF Cardinality(next) < Cardinality(conf.voters)
     THEN alive = next \/ Majority(alive, conf.voters)
     ELSE Majority(alive, next)

EnterJoint(p) ==
  LET fit == conf.voters \cup (IF "not_loaded" \in Mut THEN conf.learners ELSE ready)
      next == {id \in fit : NodeOf(id) \in p.goal} IN
  /\ Follows(p) /\ p.goal # {} /\ NodesOf(next) = p.goal /\ next # conf.voters
  /\ AreAlive(next)
  /\ Configure([voters |-> next, outgoing |-> conf.voters, learners |-> {}])
  /\ strayed' = (strayed \/ ~p.committed \/ p.voters # conf.voters)
  /\ UNCHANGED <<reports, given>>

LeaveJoint ==
  /\ conf.outgoing # {}
  /\ Configure([conf EXCEPT !.outgoing = {}])
  /\ reports' = Append(reports, conf.voters)
  /\ UNCHANGED <<given, strayed>>

-----------------------------------------------------------------------------
(* A node and its replica (product/node-cluster/src/replace_replica.rs) *)

diskRest ==
  <<mapVars, reports, conf, confs, given, gone, stopVars, writeVars, events, excused, strayed>>

Create(n, k) ==
  /\ n \in Running /\ has[n] = 0 /\ k <= given[n]
  /\ \/ (Id(n, k) > deleted[n] \/ "same_id" \in Mut) /\ \E p \in Known : n \in Wanted(p)
     \/ "any_message" \in Mut
  /\ has' = [has EXCEPT ![n] = Id(n, k)]
  /\ UNCHANGED <<loaded, deleted, ready, diskRest>>

\* A stopping node does not say "ready". What it said before may still arrive.
Load(n) ==
  /\ n \in Running /\ has[n] \in conf.learners \ ready /\ HasQuorum(Running)
  /\ loaded' = loaded \cup {n}
  /\ ready' = IF ticket[n] = 0 \/ "stopping_ready" \in Mut THEN ready \cup {has[n]} ELSE ready
  /\ UNCHANGED <<has, deleted, diskRest>>

\* A leader has confirmed the end of this id, the replica is new and unwanted, or the node has left.
Delete(n) ==
  /\ n \in Running /\ has[n] # 0
  /\ \/ has[n] \in gone
     \/ "by_shard" \in Mut /\ n \in NodesOf(gone)
     \/ /\ n \notin loaded \/ "by_map" \in Mut
        /\ \E p \in Known : n \notin Wanted(p) \cup NodesOf(p.voters)
     \/ map.state[n] = "left"
  /\ has' = [has EXCEPT ![n] = 0] /\ loaded' = loaded \ {n}
  /\ deleted' = [deleted EXCEPT ![n] = has[n]]
  /\ UNCHANGED <<ready, diskRest>>

-----------------------------------------------------------------------------
(* A late write, and the fence of a node that has left (product/node-shards/src/left_nodes.rs) *)

writeRest == <<mapVars, reports, shardVars, diskVars, stopVars, events, excused, strayed>>

\* An open session answers a repeated write (P7), and a fenced one refuses it: both change nothing.
Write ==
  /\ Writer # 0 /\ session = "none" /\ HasQuorum(Running)
  /\ session' = "open" /\ applied' = applied + 1
  /\ UNCHANGED writeRest

Fence ==
  /\ session = "open" /\ map.state[Writer] = "left" /\ HasQuorum(Running)
  /\ session' = IF "fence_forgets" \in Mut THEN "none" ELSE "fenced"
  /\ UNCHANGED <<applied, writeRest>>

-----------------------------------------------------------------------------
(* Crashes, and permission to stop (product/node-cluster/src/stopping.rs) *)

lifeRest == <<mapVars, reports, shardVars, diskVars, writeVars, strayed>>
Linked(n) == Running \ {n}
Knows(m, n) == heard[m][n] # "no"

\* No rule can foresee a crash: it excuses a joint change or a stop that was decided before it.
Crash(n) ==
  /\ life[n] = "up" /\ map.state[n] \in {"active", "leaving"} /\ Event("crash")
  /\ life' = [life EXCEPT ![n] = "crashed"]
  /\ excused' = \/ excused \/ ~HasQuorum(Linked(n))
                \/ conf.outgoing # {}
                \/ Stoppers # {} /\ \E p \in Known : p.goal # {} /\ ~p.void
                \/ \E m \in Nodes : life[m] \in {"allowed", "stopped"}
  /\ UNCHANGED <<ticket, drawn, heard, lifeRest>>

\* A node that never restarts is dead. New links know no tickets.
Restart(n) ==
  /\ n \notin Running /\ Event("restart")
  /\ life' = [life EXCEPT ![n] = "up"] /\ ticket' = [ticket EXCEPT ![n] = 0]
  /\ drawn' = [drawn EXCEPT ![n] = 0]
  /\ heard' = [a \in Nodes |-> [b \in Nodes |-> IF n \in {a, b} THEN "no" ELSE heard[a][b]]]
  /\ UNCHANGED <<excused, lifeRest>>

\* The indexes of the maps that node n may have. A node's map never goes back, a link carries the
\* sender's map ahead of its ticket, and a replica begins with a map that wants it.
OwnMaps(n) ==
  {i \in 1..Len(maps) : /\ \A m \in Nodes : m = n \/ Knows(n, m) => drawn[m] <= i
                        /\ has[n] # 0 => \E j \in 1..i : n \in Wanted(maps[j])}

\* The configurations that the log of node n may end with. A loaded replica has seen itself added.
OwnConfs(n) ==
  LET IsPossible(i) == n \in loaded => \E j \in 1..i : has[n] \in MembersOf(confs[j]) IN
  IF has[n] = 0 THEN {[voters |-> {}, outgoing |-> {}, learners |-> {}]}
  ELSE {confs[i] : i \in {i \in 1..Len(confs) : IsPossible(i)}}

Draw(n) ==
  /\ n \in Stoppers /\ life[n] = "up" /\ ticket[n] = 0
  /\ \E i \in OwnMaps(n) : drawn' = [drawn EXCEPT ![n] = i]
  /\ ticket' = [ticket EXCEPT ![n] =
       IF "same_ticket" \in Mut THEN 1
       ELSE 1 + Max({0} \cup {ticket[m] : m \in {m \in Nodes : Knows(n, m)}})]
  /\ UNCHANGED <<life, heard, events, excused, lifeRest>>

\* Node m answers. A link keeps its order, so an earlier ticket of m arrives ahead of the answer.
\* A node that never stops does nothing with a ticket, so its answer needs no step.
Hear(m, n) ==
  /\ n \in Running /\ m \in Linked(n) \cap Stoppers /\ ticket[n] # 0 /\ ~Knows(m, n)
  /\ heard' = [heard EXCEPT ![m][n] = IF ticket[m] = 0 \/ Knows(n, m) THEN "yes" ELSE "crossed"]
  /\ UNCHANGED <<life, ticket, drawn, events, excused, lifeRest>>

HasAnswered(m, n) == Knows(m, n) /\ (heard[m][n] = "crossed" => Knows(n, m))
IsLater(m, n) == ticket[m] > ticket[n] \/ (ticket[m] = ticket[n] /\ m > n)
IsNeeded(n, voters) ==
  LET stay == {m \in Linked(n) : ~Knows(n, m) \/ IsLater(m, n) \/ "no_order" \in Mut} IN
  /\ n \in voters /\ Cardinality(voters) >= 3
  /\ Majority(Running, voters) /\ ~Majority(stay, voters)

\* Node n judges by its placement p and its configuration c. Either may lag behind a move.
\* A member waits unless it votes in p, and in the map that went ahead of its ticket: otherwise a
\* peer that stops later may not know that it votes.
MayExit(n, p, c) ==
  IF "map_only_stop" \in Mut THEN ~IsNeeded(n, NodesOf(p.voters))
  ELSE /\ has[n] \in MembersOf(c) =>
            /\ n \in NodesOf(p.voters)
            /\ n \in NodesOf(maps[drawn[n]].voters) \/ "old_ticket" \in Mut
       /\ \A voters \in {NodesOf(p.voters), Wanted(p), NodesOf(c.voters)} : ~IsNeeded(n, voters)

Allow(n) ==
  /\ life[n] = "up" /\ ticket[n] # 0
  /\ \/ \A m \in Linked(n) : Knows(n, m)
     \/ /\ "no_answers" \in Mut \/ \A m \in Linked(n) \cap Stoppers : HasAnswered(m, n)
        /\ \E i \in OwnMaps(n), c \in OwnConfs(n) : MayExit(n, maps[i], c)
  /\ life' = [life EXCEPT ![n] = "allowed"]
  /\ excused' = (excused \/ \A m \in Running : ticket[m] # 0)
  /\ UNCHANGED <<ticket, drawn, heard, events, lifeRest>>

Exit(n) ==
  /\ life[n] = "allowed" /\ life' = [life EXCEPT ![n] = "stopped"]
  /\ UNCHANGED <<ticket, drawn, heard, events, excused, lifeRest>>

-----------------------------------------------------------------------------
\* The steps that the cluster takes by itself.
Step ==
  \/ Plan(map) \/ LeaveJoint \/ Fence
  \/ \E i \in 1..Len(reports) : Follow(i)
  \/ Cardinality(map.voters) # map.size /\ \E goal \in SUBSET Nodes : Resize(goal)
  \/ \E p \in Known : DropLearners(p) \/ EnterJoint(p) \/ \E n \in Nodes : Give(p, n)
  \/ \E n \in Nodes : \/ EndLeave(n) \/ Load(n) \/ Delete(n) \/ Allow(n) \/ Exit(n)
                      \/ \E k \in 1..MaxIds : Create(n, k)
                      \/ \E m \in Nodes : Move(n, m) \/ Hear(m, n)

Next ==
  \/ Step \/ Write \/ Cancel \/ SetReplicas(1) \/ SetReplicas(3)
  \/ \E n \in Nodes : Join(n) \/ Leave(n) \/ Stay(n) \/ Crash(n) \/ Restart(n) \/ Draw(n)

Spec == Init /\ [][Next]_vars /\ WF_vars(Step)

-----------------------------------------------------------------------------
\* No node deletes a voter, of either half of a joint configuration.
VotersKept == \A id \in Voters : deleted[NodeOf(id)] < id
\* Every voter has the data.
VotersLoaded == \A id \in Voters : has[NodeOf(id)] = id /\ NodeOf(id) \in loaded
\* At least one node has the data.
DataKept == loaded # {}
\* A deleted replica never runs again.
NoRevival == \A n \in Nodes : has[n] = 0 \/ has[n] > deleted[n]
\* The number of voters is never even.
Odd == Cardinality(conf.voters) % 2 = 1
\* Voters change only to a committed goal that was made for them.
Planned == ~strayed
\* No goal gives a replica to a node that leaves.
TargetsStay == Targets(map) \subseteq Active(map)
\* A node that has left votes in no configuration. Its learner may remain for a while.
LeftHasNoVote == \A n \in NodesOf(Voters) : map.state[n] # "left"
\* A move never turns a live majority into none.
MovesKeepMajority == excused \/ HasQuorum({n \in Nodes : life[n] # "crashed"})
\* Nor do the nodes that were allowed to stop, unless all nodes asked.
StopsKeepMajority == excused \/ HasQuorum({n \in Nodes : life[n] = "up"})
\* A write is applied at most once, also after the fence.
Once == applied <= 1

\* A leave ends, unless the shard lacks a majority or nodes, or the model has no more ids.
IsStuck ==
  \/ ~HasQuorum(Running) \/ Cardinality(Usable(map)) < map.size
  \/ \E n \in Targets(map) \cap Running : given[n] = MaxIds /\ has[n] = 0
LeavesEnd == <>[](IsStuck \/ \A n \in Nodes : map.state[n] # "leaving")
=============================================================================
