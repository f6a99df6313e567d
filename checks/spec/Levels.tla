------------------------------- MODULE Levels -------------------------------
(***************************************************************************)
(* The feature level rises from 0 to 1 in two phases (P12 in               *)
(* docs/internals/protocols.md, product/node-cluster/src/feature_level.rs). *)
(*                                                                         *)
(* Nodes stop at any time, and start with the old program or the new one.  *)
(* A question and a promise are facts: each may arrive late, again, or     *)
(* never.  Any node may lead meta.  A proposal may be committed long after *)
(* its leader has stopped.                                                 *)
(***************************************************************************)
EXTENDS Naturals

CONSTANTS
  Nodes,
  Mut       \* mutants: rules that are broken on purpose

VARIABLES
  running,   \* the nodes that run
  program,   \* the highest level that a node's program knows
  least,     \* the least level that a node takes, in memory
  disk,      \* the same on its disk
  promised,  \* the nodes whose promise was sent
  phase      \* "idle", "asked", "proposed", "raised"

vars == <<running, program, least, disk, promised, phase>>
Level == IF phase = "raised" THEN 1 ELSE 0

Init ==
  /\ running = Nodes /\ promised = {} /\ phase = "idle"
  /\ program = [n \in Nodes |-> 0] /\ least = program /\ disk = program

Stop(n) ==
  /\ n \in running /\ running' = running \ {n}
  /\ least' = [least EXCEPT ![n] = disk[n]] /\ program' = [program EXCEPT ![n] = 0]
  /\ UNCHANGED <<disk, promised, phase>>

\* A program refuses a disk that has promised more than it knows.
Start(n, known) ==
  /\ n \notin running /\ (known >= disk[n] \/ "any_program" \in Mut)
  /\ running' = running \cup {n} /\ program' = [program EXCEPT ![n] = known]
  /\ UNCHANGED <<least, disk, promised, phase>>

Awaited == IF "skip_down" \in Mut THEN running ELSE Nodes

\* An operator wants the next level, and all nodes run programs that know it.
Ask ==
  /\ phase = "idle" /\ running # {} /\ \A n \in Awaited : n \in running /\ program[n] = 1
  /\ phase' = "asked"
  /\ UNCHANGED <<running, program, least, disk, promised>>

Agree(n) ==
  /\ phase # "idle" /\ n \in running /\ program[n] = 1
  /\ least' = [least EXCEPT ![n] = 1]
  /\ UNCHANGED <<running, program, disk, promised, phase>>

Sync(n) ==
  /\ disk' = [disk EXCEPT ![n] = least[n]]
  /\ UNCHANGED <<running, program, least, promised, phase>>

Promise(n) ==
  /\ n \in running /\ (IF "early_promise" \in Mut THEN least[n] ELSE disk[n]) = 1
  /\ promised' = promised \cup {n}
  /\ UNCHANGED <<running, program, least, disk, phase>>

Propose ==
  /\ phase = "asked" /\ running # {}
  /\ \A n \in Awaited : n \in running /\ program[n] = 1 /\ (n \in promised \/ "one_phase" \in Mut)
  /\ phase' = "proposed"
  /\ UNCHANGED <<running, program, least, disk, promised>>

Raise ==
  /\ phase = "proposed" /\ phase' = "raised"
  /\ UNCHANGED <<running, program, least, disk, promised>>

Next ==
  \/ Ask \/ Propose \/ Raise
  \/ \E n \in Nodes : Stop(n) \/ Start(n, 0) \/ Start(n, 1) \/ Agree(n) \/ Sync(n) \/ Promise(n)

Spec == Init /\ [][Next]_vars

\* No running node has a program below the cluster's level.
ProgramsKnowLevel == \A n \in running : program[n] >= Level
=============================================================================
