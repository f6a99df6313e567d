"""Works through Sentinel with the library that the argument names, and prints a line per success."""

import os
import sys
import time

from celery import Celery
from kombu.exceptions import OperationalError
from redis import RedisError, Sentinel

PORTS = [int(port) for port in os.environ["SENTINELS"].split()]

app = Celery("mail", broker=";".join(f"sentinel://127.0.0.1:{port}" for port in PORTS))
app.conf.broker_transport_options = {"master_name": "mymaster"}
app.conf.worker_redirect_stdouts = False


@app.task(name="send")
def send() -> None:
    print("sent", flush=True)


def main(library: str) -> None:
    if library == "celery-worker":
        app.worker_main(["--quiet", "worker", "--pool=solo", "--without-mingle", "--without-gossip"])
    client = Sentinel([("127.0.0.1", port) for port in PORTS]).master_for("mymaster")
    while True:
        try:
            print(send.delay() if library == "celery" else client.incr("redis-py"), flush=True)
        except (RedisError, OperationalError) as error:
            print(error, file=sys.stderr)
        time.sleep(0.05)


if __name__ == "__main__":
    main(sys.argv[1])
