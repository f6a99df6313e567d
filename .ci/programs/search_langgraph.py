"""LangGraph: a run stops halfway, and resumes from its checkpoints through another node.

The first half writes enough entries for `run` to kill the leader. No step may be lost or repeated.
"""

import operator
import os
import random
from typing import Annotated, TypedDict

import redis
from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import END, START, StateGraph
from langgraph.store.redis import RedisStore
from langgraph.types import Command, interrupt

NODES = os.environ["NODES"].split()
STEPS = 40
PAUSE = 30
THREAD = {"configurable": {"thread_id": "order-1"}, "recursion_limit": 2 * STEPS}
NOTES = ("notes", "order-1")
executed = []


class State(TypedDict):
    done: Annotated[list[int], operator.add]


def embed(texts):
    """Equal texts get equal vectors, and other texts unrelated ones."""
    return [[source.gauss(0, 1) for _ in range(16)] for source in map(random.Random, texts)]


def connect(node):
    saver = RedisSaver(node)
    saver.setup()
    index = {"dims": 16, "embed": embed, "fields": ["text"]}
    store = RedisStore(redis.Redis.from_url(node), index=index)
    store.setup()

    def step(state):
        number = len(state["done"])
        if number == PAUSE:
            assert interrupt("continue?") == "yes"
        store.put(NOTES, f"step-{number}", {"text": f"note {number}"})
        executed.append(number)
        return {"done": [number]}

    graph = StateGraph(State).add_node(step).add_edge(START, "step")
    graph.add_conditional_edges("step", lambda state: "step" if len(state["done"]) < STEPS else END)
    return graph.compile(checkpointer=saver, store=store)


paused = connect(NODES[0]).invoke({"done": []}, THREAD, durability="sync")
assert paused["done"] == list(range(PAUSE)) and paused["__interrupt__"], paused

finished = connect(NODES[1]).invoke(Command(resume="yes"), THREAD, durability="sync")
assert finished["done"] == executed == list(range(STEPS)), (finished, executed)

reader = connect(NODES[2])
history = [state.metadata["step"] for state in reader.get_state_history(THREAD)]
assert sorted(history) == list(range(-1, STEPS + 1)), history
assert len(reader.store.search(NOTES, limit=2 * STEPS)) == STEPS
assert reader.store.search(NOTES, query="note 7", limit=3)[0].key == "step-7"
assert reader.store.get(NOTES, "step-7").value == {"text": "note 7"}

reader.checkpointer.delete_thread("order-1")
assert not list(reader.get_state_history(THREAD))
