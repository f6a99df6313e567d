"""`nearest_in_faiss.py [COUNT [FILE]]`: the baseline for nearest.rs. Needs faiss-cpu."""

import sys
import time

import faiss
import numpy

DIMENSIONS = 768
QUERIES = 20

count = int(sys.argv[1]) if len(sys.argv) > 1 else 100_000
shape = (QUERIES + count, DIMENSIONS)
if len(sys.argv) > 2:
    vectors = numpy.memmap(sys.argv[2], dtype="<f4", mode="r", shape=shape)
else:
    vectors = numpy.random.default_rng(1).random(shape, dtype="float32")

faiss.omp_set_num_threads(1)
for kind in faiss.IndexFlatL2, faiss.IndexFlatIP:
    index = kind(DIMENSIONS)
    index.add(vectors[QUERIES:])
    start = time.thread_time()
    for query in range(QUERIES):
        index.search(vectors[query : query + 1], 10)
    each_ms = (time.thread_time() - start) / QUERIES * 1000
    print(f"{count} x {DIMENSIONS} {kind.__name__}: a search {each_ms:.1f}ms")
