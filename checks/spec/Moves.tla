------------------------------- MODULE Moves -------------------------------
(***************************************************************************)
(* Keys that move between shards (P14).                                    *)
(*                                                                         *)
(* A shard is one linearizable log.  Key "j" stays in shard 1.  Key "k"    *)
(* moves to shard 2, and with a second move back.  The value of a key is   *)
(* the list of its writes, so a lost, doubled or reordered write shows.    *)
(* One plain store, `abs`, runs beside the shards.                         *)
(*                                                                         *)
(* Map m is the map after m committed moves.  Both shards take part in     *)
(* every move, so m is also the generation that a command names.           *)
(*                                                                         *)
(* The leader of meta that records a move is the move's driver.  A later   *)
(* leader, the successor, only ends the move.  A deposed driver may go on  *)
(* or stop at any step.  Sessions apply each request of a driver at most   *)
(* once, but possibly after the driver has given up.                       *)
(***************************************************************************)
EXTENDS Naturals, Sequences

CONSTANTS
    Program,    \* the pipeline of one connection: the keys of each write
    LastMap,    \* 1, or 2 for there and back
    MaxFaults,  \* new leaders of meta, timeouts of a driver, and changes that a sender misses
    HasReader,  \* whether a second origin reads "k"
    TxnKeys,    \* another transaction (P16) writes one of these keys, if there are any
    Mut         \* the rules that are left out

VARIABLES
    shard,                       \* the state of each shard; see Init
    meta, moves, faults,         \* the document in meta; each recorded move; the faults so far
    sent, pos, queue,            \* the writes for each shard, the number applied, the waiting ones
    session, answer,             \* the executed writes; the replies on their way
    map, state,                  \* the writing origin's map, and the state of each write
    read, txn,                   \* the reading origin; the other transaction
    abs, bad                     \* the plain store; whether a command has seen another value

moveVars == <<meta, moves, faults>>
queueVars == <<sent, pos, queue, session, answer>>
originVars == <<map, state>>
clientVars == <<queueVars, originVars, read, txn, abs, bad>>
vars == <<shard, moveVars, clientVars>>

Shards == {1, 2}
Keys == {"k", "j"}
Writes == 1..Len(Program)
TxnWrite == 0
Max(a, b) == IF a > b THEN a ELSE b
Owner(m, key) == IF key = "k" /\ m % 2 = 1 THEN 2 ELSE 1
Owns(s, key) == Owner(shard[s].generation, key) = s
Sender(n) == Owner(moves[n].next - 1, "k")
Receiver(n) == Owner(moves[n].next, "k")
NewestMap == Max(shard[1].generation, shard[2].generation)

Init ==
    /\ shard = [s \in Shards |->
         [values |-> [key \in Keys |-> <<>>], generation |-> 0,
          \* Numbers of moves, or 0. `lock` is the move whose switch has locked the whole shard.
          highest |-> 0, current |-> 0, committed |-> 0, lock |-> 0,
          \* The sender's writes that no page has had yet, and the receiver's copy.
          unsent |-> <<>>, copy |-> <<>>, verified |-> FALSE]]
    /\ meta = [map |-> 0, moving |-> 0] /\ moves = <<>> /\ faults = 0
    /\ sent = [s \in Shards |-> <<>>] /\ pos = [s \in Shards |-> 0]
    /\ queue = [s \in Shards |-> <<>>]
    /\ session = [s \in Shards |-> {}] /\ answer = [s \in Shards |-> <<>>]
    /\ map = 0 /\ state = [w \in Writes |-> [is |-> "new"]]
    /\ read = [is |-> IF HasReader THEN "new" ELSE "done"]
    /\ txn = [is |-> IF TxnKeys # {} THEN "new" ELSE "done"]
    /\ abs = [key \in Keys |-> <<>>] /\ bad = FALSE

-----------------------------------------------------------------------------
(* A shard applies a write *)

\* A shard compares only the generation, whatever the command's keys are.
Refuses(s, generation, keys) ==
    CASE "no_check" \in Mut -> FALSE
      [] "by_key" \in Mut -> \E key \in keys : ~Owns(s, key)
      [] OTHER -> generation # shard[s].generation

KeysOf(s, i) == Program[sent[s][i].write]
IsRefused(s, i) == Refuses(s, sent[s][i].generation, KeysOf(s, i))
IsOutdated(s, i) == IsRefused(s, i) /\ sent[s][i].generation < shard[s].generation
IsPrepared(s, keys) == txn.is \in {"prepared", "committed"} /\ txn.shard = s /\ txn.key \in keys
IsLocked(s, keys) == IsPrepared(s, keys) \/ (shard[s].lock # 0 /\ "write_in_hold" \notin Mut)
IsCurrent(s, keys) == \A key \in keys : Owns(s, key) /\ shard[s].values[key] = abs[key]

Appended(values, keys, w) ==
    [key \in Keys |-> IF key \in keys THEN Append(values[key], w) ELSE values[key]]

\* The state of a shard after a write. A sender keeps the change for its next page.
Written(s, keys, w) ==
    LET sends == "k" \in keys /\ shard[s].current # 0 /\ "no_effects" \notin Mut IN
    [shard[s] EXCEPT !.values = Appended(@, keys, w), !.unsent = IF sends THEN Append(@, w) ELSE @]

\* The session does not record a refusal.
Refuse(s, i) == answer' = [answer EXCEPT ![s][i] = "moved"] /\ UNCHANGED <<shard, session, abs, bad>>

Execute(s, i) ==
    IF IsRefused(s, i) THEN Refuse(s, i) ELSE
    /\ answer' = [answer EXCEPT ![s][i] = "done"]
    /\ session' = [session EXCEPT ![s] = @ \cup {i}]
    /\ shard' = [shard EXCEPT ![s] = Written(s, KeysOf(s, i), sent[s][i].write)]
    /\ abs' = Appended(abs, KeysOf(s, i), sent[s][i].write)
    /\ bad' = (bad \/ ~IsCurrent(s, KeysOf(s, i)))

applyRest == <<moveVars, sent, originVars, read, txn>>

\* A write waits for locks, and behind the earlier writes of its connection.
Apply(s) ==
    LET i == pos[s] + 1 IN
    /\ i <= Len(sent[s]) /\ pos' = [pos EXCEPT ![s] = i]
    /\ IF ~IsOutdated(s, i) /\ (queue[s] # <<>> \/ IsLocked(s, KeysOf(s, i)))
       THEN /\ queue' = [queue EXCEPT ![s] = Append(@, i)]
            /\ UNCHANGED <<shard, session, answer, abs, bad>>
       ELSE Execute(s, i) /\ UNCHANGED queue
    /\ UNCHANGED applyRest

Resume(s) ==
    /\ queue[s] # <<>> /\ ~IsLocked(s, KeysOf(s, Head(queue[s])))
    /\ queue' = [queue EXCEPT ![s] = Tail(@)]
    /\ Execute(s, Head(queue[s]))
    /\ UNCHANGED <<applyRest, pos>>

\* A retry or a late duplicate. The session answers before the shard checks the generation (P7).
ApplyAgain(s, i) ==
    /\ answer[s][i] # "none"
    /\ IF i \in session[s]
       THEN "check_before_session" \in Mut /\ IsRefused(s, i) /\ Refuse(s, i)
       ELSE ~IsRefused(s, i) /\ ~IsLocked(s, KeysOf(s, i)) /\ Execute(s, i)
    /\ UNCHANGED <<applyRest, pos, queue>>

-----------------------------------------------------------------------------
(* The origin of the pipeline *)

IsOpen(w) == state[w].is = "open"
IsNext(w) == state[w].is = "new" /\ \A v \in 1..(w - 1) : state[v].is # "new"
HasOldRoute(w) == IsOpen(w) /\ sent[state[w].shard][state[w].at].generation # map
ShardsOf(w) == {Owner(map, key) : key \in Program[w]}
originRest == <<shard, moveVars, pos, queue, session, read, txn, abs, bad>>

\* After a new map the connection drains, so one map has routed all its open commands.
Awaits(w, v) ==
    /\ HasOldRoute(v) /\ "no_drain" \notin Mut
    /\ "drain_moved_only" \in Mut => "k" \in Program[w] \cap Program[v]

Send(w, s) ==
    /\ IsNext(w) /\ ShardsOf(w) = {s} /\ ~\E v \in Writes : Awaits(w, v)
    /\ sent' = [sent EXCEPT ![s] = Append(@, [write |-> w, generation |-> map])]
    /\ answer' = [answer EXCEPT ![s] = Append(@, "none")]
    /\ state' = [state EXCEPT ![w] = [is |-> "open", shard |-> s, at |-> Len(sent[s]) + 1]]
    /\ UNCHANGED <<originRest, map>>

\* A refused origin reads the map from the refusing shard, and so needs no meta.
MapFrom(s, m) == Max(m, IF "no_hint" \in Mut THEN meta.map ELSE shard[s].generation)

Hear(w) ==
    /\ IsOpen(w)
    /\ LET s == state[w].shard IN
       \/ /\ answer[s][state[w].at] = "done"
          /\ state' = [state EXCEPT ![w] = [is |-> "done"]] /\ UNCHANGED map
       \/ /\ answer[s][state[w].at] = "moved"
          /\ map' = IF HasOldRoute(w) THEN map ELSE MapFrom(s, map)
          /\ map' > sent[s][state[w].at].generation
          /\ state' = [state EXCEPT ![w] = [is |-> "new"]]
    /\ UNCHANGED <<originRest, sent, answer>>

Reroute(w) ==
    /\ "reroute_open" \in Mut /\ HasOldRoute(w)
    /\ state' = [state EXCEPT ![w] = [is |-> "new"]]
    /\ UNCHANGED <<originRest, sent, answer, map>>

\* The origin may learn a map as soon as the receiver has committed, or never.
Learn ==
    /\ \E w \in Writes : state[w].is # "done"
    /\ map' \in (map + 1)..NewestMap /\ UNCHANGED <<originRest, sent, answer, state>>

\* A write over both shards is one step here; Transactions.tla has its two phases.
WriteBoth(w) ==
    LET part(s) == {key \in Keys : Owner(map, key) = s}
        refusing == {s \in Shards : Refuses(s, map, part(s))} IN
    /\ IsNext(w) /\ ShardsOf(w) = Shards /\ \A v \in Writes : ~IsOpen(v)
    /\ \A s \in Shards : ~IsLocked(s, part(s))
    /\ IF refusing # {}
       THEN \E s \in refusing : map' = MapFrom(s, map) /\ UNCHANGED <<shard, abs, bad, state>>
       ELSE /\ shard' = [s \in Shards |-> Written(s, part(s), w)]
            /\ abs' = Appended(abs, Keys, w)
            /\ bad' = (bad \/ \E s \in Shards : ~IsCurrent(s, part(s)))
            /\ state' = [state EXCEPT ![w] = [is |-> "done"]] /\ UNCHANGED map
    /\ UNCHANGED <<moveVars, queueVars, read, txn>>

-----------------------------------------------------------------------------
(* The second origin reads "k", by a map of any age *)

readRest == <<shard, moveVars, queueVars, originVars, txn, abs>>

BeginRead ==
    /\ read.is = "new"
    /\ \E m \in 0..NewestMap : read' = [is |-> "sent", map |-> m, seen |-> Len(abs["k"])]
    /\ UNCHANGED <<readRest, bad>>

\* A read waits for the locks, and the shard checks its generation afterwards.
ServeRead ==
    /\ read.is \in {"sent", "admitted"}
    /\ LET s == Owner(read.map, "k")
           refuses == read.is = "sent" /\ Refuses(s, read.map, {"k"})
           allowed == {SubSeq(abs["k"], 1, last) : last \in read.seen..Len(abs["k"])} IN
       IF IsPrepared(s, {"k"}) \/ (shard[s].lock # 0 /\ "read_in_hold" \notin Mut)
       THEN /\ "read_checked_early" \in Mut /\ ~refuses
            /\ read' = [read EXCEPT !.is = "admitted"] /\ UNCHANGED bad
       ELSE IF refuses THEN read' = [read EXCEPT !.map = MapFrom(s, @)] /\ UNCHANGED bad
       ELSE read' = [is |-> "done"] /\ bad' = (bad \/ shard[s].values["k"] \notin allowed)
    /\ UNCHANGED readRest

-----------------------------------------------------------------------------
(* Another transaction, with its key in a secondary and the next higher shard as its primary *)

Transact ==
    /\ \/ /\ txn.is = "new" /\ UNCHANGED <<shard, abs>>
          /\ \E s \in Shards, key \in TxnKeys :
               /\ Owns(s, key) /\ ~IsLocked(s, {key}) /\ queue[s] = <<>>
               /\ txn' = [is |-> "prepared", shard |-> s, key |-> key, map |-> shard[s].generation]
       \/ /\ txn.is = "prepared" /\ (txn.shard = 1 => shard[2].lock = 0)
          /\ txn' = [txn EXCEPT !.is = "committed"]
          /\ abs' = Appended(abs, {txn.key}, TxnWrite) /\ UNCHANGED shard
       \* The secondary skips a prepared command of another generation.
       \/ /\ txn.is = "committed" /\ txn' = [is |-> "done"] /\ UNCHANGED abs
          /\ LET keys == IF txn.map = shard[txn.shard].generation THEN {txn.key} ELSE {} IN
             shard' = [shard EXCEPT ![txn.shard] = Written(txn.shard, keys, TxnWrite)]
    /\ UNCHANGED <<moveVars, queueVars, originVars, read, bad>>

-----------------------------------------------------------------------------
(* The driver's requests. In one step a shard applies a request, and the driver takes the reply *)

NoPage == [writes |-> <<>>, sums |-> {}]
Cleared(it) == [it EXCEPT !.current = 0, !.unsent = <<>>, !.copy = <<>>, !.verified = FALSE]
HasStopped(move) == move.ends["driver"] # "idle"

\* The driver announces a decision, and begins to end the move.
Stopped(move, decisions) ==
    IF HasStopped(move) THEN move
    ELSE [move EXCEPT !.ends["driver"] = "sender", !.decisions = @ \cup decisions]

Continue(n, move, request) ==
    moves' = [moves EXCEPT ![n] = [move EXCEPT !.request = IF HasStopped(move) THEN "none" ELSE request]]

Fail(n, move) == Continue(n, Stopped([move EXCEPT !.page = NoPage], {"abort"}), "none")
Reject(n) == Fail(n, moves[n]) /\ UNCHANGED shard

\* A shard takes part, unless this move or a later one has begun or ended there.
Begin(n, s, then) ==
    IF shard[s].lock # 0 \/ (n <= shard[s].highest /\ "older_attempt" \notin Mut) THEN Reject(n) ELSE
    /\ shard' = [shard EXCEPT ![s] = [Cleared(@) EXCEPT
         !.highest = n, !.current = n, !.unsent = shard[s].values["k"],
         !.copy = IF "keep_old_copy" \in Mut THEN shard[s].copy ELSE <<>>]]
    /\ Continue(n, moves[n], then)

\* A locked sender adds its sums to the page. The value stands for its own digest.
Page(n, then) ==
    LET it == shard[Sender(n)]
        page == [writes |-> it.unsent, sums |-> IF it.lock # 0 THEN {it.values["k"]} ELSE {}] IN
    IF it.current # n \/ HasStopped(moves[n]) THEN Reject(n) ELSE
    /\ shard' = [shard EXCEPT ![Sender(n)].unsent = <<>>]
    /\ Continue(n, [moves[n] EXCEPT !.page = page], then)

Piece(n, then) ==
    LET s == Receiver(n)
        sums == moves[n].page.sums
        copy == shard[s].copy \o moves[n].page.writes
        differs == sums \ {copy} # {} /\ "no_digest" \notin Mut IN
    IF shard[s].current = 0 \/ (shard[s].current # n /\ "any_attempt" \notin Mut) THEN Reject(n) ELSE
    /\ shard' = [shard EXCEPT ![s].copy = copy, ![s].verified = sums # {} /\ ~differs]
    /\ IF differs THEN Fail(n, [moves[n] EXCEPT !.differs = TRUE])
       ELSE Continue(n, [moves[n] EXCEPT !.page = NoPage], then)

\* The lock covers the whole shard, and waits for its turn.
Hold(n, s, then) ==
    /\ shard[s].lock = 0 /\ queue[s] = <<>>
    /\ IsPrepared(s, IF "lock_by_key" \in Mut THEN {"k"} ELSE Keys) => "hold_jumps_queue" \in Mut
    /\ IF shard[s].current # n THEN Reject(n)
       ELSE shard' = [shard EXCEPT ![s].lock = n] /\ Continue(n, moves[n], then)

\* The receiver adopts its copy, or the sender releases the key.
Switched(s, n) ==
    IF shard[s].current = 0 THEN [shard[s] EXCEPT !.lock = 0] ELSE
    [Cleared(shard[s]) EXCEPT !.values["k"] = shard[s].copy, !.generation = moves[n].next,
                              !.committed = n, !.lock = 0]

Unlocked(s, n) == [shard EXCEPT ![s].lock = IF @ = n THEN 0 ELSE @]

\* The receiver is the primary, so this entry commits the switch. The reply may be lost.
Adopt(n) ==
    LET s == Receiver(n)
        move == [moves[n] EXCEPT !.outcome = IF "forget_commit" \in Mut THEN @ ELSE "commit"] IN
    IF /\ shard[s].current = n /\ moves[n].outcome # "abort"
       /\ shard[s].verified \/ "early_commit" \in Mut
    THEN /\ shard' = [shard EXCEPT ![s] = Switched(s, n)]
         /\ Continue(n, Stopped(move, IF move.deposed THEN {} ELSE {"commit"}), "none")
    ELSE shard' = Unlocked(s, n) /\ Fail(n, moves[n])

Request(n) ==
    LET request == moves[n].request
        first == IF "receiver_first" \in Mut THEN Receiver(n) ELSE 1 IN
    /\ \/ request = "begin receiver" /\ Begin(n, Receiver(n), "begin sender")
       \/ request = "begin sender" /\ Begin(n, Sender(n), "page")
       \/ request = "page" /\ Page(n, "piece")
       \/ request = "piece" /\ Piece(n, "first hold")
       \/ request = "first hold" /\ Hold(n, first, "second hold")
       \/ /\ request = "second hold"
          /\ Hold(n, 3 - first, IF "early_commit" \in Mut THEN "adopt" ELSE "last page")
       \/ request = "last page" /\ Page(n, "last piece")
       \/ request = "last piece" /\ Piece(n, "adopt")
       \/ request = "adopt" /\ Adopt(n)
    /\ UNCHANGED <<meta, faults, clientVars>>

-----------------------------------------------------------------------------
(* The second phase of the switch, and its recovery (P16) *)

\* A decision may arrive late and again, and ends only the lock of its own transaction.
Finish(n, s) ==
    /\ shard[s].lock # 0 /\ (shard[s].lock = n \/ "any_verdict" \in Mut)
    /\ \E decision \in moves[n].decisions :
         shard' = IF decision = "commit" THEN [shard EXCEPT ![s] = Switched(s, shard[s].lock)]
                  ELSE [shard EXCEPT ![s].lock = 0]
    /\ UNCHANGED <<moveVars, clientVars>>

\* A locked shard's leader, or a driver in doubt, asks the receiver, which aborts an open switch.
Resolve(n) ==
    LET asks == "release_alone" \notin Mut
        decision == IF moves[n].outcome = "commit" /\ asks THEN "commit" ELSE "abort" IN
    /\ moves[n].decisions = {} /\ \E s \in Shards : shard[s].lock = n
    /\ HasStopped(moves[n]) \/ (moves[n].deposed /\ "no_recovery" \notin Mut)
    /\ moves' = [moves EXCEPT ![n].decisions = {decision},
                              ![n].outcome = IF asks /\ "forget_abort" \notin Mut THEN decision ELSE @]
    /\ shard' = IF asks THEN Unlocked(Receiver(n), n) ELSE shard
    /\ UNCHANGED <<meta, faults, clientVars>>

-----------------------------------------------------------------------------
(* The leaders of meta *)

Leaders == {"driver", "successor"}
Leader(n) == IF moves[n].deposed THEN "successor" ELSE "driver"

\* Each fault may cost one attempt.
MayRecord == meta.moving = 0 /\ meta.map < LastMap /\ Len(moves) < LastMap + faults

Record ==
    /\ MayRecord /\ meta' = [meta EXCEPT !.moving = Len(moves) + 1]
    /\ moves' = Append(moves,
         [next |-> meta.map + 1, request |-> "begin receiver", page |-> NoPage, deposed |-> FALSE,
          \* The receiver's record of the switch, and the decisions that are on their way.
          outcome |-> "open", decisions |-> {},
          \* Each leader's next step in ending the move, and the leaders that have heard of a commit.
          ends |-> [leader \in Leaders |-> "idle"], told |-> {},
          missed |-> FALSE, differs |-> FALSE])
    /\ UNCHANGED <<shard, faults, clientVars>>

\* `end` waits for the switch, and fences the move.
EndIn(n, s) ==
    /\ shard[s].lock # 0 => "end_in_switch" \in Mut
    /\ shard' = IF n < shard[s].highest THEN shard ELSE
         [shard EXCEPT ![s] = [Cleared(@) EXCEPT
            !.highest = IF "no_fence" \in Mut THEN @ ELSE n,
            !.copy = IF "keep_old_copy" \in Mut THEN shard[s].copy ELSE <<>>]]

\* The sender's reply is the verdict. The leader stores the verdict by compare-and-swap.
End(n, leader) ==
    /\ \/ /\ moves[n].ends[leader] = "sender" /\ EndIn(n, Sender(n)) /\ UNCHANGED meta
          /\ moves' = [moves EXCEPT ![n].ends[leader] = "receiver",
               ![n].told = IF shard[Sender(n)].committed = n THEN @ \cup {leader} ELSE @]
       \/ /\ moves[n].ends[leader] = "receiver" /\ EndIn(n, Receiver(n)) /\ UNCHANGED meta
          /\ moves' = [moves EXCEPT ![n].ends[leader] = "meta"]
       \/ /\ moves[n].ends[leader] = "meta" /\ (meta.moving = n \/ "blind_store" \in Mut)
          /\ meta' = [map |-> moves[n].next - (IF leader \in moves[n].told THEN 0 ELSE 1), moving |-> 0]
          /\ UNCHANGED <<shard, moves>>
    /\ UNCHANGED <<faults, clientVars>>

-----------------------------------------------------------------------------
(* Faults *)

Depose(n) ==
    /\ ~moves[n].deposed /\ UNCHANGED shard
    /\ moves' = [moves EXCEPT ![n].deposed = TRUE,
                              ![n].ends["successor"] = IF "no_end" \in Mut THEN "meta" ELSE "sender"]

\* A request fails or times out, and may still be applied. After `adopt` only the receiver decides.
GiveUp(n) ==
    LET doubts == moves[n].request = "adopt" /\ "abort_in_doubt" \notin Mut IN
    /\ ~HasStopped(moves[n]) /\ UNCHANGED shard
    /\ moves' = [moves EXCEPT ![n] = Stopped(@, IF doubts THEN {} ELSE {"abort"})]

\* The sender's cursor is not replicated, so the pages of two leaders may leave a change out.
Miss(n) ==
    /\ shard[Sender(n)].unsent # <<>> /\ shard' = [shard EXCEPT ![Sender(n)].unsent = <<>>]
    /\ moves' = [moves EXCEPT ![n].missed = TRUE]

Fault ==
    /\ meta.moving # 0 /\ faults < MaxFaults /\ faults' = faults + 1
    /\ Depose(meta.moving) \/ GiveUp(meta.moving) \/ Miss(meta.moving)
    /\ UNCHANGED <<meta, clientVars>>

-----------------------------------------------------------------------------
IsDriven(n) == ~moves[n].deposed /\ ~HasStopped(moves[n])

\* These steps must happen. None of them needs meta.
Step ==
    \/ \E s \in Shards : Apply(s) \/ Resume(s)
    \/ \E w \in Writes : Hear(w) \/ WriteBoth(w) \/ \E s \in Shards : Send(w, s)
    \/ \E n \in DOMAIN moves : (IsDriven(n) /\ Request(n)) \/ Resolve(n) \/ \E s \in Shards : Finish(n, s)
    \/ BeginRead \/ ServeRead \/ Transact

\* These steps may happen.
Chance ==
    \/ Record \/ Fault \/ Learn
    \/ \E n \in DOMAIN moves : (~IsDriven(n) /\ Request(n)) \/ \E leader \in Leaders : End(n, leader)
    \/ \E w \in Writes : Reroute(w)
    \/ \E s \in Shards : \E i \in 1..pos[s] : ApplyAgain(s, i)

Spec == Init /\ [][Step \/ Chance]_vars /\ WF_vars(Step)

-----------------------------------------------------------------------------
Serves(s, key) == Owns(s, key) /\ shard[s].lock = 0

\* At most one shard serves the key, and some shard owns the key.
OneOwner == ~(Serves(1, "k") /\ Serves(2, "k")) /\ \E s \in Shards : Owns(s, "k")

\* Every write has found, and every read has returned, a value that the plain store had meanwhile.
Linearizable == ~bad

\* No write is lost, also if no client looks.
Current == \A s \in Shards, key \in Keys : Serves(s, key) /\ ~IsPrepared(s, {key}) => IsCurrent(s, {key})

\* A write is applied at most once, and an answered write was applied.
Once ==
    /\ \A key \in Keys : \A a, b \in DOMAIN abs[key] : abs[key][a] = abs[key][b] => a = b
    /\ \A w \in Writes : state[w].is = "done" =>
         \A key \in Program[w] : \E a \in DOMAIN abs[key] : abs[key][a] = w

\* The writes of the connection reach each key in the order sent.
InOrder ==
    \A key \in Keys : \A a, b \in DOMAIN abs[key] :
        a < b /\ abs[key][b] # TxnWrite => abs[key][a] <= abs[key][b]

\* Between two moves, both shards have meta's map and take part in no move.
MetaAgrees ==
    meta.moving = 0 => \A s \in Shards : shard[s].generation = meta.map /\ shard[s].current = 0

\* The digest differs only after a fault, so the digest hides no error of the protocol.
CopyAgrees == \A n \in DOMAIN moves : moves[n].differs => moves[n].missed

IsServed ==
    /\ \A s \in Shards : shard[s].lock = 0
    /\ \A w \in Writes : state[w].is = "done"
    /\ read.is = "done" /\ txn.is = "done"

AwaitsMeta == MayRecord \/ (meta.moving # 0 /\ moves[meta.moving].ends[Leader(meta.moving)] # "idle")

\* All locks end and all clients are answered, also without meta. With meta, all moves happen.
Ends == <>[](IsServed /\ (meta.map = LastMap \/ AwaitsMeta))

-----------------------------------------------------------------------------
(* Programs *)

Three == <<{"k", "j"}, {"j"}, {"k"}>>
Twice == <<{"k"}, {"k"}>>
One == <<{"k"}>>
=============================================================================
