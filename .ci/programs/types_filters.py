"""redis-py: Bloom and cuckoo filters, also in a transaction, in a script and as chunks."""

import os

import redis

first, second, third = (redis.Redis.from_url(node) for node in os.environ["NODES"].split())
ITEMS = [f"item-{n}" for n in range(500)]


def copy_by_chunks(commands, source, target):
    cursor, chunk = commands.scandump(source, 0)
    while cursor:
        commands.loadchunk(target, cursor, chunk)
        cursor, chunk = commands.scandump(source, cursor)


assert first.bf().create("bloom", 0.0001, 100, expansion=4)
assert first.bf().madd("bloom", *ITEMS) == [1] * len(ITEMS)
assert second.bf().add("bloom", ITEMS[0]) == 0
assert second.bf().insert("bloom", ["new"], noCreate=True) == [1]
assert third.bf().exists("bloom", "new") == 1
assert third.bf().card("bloom") == len(ITEMS) + 1
info = third.bf().info("bloom")
assert (info.capacity, info.filterNum, info.expansionRate) == (2100, 3, 4)
copy_by_chunks(first.bf(), "bloom", "bloom:copy")
assert second.bf().mexists("bloom:copy", *ITEMS, "other") == [1] * len(ITEMS) + [0]

assert first.cf().create("cuckoo", 256, expansion=2, bucket_size=4, max_iterations=50)
assert first.cf().insert("cuckoo", ITEMS) == [1] * len(ITEMS)
assert second.cf().addnx("cuckoo", ITEMS[0]) == 0
assert second.cf().add("cuckoo", ITEMS[0]) == 1
assert third.cf().count("cuckoo", ITEMS[0]) >= 2
assert third.cf().delete("cuckoo", ITEMS[0]) == 1
assert third.cf().insertnx("cuckoo", ITEMS[:2]) == [0, 0]
assert first.cf().info("cuckoo").insertedNum == len(ITEMS)
copy_by_chunks(first.cf(), "cuckoo", "cuckoo:copy")
assert second.cf().mexists("cuckoo:copy", *ITEMS) == [1] * len(ITEMS)

transaction = first.pipeline()
transaction.bf().add("bloom", "both")
transaction.cf().add("cuckoo:new", "both")
assert transaction.execute() == [1, 1]

SCRIPT = "return {redis.call('BF.ADD', KEYS[1], ARGV[1]), redis.call('CF.DEL', KEYS[2], ARGV[1])}"
assert second.eval(SCRIPT, 2, "bloom", "cuckoo:new", "both") == [0, 1]
