"""pytest-redis starts the `redis-server` that it finds in PATH, which is a link to Flotilla."""

import os
import sys
import tempfile

import pytest


def test_the_fixture_talks_to_flotilla(redisdb):
    assert "flotilla_version" in redisdb.info()
    assert redisdb.set("greeting", "hello")
    assert redisdb.get("greeting") == b"hello"


def test_each_test_begins_without_keys(redisdb):
    assert redisdb.dbsize() == 0


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as links:
        os.symlink(os.environ["FLOTILLA"], f"{links}/redis-server")
        os.environ["PATH"] = f"{links}:{os.environ['PATH']}"
        sys.exit(pytest.main(["-p", "no:cacheprovider", __file__]))
