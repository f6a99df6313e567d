"""The searches of search_costs.py in tantivy, as a library: without a server, and without loading rows.

The argument is the number of documents. Needs `pip install tantivy`, redis-py and NumPy.
"""

import json
import sys
import time
from itertools import islice
from typing import Any

import tantivy
from cost_table import RUN_SECONDS, VARIANTS
from search_costs import WORDS, products

# So much memory gives one segment, as after a merge.
HEAP_BYTES = 2_000_000_000


def build(documents: int) -> tantivy.Index:
    """Returns an index of the products, in memory."""
    schema = tantivy.SchemaBuilder()
    for field in "name", "text":
        schema.add_text_field(field, tokenizer_name="whitespace")
    for field in "brand", "category":
        schema.add_text_field(field, tokenizer_name="raw", index_option="basic")
    schema.add_integer_field("price", indexed=True, fast=True)
    index = tantivy.Index(schema.build())
    writer = index.writer(HEAP_BYTES, 1)
    for product in islice(products(seed=1), documents):
        writer.add_document(tantivy.Document(**json.loads(product)))
    writer.commit()
    writer.wait_merging_threads()
    index.reload()
    return index


def queries(n: int) -> dict[str, str]:
    """Returns one variant of each row's query."""
    first, second = WORDS[n], WORDS[(n + 1) % VARIANTS]
    return {
        "one tag": f"brand:b{n}",
        "tag, range, sorted": f"+category:c{n} +price:[1000 TO 50000]",
        "a rare word": WORDS[-1 - n],
        "two common words": f"+{first} +{second}",
        # tantivy's own prefix query gives all matches one score.
        "a prefix": " ".join(word for word in WORDS if word.startswith(WORDS[10 * n][:2])),
        "a phrase": f'"{first} {second}"',
        "any of three words": f"{first} {WORDS[10 + n]} {WORDS[100]}",
    }


def microseconds(index: tantivy.Index, texts: list[str], **options: Any) -> float:
    """Returns the CPU time of a search for ten rows."""
    searcher = index.searcher()
    parsed = [index.parse_query(text, ["name", "text"]) for text in texts]
    searches = 0
    start = time.process_time()
    while time.process_time() - start < RUN_SECONDS:
        for query in parsed:
            searcher.search(query, 10, **options)
        searches += len(parsed)
    return (time.process_time() - start) / searches * 1e6


def main() -> None:
    """Prints a Markdown table."""
    index = build(int(sys.argv[1]))
    print("| | with the total | without |\n|---|--:|--:|")
    for row in queries(0):
        texts = [queries(n)[row] for n in range(VARIANTS)]
        order = "price" if "sorted" in row else None
        figures = [microseconds(index, texts, count=count, order_by_field=order) for count in (True, False)]
        print(f"| {row} | {figures[0]:,.0f} µs | {figures[1]:,.0f} µs |")


if __name__ == "__main__":
    main()
