"""The CPU time of finding the ten nearest vectors, by the search crate's benchmark and by faiss.

The rows of embeddings need `--embeddings FILE`, which product/search/benches/embed_lines.py writes.
"""

import re
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from harness.markdown import header, row, tenths, times, whole
from harness.rounds import Figures, interleave
from harness.session import ROOT, Session, run

BENCH = ("cargo", "bench", "--quiet", "--package", "flotilla-search", "--bench", "nearest")
FAISS = ROOT / "product/search/benches/nearest_in_faiss.py"
# The index of faiss that does the work of each metric.
FAISS_INDEXES = {"COSINE": "IndexFlatIP", "L2": "IndexFlatL2"}
MILLISECONDS = {"s": 1e3, "ms": 1, "µs": 1e-3, "ns": 1e-6}
# Whether the vectors are embeddings, their type and their metric.
ROWS = {
    "embeddings, `FLOAT32`, `COSINE`": (True, "FLOAT32", "COSINE"),
    "embeddings, `FLOAT16`, `COSINE`": (True, "FLOAT16", "COSINE"),
    "uniformly random, `FLOAT32`, `L2`": (False, "FLOAT32", "L2"),
}


def table(session: Session) -> Iterator[str]:
    """Builds the benchmark, and runs it next to faiss."""
    run(*BENCH, "--no-run", cwd=ROOT)
    count = session.size(1_000_000, 1_000)
    embeddings = session.options.embeddings
    columns = ("a search", "× faiss", "of that in the shard", "the build", "index bytes a vector")
    yield header("vectors", *columns)
    for name, (is_embedded, element, metric) in session.selected(ROWS):
        if is_embedded and embeddings is None:
            session.caveats.append(f"{name}: not measured, since --embeddings names no file")
            continue
        source: list[int | Path] = [count, embeddings.resolve()] if is_embedded else [count]
        runs = [partial(in_crate, source, element, metric), partial(in_faiss, source, metric)]
        ours, theirs = interleave(session, name, runs, rounds=1)
        search = whole(ours.median("cpu"), "ms")
        ratio = times(ours.ratio(theirs, "cpu"))
        in_shard = tenths(ours.median("shard_cpu"), "ms")
        build = whole(ours.median("build_cpu") / 1000, "s")
        yield row(name, search, ratio, in_shard, build, whole(ours.median("bytes")))


def in_crate(source: list[int | Path], element: str, metric: str) -> Figures:
    """Runs the benchmark, and returns its CPU times in ms and the index's bytes for one vector."""
    output = run(*BENCH, "--", *source, f"{element}:{metric}", cwd=ROOT)
    durations = re.findall(r"([\d.]+)([nµm]?s)\b", output)
    search, in_shard, build = (float(number) * MILLISECONDS[unit] for number, unit in durations)
    [size] = re.findall(r"(\d+) bytes a vector", output)
    return {"cpu": search, "shard_cpu": in_shard, "build_cpu": build, "bytes": int(size)}


def in_faiss(source: list[int | Path], metric: str) -> Figures:
    """Returns the CPU time of a search in faiss, in ms."""
    output = run(sys.executable, FAISS, *source)
    [search] = re.findall(rf"{FAISS_INDEXES[metric]}: a search ([\d.]+)ms", output)
    return {"cpu": float(search)}
