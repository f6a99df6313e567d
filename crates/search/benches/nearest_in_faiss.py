"""The baseline for the vector search in speed.rs. Needs `pip install faiss-cpu`."""

import time

import faiss
import numpy

ROUNDS = 80

faiss.omp_set_num_threads(1)
vectors = numpy.random.default_rng(1).random((100_001, 768), dtype="float32")
for kind in faiss.IndexFlatL2, faiss.IndexFlatIP:
    index = kind(768)
    index.add(vectors[1:])
    start = time.process_time()
    for _ in range(ROUNDS):
        index.search(vectors[:1], 10)
    each_ms = (time.process_time() - start) / ROUNDS * 1000
    print(f"10 nearest of 100,000 x 768, {kind.__name__}: {each_ms:.1f}ms")
