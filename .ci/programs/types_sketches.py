"""redis-py: count-min sketches, top-k lists, t-digests and suggestions, in both protocols."""

import os

import redis
from redis.commands.search.suggestion import Suggestion

NODE = os.environ["NODES"].split()[0]


def count_min(cms, prefix):
    one, other = f"{prefix}:cms:1", f"{prefix}:cms:2"
    assert cms.initbydim(one, 200, 7)
    assert cms.initbyprob(other, 0.01, 0.01)
    assert cms.incrby(one, ["a", "b"], [5, 3]) == [5, 3]
    assert cms.merge(other, 1, [one], [2])
    assert cms.query(other, "a", "b", "c") == [10, 6, 0]
    assert cms.info(other)["count"] == 16


def top_k(topk, prefix):
    key = f"{prefix}:topk"
    assert topk.reserve(key, 2, 50, 4, 0.9)
    assert topk.add(key, "a", "b", "b") == [None, None, None]
    assert topk.incrby(key, ["c"], [5]) == ["a"]
    assert topk.query(key, "a", "c") == [0, 1]
    assert topk.list(key, withcount=True) == ["c", 5, "b", 2]
    assert topk.info(key)["k"] == 2


def t_digest(tdigest, prefix):
    source, key = f"{prefix}:tdigest:1", f"{prefix}:tdigest:2"
    assert tdigest.create(source, 100)
    assert tdigest.add(source, list(range(1, 11)))
    assert tdigest.merge(key, 1, source)
    assert (tdigest.min(key), tdigest.max(key)) == (1, 10)
    assert tdigest.quantile(key, 0.5, 1) == [6, 10]
    assert tdigest.cdf(key, 2.5) == [0.2]
    assert (tdigest.rank(key, 3), tdigest.revrank(key, 3)) == ([2], [7])
    assert (tdigest.byrank(key, 2), tdigest.byrevrank(key, 2)) == ([3], [8])
    assert tdigest.trimmed_mean(key, 0.1, 0.9) == 5.5
    assert tdigest.reset(key)


def suggestions(search, prefix):
    key = f"{prefix}:suggestions"
    assert search.sugadd(key, Suggestion("red shoe", 2, "7"), Suggestion("Red hat", 1)) == 2
    found = search.sugget(key, "rad", fuzzy=True, with_scores=True, with_payloads=True)
    assert [(it.string, it.payload) for it in found] == [("red shoe", "7"), ("Red hat", None)]
    assert search.sugdel(key, "red shoe") == 1
    assert search.suglen(key) == 1


for protocol in (2, 3):
    client = redis.Redis.from_url(NODE, protocol=protocol, decode_responses=True)
    count_min(client.cms(), f"resp{protocol}")
    top_k(client.topk(), f"resp{protocol}")
    t_digest(client.tdigest(), f"resp{protocol}")
    suggestions(client.ft(), f"resp{protocol}")
