"""redis-py: time series with labels, and rules whose keys lie in different shards."""

import os

import redis

first, second, third = (redis.Redis.from_url(node) for node in os.environ["NODES"].split())
ROOMS = [f"heat:{n}" for n in range(6)]


def samples(reply):
    return [tuple(sample) for sample in reply]


for number, key in enumerate(ROOMS):
    labels = {"kind": "heat", "floor": number % 2}
    assert first.ts().create(key, retention_msecs=60_000, labels=labels, duplicate_policy="max")
    assert first.ts().create(f"{key}:sums")
    assert first.ts().createrule(key, f"{key}:sums", "sum", 10)

triples = [(key, time, time / 2) for time in (1, 5, 12) for key in ROOMS]
assert second.ts().madd(triples) == [time for _, time, _ in triples]
assert second.ts().add(ROOMS[0], 5, 4, on_duplicate="last") == 5
assert second.ts().incrby(ROOMS[0], 3, timestamp=14) == 14
assert second.ts().decrby(ROOMS[0], 1, timestamp=14) == 14
assert second.ts().add("now", "*", 1) > 1_700_000_000_000

assert tuple(third.ts().get(ROOMS[0])) == (14, 8)
assert samples(third.ts().range(ROOMS[0], "-", 12)) == [(1, 0.5), (5, 4), (12, 6)]
means = third.ts().revrange(ROOMS[0], 0, "+", aggregation_type="avg", bucket_size_msec=10)
assert samples(means) == [(10, 7), (0, 2.25)]
assert samples(third.ts().range(f"{ROOMS[0]}:sums", "-", "+", latest=True)) == [(0, 4.5), (10, 14)]
assert sorted(third.ts().queryindex(["floor=1"])) == ROOMS[1::2]
assert len(third.ts().mget(["kind=heat"], with_labels=True)) == len(ROOMS)
assert len(third.ts().mrange("-", "+", ["kind=heat"], groupby="floor", reduce="max")) == 2
assert len(third.ts().mrevrange("-", "+", ["kind=heat", "floor!=0"], count=1)) == 3

transaction = first.ts().pipeline()
for key in ROOMS:
    transaction.add(key, 20, 1).get(f"{key}:sums")
assert samples(transaction.execute()[3::2]) == [(10, 6)] * (len(ROOMS) - 1)

assert first.ts().delete(ROOMS[1], 0, 1) == 1
assert samples(second.ts().range(f"{ROOMS[1]}:sums", 0, 0)) == [(0, 2.5)]
assert first.ts().alter(ROOMS[1], labels={"kind": "air"})
assert first.ts().deleterule(ROOMS[1], f"{ROOMS[1]}:sums")
assert second.ts().queryindex(["kind=air"]) == [ROOMS[1]]
assert not second.ts().info(ROOMS[1]).rules
