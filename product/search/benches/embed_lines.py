"""`embed_lines.py COUNT FILE < TEXT`: writes embeddings of real text, for nearest.rs.

Each distinct line with four or more known words becomes the mean of BERT's vectors for its words,
scaled to length 1. The lines are shuffled. Needs `pip install huggingface_hub safetensors numpy`.
"""

import random
import re
import sys

import numpy
from huggingface_hub import hf_hub_download
from safetensors import safe_open

MODEL = "google-bert/bert-base-uncased"
QUERIES = 20
WORDS_MIN = 4

with safe_open(hf_hub_download(MODEL, "model.safetensors"), "numpy") as model:
    word_vectors = model.get_tensor("bert.embeddings.word_embeddings.weight")
with open(hf_hub_download(MODEL, "vocab.txt"), "rb") as vocabulary:
    ids = {word.strip(): position for position, word in enumerate(vocabulary)}

distinct = set()
for line in sys.stdin.buffer:
    words = [ids[word] for word in re.findall(rb"[a-z]+|[0-9]+", line.lower()) if word in ids]
    if len(words) >= WORDS_MIN:
        distinct.add(tuple(sorted(words)))

with open(sys.argv[2], "wb") as file:
    for words in random.Random(1).sample(sorted(distinct), QUERIES + int(sys.argv[1])):
        total = word_vectors.take(words, axis=0).sum(axis=0)
        file.write((total / numpy.linalg.norm(total)).astype("<f4").tobytes())
