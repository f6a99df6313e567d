---------------------------- MODULE Transactions ----------------------------
(***************************************************************************)
(* Transactions over several shards (P16 in docs/internals/protocols.md).  *)
(*                                                                         *)
(* A shard is one linearizable log: each step of a shard is one command    *)
(* that it applies.  The value of a key is the list of all who wrote it,   *)
(* so that a lost, doubled or reordered write shows.  Beside the shards    *)
(* runs `abs`, one plain store, in which everything happens at one moment  *)
(* between a request and its reply.  What the shards answer must be what   *)
(* `abs` would have answered: that is strict serializability.              *)
(*                                                                         *)
(* An origin sends each shard one stream.  `sent` is all it ever sent,     *)
(* `pos` how far the shard has taken it: requests are delayed at will, and *)
(* lost where their origin dies.  A duplicate finds its number taken (P7), *)
(* and changes nothing; the mutant "no_dedup" takes it again.              *)
(*                                                                         *)
(* A split transaction stages its writes in the other shards.  A call at   *)
(* home stages nothing: the other shards lend their values, the home       *)
(* computes new values and keeps them with its decision, and FINISH        *)
(* carries them back.                                                      *)
(***************************************************************************)
EXTENDS Naturals, Sequences, FiniteSets

CONSTANTS
  Keys, Place,  \* keys, and [Keys -> numbers of shards]: locks are taken in the order of shards
  Txns, Uses,   \* transactions, and [Txns -> SUBSET Keys], in two or more shards
  Reads, Watch, \* [Txns -> SUBSET Keys]: those that it only reads; those watched before it begins
  Homes,        \* [Txns -> sets of shards]: a call's possible homes; {0} for a split transaction
  Finds,        \* [Txns -> SUBSET Keys]: keys outside its home that a call finds only when it runs
  Writers,      \* single writes beside them: <<name, keys of one shard>>
  Peek,         \* the key of a single read, 0 for none
  Reader,       \* the keys of a read over several shards, {} for none
  MaxAtt,       \* attempts of a transaction
  MaxReads,     \* attempts of the read over several shards
  MaxCrash,     \* origins that crash, for good or to come back as another boot
  Impatient,    \* whether living origins may be taken for dead, and may give up at any time
  Mut           \* mutants: rules that are broken on purpose

VARIABLES
  val, lock, stg, q,          \* by key: value, lock, staged value; by shard: who waits
  home,                       \* by transaction: one of its Homes, which never changes
  out, closed,                \* home: outcomes with values; the attempts that can't come any more
  abs,                        \* the one plain store
  sent, pos, rep,             \* streams, and the replies of their numbers
  ost, att, ord,              \* an origin: state, attempt, whether it locks in order
  asked, verdict, fin,        \* leaders: questions, FINISHes on their way, and who has finished
  crashes, todo,              \* crashes so far; single writes to come
  touched, stale,             \* watched keys: what the leader knows, and the truth
  peek,                       \* the single read
  rph, rtry, got, mark, same, snap,  \* the read over several shards
  bad                         \* somebody was answered what one plain store would not have

shardVars == <<val, lock, stg, q>>
homeVars == <<out, closed>>
strVars == <<sent, pos, rep>>
orgVars == <<ost, att, ord>>
recVars == <<asked, verdict, fin>>
watVars == <<touched, stale>>
rdVars == <<rph, rtry, got, mark, same, snap>>
vars == <<home, shardVars, homeVars, abs, strVars, orgVars, recVars, crashes, todo, watVars, peek,
          rdVars, bad>>

None == <<"none", 0>>
Shards == {Place[k] : k \in Keys}
Ids == Txns \X (1..MaxAtt)
Max(S) == CHOOSE x \in S : \A y \in S : y <= x
Min(S) == CHOOSE x \in S : \A y \in S : x <= y
At(t, s) == {k \in Uses[t] : Place[k] = s}
Parts(t) == {Place[k] : k \in Uses[t]}
IsCall(t) == home[t] # 0
\* The highest shard decides a split transaction, which therefore waits only above its locks.
Home(t) == IF IsCall(t) THEN home[t]
           ELSE IF "any_home" \in Mut /\ t = "t1" THEN Min(Parts(t)) ELSE Max(Parts(t))
Others(t) == Parts(t) \ {Home(t)}
Writes(t) == Uses[t] \ Reads[t]
With(list, k, t) == IF k \in Reads[t] THEN list ELSE Append(list, t)
SeemsDead(t) == ost[t] = "dead" \/ Impatient
\* Values travel as a function from some keys to their lists.
NoValues == <<>>
Outcome(is) == [is |-> is, values |-> NoValues]

Init ==
  /\ home \in {h \in [Txns -> Shards \cup {0}] : \A t \in Txns : h[t] \in Homes[t]}
  /\ val = [k \in Keys |-> <<>>] /\ lock = [k \in Keys |-> None]
  /\ stg = [k \in Keys |-> <<>>] /\ q = [s \in Shards |-> <<>>]
  /\ out = [i \in Ids |-> Outcome("none")] /\ closed = [t \in Txns |-> 0]
  /\ abs = [k \in Keys |-> <<>>]
  /\ sent = [t \in Txns |-> [s \in Shards |-> <<>>]]
  /\ pos = [t \in Txns |-> [s \in Shards |-> 0]]
  /\ rep = [t \in Txns |-> [s \in Shards |-> <<>>]]
  /\ ost = [t \in Txns |-> IF Watch[t] = {} THEN "idle" ELSE "watch"]
  /\ att = [t \in Txns |-> 0] /\ ord = [t \in Txns |-> FALSE]
  /\ asked = {} /\ verdict = {} /\ fin = {}
  /\ crashes = 0 /\ todo = Writers
  /\ touched = [t \in Txns |-> [k \in Keys |-> "off"]]
  /\ stale = [t \in Txns |-> FALSE]
  /\ peek = [st |-> IF Peek = 0 THEN "done" ELSE "new", id |-> None, len |-> 0]
  /\ rph = IF Reader = {} THEN "done" ELSE "get"
  /\ rtry = 1 /\ got = {} /\ snap = FALSE /\ bad = FALSE
  /\ mark = [k \in Keys |-> FALSE] /\ same = [k \in Keys |-> FALSE]

-----------------------------------------------------------------------------
(* What changes with keys *)

\* The keys K change for whoever may read them: marks and watches hear it.
Publish(K, by) ==
  /\ mark' = [k \in Keys |-> mark[k] /\ k \notin K]
  /\ touched' = [t \in Txns |-> [k \in Keys |->
       IF touched[t][k] = "on" /\ k \in K /\ t # by /\ "no_touch" \notin Mut THEN "yes" ELSE touched[t][k]]]
\* The plain store changes.
AbsWrite(K, who) ==
  /\ abs' = [k \in Keys |-> IF k \in K THEN Append(abs[k], who) ELSE abs[k]]
  /\ same' = [k \in Keys |-> same[k] /\ k \notin K]
  /\ stale' = [t \in Txns |-> stale[t] \/ (t # who /\ \E k \in K : touched[t][k] # "off")]
ReplyWith(t, s, i, r, values) == rep' = [rep EXCEPT ![t][s][i] = [is |-> r, values |-> values]]
Reply(t, s, i, r) == ReplyWith(t, s, i, r, NoValues)

-----------------------------------------------------------------------------
(* A shard executes a request whose keys are free *)

\* The locks, the commands tried, and their replies; nothing if a watched key was touched.
\* For a call, a shard stages nothing, and lends its values unless it is the home.
IsTouched(t, K) == \E k \in K : touched[t][k] = "yes"
DoHold(s, t, a, i, keys) ==
  LET K == IF IsTouched(t, At(t, s)) THEN {} ELSE keys
      lent == IF IsCall(t) /\ s # Home(t) THEN [k \in K |-> val[k]] ELSE NoValues IN
  /\ lock' = [k \in Keys |-> IF k \in K THEN <<t, a>> ELSE lock[k]]
  /\ stg' = [k \in Keys |-> IF k \in K /\ ~IsCall(t) THEN With(val[k], k, t) ELSE stg[k]]
  /\ ReplyWith(t, s, i, IF IsTouched(t, At(t, s)) THEN "touched" ELSE "held", lent)
  /\ UNCHANGED <<val, out, abs, bad, touched, stale, same, mark>>

\* The decision. Home's keys were not locked before, so what is watched there is looked at now.
DoRun(s, t, a, i) ==
  LET K == At(t, s) IN
  /\ UNCHANGED <<lock, stg>>
  /\ IF out[<<t, a>>].is = "aborted" \/ IsTouched(t, K)
     THEN /\ Reply(t, s, i, IF IsTouched(t, K) THEN "touched" ELSE "aborted")
          /\ UNCHANGED <<val, out, abs, bad, touched, stale, same, mark>>
     ELSE /\ val' = [k \in Keys |-> IF k \in K THEN With(val[k], k, t) ELSE val[k]]
          /\ out' = [out EXCEPT ![<<t, a>>] = Outcome("committed")]
          /\ Reply(t, s, i, "committed")
          /\ AbsWrite(Writes(t), t) /\ Publish(K \cap Writes(t), t)
          \* What all its shards answered is what the plain store has now; what it watched is as it was.
          /\ bad' = (bad \/ stale[t] \/ (\E k \in K : val[k] # abs[k])
               \/ (\E k \in Uses[t] \ K : stg[k] # With(abs[k], k, t) \/ lock[k] # <<t, a>>))

\* The home runs a call on its own keys and the lent values. A call that lacks a value changes
\* nothing and locks the home's keys. Each other outcome releases these locks.
DoCall(s, t, a, i) ==
  LET K == At(t, s)
      id == <<t, a>>
      lent == sent[t][s][i].values
      results == [k \in DOMAIN lent \cap Writes(t) |-> Append(lent[k], t)]
      kept == IF "no_values" \in Mut THEN NoValues ELSE results
      is == IF out[id].is = "aborted" THEN "aborted"
            ELSE IF IsTouched(t, K) THEN "touched"
            ELSE IF DOMAIN lent # Uses[t] \ K THEN "lacks" ELSE "committed" IN
  /\ UNCHANGED stg
  /\ lock' = [k \in Keys |-> IF k \notin K THEN lock[k] ELSE IF is = "lacks" THEN id ELSE None]
  /\ IF is # "committed"
     THEN /\ Reply(t, s, i, is)
          /\ UNCHANGED <<val, out, abs, bad, touched, stale, same, mark>>
     ELSE /\ val' = [k \in Keys |-> IF k \in K THEN With(val[k], k, t) ELSE val[k]]
          /\ out' = [out EXCEPT ![id] = [is |-> is, values |-> kept]]
          /\ ReplyWith(t, s, i, is, results)
          /\ AbsWrite(Writes(t), t) /\ Publish(K \cap Writes(t), t)
          /\ bad' = (bad \/ stale[t] \/ (\E k \in K : val[k] # abs[k])
               \/ (\E k \in DOMAIN lent : lent[k] # abs[k] \/ lock[k] # id))

DoWrite(w) ==
  /\ val' = [k \in Keys |-> IF k \in w[2] THEN Append(val[k], w[1]) ELSE val[k]]
  /\ AbsWrite(w[2], w[1]) /\ Publish(w[2], w[1])
  /\ bad' = (bad \/ \E k \in w[2] : val[k] # abs[k])
  /\ UNCHANGED <<lock, stg, out, rep>>

-----------------------------------------------------------------------------
(* Who meets a lock, or a key that somebody ahead waits for, waits in the shard's line *)

Item(kind, t, a, i, K) == [kind |-> kind, t |-> t, a |-> a, i |-> i, keys |-> K]
\* Whether `it` can be executed with the first n of the queue ahead of it.
Free(s, it, n) ==
  /\ \A k \in it.keys : lock[k] \in {None, <<it.t, it.a>>}
  /\ \/ \E k \in it.keys : lock[k] = <<it.t, it.a>>    \* It has its keys already.
     \/ it.kind = "more" /\ \E k \in At(it.t, s) : lock[k] = <<it.t, it.a>> \* It keeps its place.
     \/ \A j \in 1..n : q[s][j].keys \cap it.keys = {}
Without(list, n) == SubSeq(list, 1, n - 1) \o SubSeq(list, n + 1, Len(list))

Execute(s, it) ==
  CASE it.kind \in {"hold", "more"} -> DoHold(s, it.t, it.a, it.i, it.keys)
    [] it.kind = "call" -> DoCall(s, it.t, it.a, it.i)
    [] it.kind = "run" -> DoRun(s, it.t, it.a, it.i)
    [] it.kind = "write" -> DoWrite(<<it.t, it.keys>>)
Waits(s, it) ==
  /\ q' = [q EXCEPT ![s] = Append(@, it)]
  /\ UNCHANGED <<val, lock, stg, out, abs, rep, bad, touched, stale, same, mark>>
ExecuteOrWait(s, it) == IF Free(s, it, Len(q[s])) THEN Execute(s, it) /\ UNCHANGED q ELSE Waits(s, it)

\* In the product this is part of the entry that frees the keys.
Drain(s) ==
  /\ \E n \in 1..Len(q[s]) :
       /\ Free(s, q[s][n], n - 1)
       /\ q' = [q EXCEPT ![s] = Without(@, n)]
       /\ Execute(s, q[s][n])
  /\ UNCHANGED <<closed, sent, pos, orgVars, recVars, crashes, todo, peek, rph, rtry, got, snap>>

\* Does or forgets what was tried, and frees the keys. It never waits. A HOLD that still does, goes.
\* The commit of a call stores the values that it carries.
IsOf(l, id) == l = id \/ ("same_id" \in Mut /\ l[1] = id[1])
Finish(s, id, commit, values) ==
  LET K == {k \in Keys : Place[k] = s /\ IsOf(lock[k], id)}
      new == IF IsCall(id[1]) THEN values ELSE stg IN
  /\ lock' = [k \in Keys |-> IF k \in K THEN None ELSE lock[k]]
  /\ stg' = [k \in Keys |-> IF k \in K THEN <<>> ELSE stg[k]]
  /\ q' = [q EXCEPT ![s] = SelectSeq(@, LAMBDA it : it.kind # "hold" \/ <<it.t, it.a>> # id)]
  /\ IF commit
     THEN /\ val' = [k \in Keys |-> IF k \in K \cap DOMAIN new THEN new[k] ELSE val[k]]
          /\ Publish(K \cap Writes(id[1]), id[1])
     ELSE UNCHANGED <<val, touched, mark>>

-----------------------------------------------------------------------------
(* A shard takes the next request of a stream *)

Take(t, s, i) ==
  LET m == sent[t][s][i]
      id == <<t, m.a>>
      it == Item(m.k, t, m.a, i, At(t, s) \cap m.keys) IN
  /\ UNCHANGED <<sent, orgVars, asked, verdict, crashes, todo, peek, rph, rtry, got, snap>>
  /\ CASE m.k \in {"hold", "more", "run", "call"} ->
            /\ UNCHANGED <<closed, fin>>
            /\ IF m.w THEN ExecuteOrWait(s, it)
               ELSE /\ UNCHANGED q
                    /\ IF Free(s, it, Len(q[s])) THEN Execute(s, it)
                       ELSE /\ Reply(t, s, i, "busy")
                            /\ UNCHANGED <<val, lock, stg, out, abs, bad, touched, stale, same, mark>>
       [] m.k = "abort" ->
            /\ Finish(s, id, FALSE, NoValues)
            /\ Reply(t, s, i, "done")
            /\ UNCHANGED <<out, closed, abs, bad, stale, same, fin>>
       \* The floor of its origin has passed the attempt: RUN can't come any more.
       [] m.k = "passed" ->
            /\ out' = [out EXCEPT ![id] = IF @.is = "aborted" THEN Outcome("none") ELSE @]
            /\ closed' = [closed EXCEPT ![t] = m.a]
            /\ Reply(t, s, i, "done")
            /\ UNCHANGED <<shardVars, abs, bad, watVars, same, mark, fin>>

Apply(t, s) ==
  /\ pos[t][s] < Len(sent[t][s])
  /\ pos' = [pos EXCEPT ![t][s] = @ + 1]
  /\ Take(t, s, pos[t][s] + 1)

ApplyAgain(t, s) ==
  /\ "no_dedup" \in Mut
  /\ pos' = pos
  /\ \E i \in 1..pos[t][s] : sent[t][s][i].k \in {"hold", "run"} /\ Take(t, s, i)

Write(w) ==
  /\ w \in todo /\ todo' = todo \ {w}
  /\ LET s == Place[CHOOSE k \in w[2] : TRUE] IN ExecuteOrWait(s, Item("write", w[1], 0, 0, w[2]))
  /\ UNCHANGED <<closed, sent, pos, orgVars, recVars, crashes, peek, rph, rtry, got, snap>>

\* A single read waits for the transaction that has its key locked when it comes, and for no later
\* one: else it might wait for ever. It must be answered what the plain store had at a moment since.
PeekBegin ==
  /\ peek.st = "new"
  /\ peek' = [st |-> "waits", id |-> lock[Peek], len |-> Len(abs[Peek])]
  /\ UNCHANGED <<shardVars, homeVars, abs, strVars, orgVars, recVars, crashes, todo, watVars, rdVars, bad>>
PeekEnd ==
  /\ peek.st = "waits"
  /\ peek.id = None \/ lock[Peek] # peek.id \/ "read_locked" \in Mut
  /\ LET v == val[Peek] IN bad' = (bad \/ Len(v) < peek.len \/ v # SubSeq(abs[Peek], 1, Len(v)))
  /\ peek' = [peek EXCEPT !.st = "done"]
  /\ UNCHANGED <<shardVars, homeVars, abs, strVars, orgVars, recVars, crashes, todo, watVars, rdVars>>

-----------------------------------------------------------------------------
(* An origin *)

\* A request: its kind, its attempt, whether it waits, the keys that it locks, and lent values.
Msg(k, a, w) == [k |-> k, a |-> a, w |-> w, keys |-> Keys, values |-> NoValues]
Send(t, S, m) ==
  /\ sent' = [sent EXCEPT ![t] = [s \in Shards |-> IF s \in S THEN Append(@[s], m) ELSE @[s]]]
  /\ rep' = [rep EXCEPT ![t] = [s \in Shards |->
                                  IF s \in S THEN Append(@[s], Outcome("open")) ELSE @[s]]]
\* The reply to the present attempt's request of kinds K at s; "unsent" before.
ReplyTo(t, s, K) ==
  LET I == {i \in 1..Len(sent[t][s]) : sent[t][s][i].k \in K /\ sent[t][s][i].a = att[t]} IN
  IF I = {} THEN Outcome("unsent") ELSE rep[t][s][Max(I)]
Said(t, s, K) == ReplyTo(t, s, K).is
\* An origin knows the keys that its call has found, once it has asked for them.
HasFound(t) == \E s \in Shards : \E i \in 1..Len(sent[t][s]) : sent[t][s][i].k = "more"
Known(t) == IF HasFound(t) THEN Uses[t] ELSE Uses[t] \ Finds[t]
\* The shards that attempt a locks first. A later attempt of a call also locks the home.
LocksOf(t, a) ==
  {Place[k] : k \in Known(t)} \
    (IF IsCall(t) /\ a > 1 /\ "home_unlocked" \notin Mut THEN {} ELSE {Home(t)})
Locks(t) == LocksOf(t, att[t])
Holds(t) == [s \in Locks(t) |-> Said(t, s, {"hold", "more"})]
Hold(t, a, w) == [Msg("hold", a, w) EXCEPT !.keys = Known(t)]
Lent(t) ==
  LET Of(k, kind) == ReplyTo(t, Place[k], {kind}).values IN
  [k \in Known(t) \ At(t, Home(t)) |->
     IF k \in DOMAIN Of(k, "more") THEN Of(k, "more")[k] ELSE Of(k, "hold")[k]]
Decided(t) == Said(t, Home(t), {"run", "call"})
orgRest == <<shardVars, homeVars, abs, pos, recVars, crashes, todo, watVars, peek, rdVars, bad>>

\* The shard remembers it; then the client reads the key.
WatchKey(t, k) ==
  /\ ost[t] = "watch" /\ k \in Watch[t] /\ touched[t][k] = "off" /\ lock[k] = None
  /\ touched' = [touched EXCEPT ![t][k] = "on"]
  /\ ost' = [ost EXCEPT ![t] = IF \A x \in Watch[t] \ {k} : touched[t][x] # "off" THEN "idle" ELSE @]
  /\ UNCHANGED <<shardVars, homeVars, abs, strVars, att, ord, recVars, crashes, todo, stale, peek, rdVars, bad>>

\* With one shard to lock it waits there; with more it first tries all at once, without waiting.
Begin(t) ==
  /\ ost[t] = "idle" /\ att[t] < MaxAtt
  /\ att' = [att EXCEPT ![t] = @ + 1]
  /\ LET S == LocksOf(t, att[t] + 1)
         inOrder == ord[t] \/ Cardinality(S) = 1 IN
     /\ ord' = [ord EXCEPT ![t] = inOrder]
     /\ Send(t, IF inOrder /\ "wait_all" \notin Mut THEN {Min(S)} ELSE S,
                Hold(t, att[t] + 1, inOrder \/ "wait_all" \in Mut))
  /\ ost' = [ost EXCEPT ![t] = "holding"]
  /\ UNCHANGED orgRest

HoldNext(t) ==
  /\ ost[t] = "holding" /\ ord[t]
  /\ \A s \in Locks(t) : Holds(t)[s] \in {"held", "unsent"}
  /\ LET left == {s \in Locks(t) : Holds(t)[s] = "unsent"} IN
     left # {} /\ Send(t, {Min(left)}, Hold(t, att[t], TRUE))
  /\ UNCHANGED <<orgVars, orgRest>>

\* Only when all locks are there.
SendRun(t) ==
  /\ ost[t] = "holding" /\ ~IsCall(t)
  /\ \/ \A s \in Locks(t) : Holds(t)[s] = "held"
     \/ "early_run" \in Mut /\ \A s \in Locks(t) : Holds(t)[s] # "unsent"
  /\ Send(t, {Home(t)}, Msg("run", att[t], TRUE))
  /\ ost' = [ost EXCEPT ![t] = "running"]
  /\ UNCHANGED <<att, ord, orgRest>>

\* A call waits in its home only if it holds no lock in a higher shard.
SendCall(t) ==
  /\ ost[t] = "holding" /\ IsCall(t)
  /\ \A s \in Locks(t) : Holds(t)[s] = "held"
  /\ LET waits == "low_home_waits" \in Mut \/ \A s \in Locks(t) : s <= Home(t) IN
     Send(t, {Home(t)}, [Msg("call", att[t], waits) EXCEPT !.values = Lent(t)])
  /\ ost' = [ost EXCEPT ![t] = "running"]
  /\ UNCHANGED <<att, ord, orgRest>>

\* The call keeps all its locks, so it must not wait for the further keys.
Extend(t) ==
  /\ ost[t] = "running" /\ Decided(t) = "lacks"
  /\ Send(t, {Place[k] : k \in Finds[t]},
          [Msg("more", att[t], "more_waits" \in Mut) EXCEPT !.keys = Finds[t]])
  /\ ost' = [ost EXCEPT ![t] = "holding"]
  /\ UNCHANGED <<att, ord, orgRest>>

\* All is given back. It begins anew, in order and under another number; or EXEC answers nil.
GiveBack(t, next) ==
  /\ Send(t, {s \in Shards : Said(t, s, {"hold", "more", "call"}) # "unsent"},
          Msg("abort", att[t], FALSE))
  /\ ost' = [ost EXCEPT ![t] = next]
  /\ ord' = [ord EXCEPT ![t] = TRUE]
  /\ UNCHANGED <<att, orgRest>>

Refused(t) ==
  /\ ost[t] = "holding"
  /\ \/ Impatient     \* Its client's time may be up.
     \/ \E s \in Locks(t) : Holds(t)[s] \in {"busy", "touched"}
  /\ GiveBack(t, IF \E s \in Locks(t) : Holds(t)[s] = "touched" THEN "nil" ELSE "again")

Aborted(t) ==
  /\ ost[t] = "running" /\ Decided(t) \in {"aborted", "touched", "busy"}
  /\ GiveBack(t, IF Decided(t) = "touched" THEN "nil" ELSE "again")

Committed(t) ==
  /\ ost[t] = "running" /\ Decided(t) = "committed"
  /\ ost' = [ost EXCEPT ![t] = "answered"]
  /\ UNCHANGED <<sent, rep, att, ord, orgRest>>

\* Its number counts as unsettled until RUN, or all that was given back, is answered.
Over(t) ==
  /\ ost[t] \in {"answered", "nil", "again"}
  /\ \A s \in Shards : Said(t, s, {"abort"}) \in {"done", "unsent"}
  /\ Send(t, {Home(t)}, Msg("passed", att[t], FALSE))
  /\ ost' = [ost EXCEPT ![t] = IF @ = "again" /\ att[t] < MaxAtt THEN "idle" ELSE "done"]
  /\ UNCHANGED <<att, ord, orgRest>>

-----------------------------------------------------------------------------
(* Finishing what home has committed, and what leaders do about old locks *)

recRest == <<abs, orgVars, crashes, todo, watVars, peek, rdVars, bad>>

Crash(t) ==
  /\ crashes < MaxCrash /\ ost[t] \notin {"dead", "done", "watch"}
  /\ crashes' = crashes + 1
  /\ ost' = [ost EXCEPT ![t] = "dead"]
  /\ UNCHANGED <<shardVars, homeVars, abs, strVars, att, ord, recVars, todo, watVars, peek, rdVars, bad>>

\* The rest of a dead origin's stream is lost, or its next boot reaches the shard first (P7): what was
\* not taken never will be, and what waits there goes.
Fence(t, s) ==
  /\ ost[t] = "dead"
  /\ pos[t][s] < Len(sent[t][s]) \/ \E i \in 1..Len(q[s]) : q[s][i].t = t
  /\ sent' = [sent EXCEPT ![t][s] = SubSeq(@, 1, pos[t][s])]
  /\ rep' = [rep EXCEPT ![t][s] = SubSeq(@, 1, pos[t][s])]
  /\ q' = [q EXCEPT ![s] = SelectSeq(@, LAMBDA it : it.t # t)]
  /\ UNCHANGED <<val, lock, stg, homeVars, pos, recVars, recRest>>

\* The leader of a shard with an old lock asks home. The question may be long on its way.
Ask(k) ==
  /\ lock[k] # None /\ <<Place[k], lock[k]>> \notin asked
  /\ SeemsDead(lock[k][1])
  /\ asked' = asked \cup {<<Place[k], lock[k]>>}
  /\ UNCHANGED <<shardVars, homeVars, strVars, verdict, fin, recRest>>

\* What home has committed it finishes itself. What it has not is aborted from now on.
Answer(s, id) ==
  /\ <<s, id>> \in asked /\ out[id].is # "committed" /\ <<s, id, FALSE, NoValues>> \notin verdict
  /\ out' = IF closed[id[1]] < id[2] /\ "no_tombstone" \notin Mut
            THEN [out EXCEPT ![id] = Outcome("aborted")] ELSE out
  /\ verdict' = verdict \cup {<<s, id, FALSE, NoValues>>}
  /\ UNCHANGED <<shardVars, closed, strVars, asked, fin, recRest>>

\* A leader that frees an old lock without asking.
Timeout(k) ==
  /\ "timeout" \in Mut /\ lock[k] # None
  /\ verdict' = verdict \cup {<<Place[k], lock[k], FALSE, NoValues>>} /\ verdict' # verdict
  /\ UNCHANGED <<shardVars, homeVars, strVars, asked, fin, recRest>>

Obey(v) ==
  /\ (\E k \in Keys : Place[k] = v[1] /\ IsOf(lock[k], v[2])) \/ <<v[1], v[2]>> \notin fin
  /\ Finish(v[1], v[2], v[3], v[4])
  /\ fin' = fin \cup {<<v[1], v[2]>>}
  /\ UNCHANGED <<homeVars, abs, strVars, orgVars, asked, verdict, crashes, todo, stale, peek,
                 rph, rtry, got, same, snap, bad>>

\* The origin, or home's leader, has all others finish; home forgets when all have.
\* The origin has a call's values from its reply; recovery has only those that the home has kept.
Spread(t) ==
  /\ \E a \in 1..MaxAtt :
       /\ out[<<t, a>>].is = "committed"
       /\ \E values \in (IF ost[t] = "dead" THEN {} ELSE {ReplyTo(t, Home(t), {"call"}).values})
                         \cup (IF SeemsDead(t) THEN {out[<<t, a>>].values} ELSE {}) :
            verdict' = verdict \cup {<<s, <<t, a>>, TRUE, values>> : s \in Others(t)}
  /\ verdict' # verdict
  /\ UNCHANGED <<shardVars, homeVars, strVars, asked, fin, recRest>>

Close(t) ==
  /\ \E a \in 1..MaxAtt :
       /\ out[<<t, a>>].is = "committed"
       /\ "early_close" \in Mut \/ \A s \in Others(t) : <<s, <<t, a>>>> \in fin
       /\ out' = [out EXCEPT ![<<t, a>>] = Outcome("none")]
  /\ UNCHANGED <<shardVars, closed, strVars, recVars, recRest>>

-----------------------------------------------------------------------------
(* A read over several shards without locks: read all, then ask each whether it is as it was *)

Readable(k) == IF lock[k] = None THEN TRUE ELSE k \in Reads[lock[k][1]]
rdRest == <<shardVars, homeVars, abs, strVars, orgVars, recVars, crashes, todo, watVars, peek>>

\* It need not wait for a lock: whoever has one now publishes before the check, and is heard.
Get(k) ==
  /\ rph = "get" /\ k \in Reader \ got
  /\ got' = got \cup {k}
  /\ mark' = [mark EXCEPT ![k] = TRUE] /\ same' = [same EXCEPT ![k] = TRUE]
  /\ UNCHANGED <<rdRest, rph, rtry, snap, bad>>

\* All are read: would the plain store have given the same at this moment?
Got ==
  /\ rph = "get" /\ got = Reader
  /\ rph' = "check" /\ got' = {} /\ snap' = \A k \in Reader : same[k]
  /\ UNCHANGED <<rdRest, rtry, mark, same, bad>>

Check(k) ==
  /\ rph = "check" /\ k \in Reader \ got
  /\ IF "check_locked" \in Mut THEN TRUE ELSE Readable(k)
  /\ IF mark[k] \/ "no_check" \in Mut
     THEN /\ got' = got \cup {k}
          /\ rph' = IF got' = Reader THEN "done" ELSE rph
          /\ bad' = (bad \/ (got' = Reader /\ ~snap))
          /\ UNCHANGED <<rtry, mark, same, snap>>
     ELSE /\ rph' = IF rtry < MaxReads THEN "get" ELSE "done"
          /\ rtry' = rtry + 1 /\ got' = {} /\ snap' = FALSE /\ UNCHANGED bad
          /\ mark' = [x \in Keys |-> FALSE] /\ same' = [x \in Keys |-> FALSE]
  /\ UNCHANGED rdRest

-----------------------------------------------------------------------------
Action ==
  \/ \E t \in Txns : \/ Begin(t) \/ HoldNext(t) \/ SendRun(t) \/ Refused(t) \/ Aborted(t)
                     \/ SendCall(t) \/ Extend(t)
                     \/ Committed(t) \/ Over(t) \/ Crash(t) \/ Spread(t) \/ Close(t)
                     \/ \E s \in Shards : Apply(t, s) \/ ApplyAgain(t, s) \/ Fence(t, s)
                     \/ \E k \in Keys : WatchKey(t, k)
  \/ \E s \in Shards : Drain(s)
  \/ \E k \in Keys : Ask(k) \/ Timeout(k) \/ Get(k) \/ Check(k)
  \/ \E x \in asked : Answer(x[1], x[2])
  \/ \E v \in verdict : Obey(v)
  \/ \E w \in todo : Write(w)
  \/ Got \/ PeekBegin \/ PeekEnd
Step == Action /\ UNCHANGED home

\* The only state in which nothing more need happen: all are answered or dead, nothing is locked, nobody
\* waits, home remembers no committed transaction. Any other standstill is a deadlock, which TLC reports.
Quiet ==
  /\ \A t \in Txns : ost[t] \in {"done", "dead"}
  /\ \A k \in Keys : lock[k] = None
  /\ \A s \in Shards : q[s] = <<>>
  /\ \A i \in Ids : out[i].is # "committed"
  /\ todo = {} /\ rph = "done" /\ peek.st = "done"
  /\ \A t \in Txns, s \in Shards : pos[t][s] = Len(sent[t][s])

Next == Step \/ (Quiet /\ UNCHANGED vars)
\* Something goes on as long as something can, whatever that is. No origin has to crash: a crash
\* would end a deadlock, and so hide it.
Spec == Init /\ [][Next]_vars /\ WF_vars(Step /\ UNCHANGED crashes)

-----------------------------------------------------------------------------
\* Nobody was answered what one plain store would not have answered between request and reply.
Serializable == ~bad
\* What may be read is what the plain store has: no lost update, no fractured read.
Current == \A k \in Keys : lock[k] = None => val[k] = abs[k]
\* Whoever writes, writes once, whatever was sent or tried again.
Once == \A k \in Keys : \A i, j \in 1..Len(abs[k]) : abs[k][i] = abs[k][j] => i = j
\* What a client was told is so, for all keys.
Told == \A t \in Txns : \A k \in Writes(t) :
          /\ ost[t] = "answered" => \E i \in 1..Len(abs[k]) : abs[k][i] = t
          /\ ost[t] \in {"nil", "again"} => ~\E i \in 1..Len(abs[k]) : abs[k][i] = t
\* The home does not refuse a later attempt of a call, unless the origin was taken for dead.
Admitted == \A t \in Txns : att[t] > 1 /\ ~SeemsDead(t) => Decided(t) # "busy"
\* No lock stays, nobody waits for ever.
Ends == <>Quiet

-----------------------------------------------------------------------------
(* Scenarios, for the .cfg *)
OneEach == [k \in Keys |-> k]                                 \* key 1 in shard 1, ...
TwoEach == [k \in Keys |-> IF k <= 2 THEN 1 ELSE 2]           \* keys 1, 2 in shard 1; 3, 4 in shard 2
Nothing == [t \in Txns |-> {}]
Pair == [t \in Txns |-> {1, 2}]
PairAndAll == [t \in Txns |-> IF t = "t1" THEN {1, 2} ELSE {1, 2, 3}]
All == [t \in Txns |-> Keys]
Ring == [t \in Txns |-> CASE t = "t1" -> {1, 2} [] t = "t2" -> {2, 3} [] OTHER -> {1, 3}]
Crossed == [t \in Txns |-> CASE t = "t1" -> {1, 3} [] t = "t2" -> {1, 2, 4} [] OTHER -> {2, 3, 4}]
FirstWatches == [t \in Txns |-> IF t = "t1" THEN {1, 2} ELSE {}]
Skew == [t \in Txns |-> CASE t = "t1" -> {1} [] t = "t2" -> {2} [] OTHER -> {}]
Split == [t \in Txns |-> {0}]
AnyHome == [t \in Txns |-> Shards]
OwnHome == [t \in Txns |-> IF t = "t1" THEN {1} ELSE {2}]
FirstCalls == [t \in Txns |-> IF t = "t1" THEN {2} ELSE {0}]
AllAndLast == [t \in Txns |-> IF t = "t1" THEN {1, 2, 3} ELSE {2, 3}]
FirstFinds == [t \in Txns |-> IF t = "t1" THEN {2} ELSE {}]
NoWriter == {}
OneWriter == {<<"w", {1}>>}
TwoWriters == {<<"w", {1}>>, <<"x", {2}>>}
WideWriter == {<<"w", {1, 2}>>}
=============================================================================
