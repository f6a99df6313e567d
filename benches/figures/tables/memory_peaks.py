"""The peak resident size of the fullest node, by the end-to-end tests that also bound it."""

import json
import os
import re
import subprocess
from collections.abc import Iterator

from harness.markdown import header, row, whole
from harness.session import ROOT, Failure, Session, run

# A single package would get other features, and so a build of its own.
TESTS = ("cargo", "test", "--quiet", "--workspace", "--test", "e2e", "--")
# The limit of each case, and its test in product/flotilla/tests/e2e/memory/sizing.rs.
CASES = {
    "477 MiB in values of 2,000 bytes, overwritten twice; then a restart and a new replica": (
        "ample",
        "peak_stays_near_data_far_below_limit_at_full_size",
    ),
    "data at 80 % is overwritten beside a split, a new replica, a backup, a restore "
    "and an import": (
        "512 MiB",
        "sizing_rule_holds_at_full_size",
    ),
    "a cache whose values grow from 100 bytes to 100 kB, and a tenth of each size stay": (
        "256 MiB",
        "limit_holds_when_values_change_their_sizes_at_full_size",
    ),
}
SMALLEST_CASES = {
    "data at 80 % is overwritten": ("128 MiB", "sizing_rule_holds_and_evicts_nothing")
}


def table(session: Session) -> Iterator[str]:
    """Runs each test once, and takes the highest peak that it prints."""
    environment = {**os.environ, "FLOTILLA": session.flotilla}
    yield header("case", "limit", "peak")
    for name, (limit, test) in session.selected(session.size(CASES, SMALLEST_CASES)):
        flags = ("--ignored", "--nocapture", "--exact", f"memory::sizing::{test}")
        output = run(*TESTS, *flags, cwd=ROOT, env=environment, stderr=subprocess.STDOUT)
        lists = re.findall(r"peaks of (\[.*?\]) MiB", output)
        if not lists:
            raise Failure(f"the test {test} does not exist, or prints no peaks")
        yield row(name, limit, whole(max(max(json.loads(peaks)) for peaks in lists), "MiB"))
