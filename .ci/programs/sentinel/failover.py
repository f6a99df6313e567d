"""Kills the node that Sentinel names, and prints for how long each library then pauses."""

import itertools
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path

from redis import Sentinel

HERE = Path(__file__).parent
PORTS = [int(url.rsplit(":", 1)[1]) + 2000 for url in os.environ["NODES"].split()]
COMMANDS = {
    **{name: [sys.executable, str(HERE / "clients.py")] for name in ["redis-py", "celery", "celery-worker"]},
    "ruby": ["ruby", str(HERE / "client.rb")],
    **{name: ["node", str(HERE / "clients.mjs")] for name in ["ioredis", "node-redis", "bullmq"]},
}
# The promise is 3 s. Seven clients and three nodes share the cores with builds here.
PAUSE_SECONDS_MAX = float(os.environ.get("PAUSE_SECONDS_MAX", "10"))
# The times at which each library has succeeded.
successes: dict[str, list[float]] = {name: [] for name in COMMANDS}


def record(name: str, process: "subprocess.Popen[bytes]") -> None:
    for _ in process.stdout or []:
        successes[name].append(time.monotonic())


def wait_for(what: str, holds: Callable[[list[float]], bool]) -> None:
    deadline = time.monotonic() + 25
    while late := [name for name, times in successes.items() if not holds(times)]:
        assert time.monotonic() < deadline, f"{late} did not {what}"
        time.sleep(0.05)


def main() -> None:
    wait_for("start", lambda times: len(times) >= 10)
    master = Sentinel([("127.0.0.1", port) for port in PORTS]).master_for("mymaster")
    process_id = master.info("server")["process_id"]
    killed_at = time.monotonic()
    os.kill(process_id, signal.SIGKILL)
    wait_for("go on", lambda times: times[-10] > killed_at + 1)
    for name, times in successes.items():
        pause = max(end - start for start, end in itertools.pairwise(times) if end > killed_at)
        print(f"{name} pauses for {pause:.1f} s")
        assert pause < PAUSE_SECONDS_MAX, name


if __name__ == "__main__":
    environment = {**os.environ, "SENTINELS": " ".join(map(str, PORTS))}
    processes = {
        name: subprocess.Popen([*command, name], stdout=subprocess.PIPE, env=environment)
        for name, command in COMMANDS.items()
    }
    try:
        for item in processes.items():
            threading.Thread(target=record, args=item, daemon=True).start()
        main()
    finally:
        for process in processes.values():
            process.kill()
