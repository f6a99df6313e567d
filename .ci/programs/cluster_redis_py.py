"""redis-py's cluster client: the commands that it sends to every primary, one after the other."""

import os

import redis
from redis.cluster import RedisCluster

SHOP = "#!lua name=shop\nredis.register_function('price', function() return 1 end)"
ALL = {"target_nodes": RedisCluster.ALL_NODES}
PRIMARIES = {"target_nodes": RedisCluster.PRIMARIES}

cluster = RedisCluster.from_url(os.environ["NODES"].split()[0])
assert len(cluster.get_primaries()) > 1


def refusal(call, *arguments):
    try:
        call(*arguments)
    except redis.ResponseError as error:
        return str(error)
    raise AssertionError(f"{call.__name__} has succeeded")


cluster.function_flush()
assert "not found" in refusal(cluster.function_delete, "shop")
assert set(cluster.function_load(SHOP).values()) == {b"shop"}
assert "already exists" in refusal(cluster.function_load, SHOP)
assert "already exists" in refusal(cluster.function_load, SHOP.replace("return 1", "return 2"))
dump = cluster.function_dump()
cluster.function_delete("shop")
assert "not found" in refusal(cluster.function_delete, "shop")
cluster.function_restore(dump)
assert "already exists" in refusal(cluster.function_restore, dump)
assert cluster.fcall("price", 1, "tea") == 1
cluster.function_flush()

script = cluster.script_load("return 1")
assert cluster.script_exists(script) == [True]
cluster.script_flush()
assert cluster.script_exists(script) == [False]

cluster.execute_command("ACL SETUSER", "ann", "on", ">old", **ALL)
cluster.execute_command("ACL SETUSER", "ann", ">new", "<old", **ALL)
assert set(cluster.acl_deluser("ann", **ALL).values()) == {1}

keys = [f"key:{number}".encode() for number in range(30)]
for key in keys:
    cluster.set(key, 1)
assert cluster.dbsize(**PRIMARIES) == len(keys)
assert sorted(cluster.keys(**PRIMARIES)) == sorted(keys)
cluster.flushall()
assert cluster.dbsize(**PRIMARIES) == 0
