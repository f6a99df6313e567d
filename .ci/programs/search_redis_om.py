"""redis-om: models in hashes and in JSON, found by tags, ranges, words and vectors."""

import math
import os
import random
import struct

import redis
from redis_om import (
    Field,
    HashModel,
    JsonModel,
    KNNExpression,
    Migrator,
    VectorFieldOptions,
)

NODES = [redis.Redis.from_url(node, decode_responses=True) for node in os.environ["NODES"].split()]
DIMENSIONS = 8
VECTORS = VectorFieldOptions.flat(
    type=VectorFieldOptions.TYPE.FLOAT32,
    dimension=DIMENSIONS,
    distance_metric=VectorFieldOptions.DISTANCE_METRIC.L2,
)


class Customer(HashModel, index=True):
    email: str = Field(index=True)
    age: int = Field(index=True, sortable=True)

    class Meta:
        database = NODES[0]


class Product(JsonModel, index=True):
    title: str = Field(index=True, full_text_search=True)
    price: int = Field(index=True, sortable=True)
    colors: list[str] = Field(index=True)
    embedding: list[float] = Field(index=True, vector_options=VECTORS)
    distance: float | None = Field(None, index=False)

    class Meta:
        database = NODES[1]


def vector(seed):
    source = random.Random(seed)
    return [source.random() for _ in range(DIMENSIONS)]


def prices(query):
    return [product.price for product in query.all()]


Migrator().run()
for n in range(30):
    Customer(email=f"user-{n}@example.com", age=20 + n).save()
    title = "Running shoes" if n % 10 == 0 else "Warm hat"
    Product(title=title, price=n, colors=["black", ["red", "blue"][n % 2]], embedding=vector(n)).save()

assert Customer.find(Customer.email == "user-7@example.com").first().age == 27
assert Customer.find((Customer.age < 22) | ~(Customer.age < 47)).count() == 5
assert prices(Product.find(Product.title % "run").sort_by("-price")) == [20, 10, 0]
blue = Product.find((Product.colors << ["blue"]) & (Product.price > 24))
assert prices(blue.sort_by("price")) == [25, 27, 29]

wanted = vector("wanted")
nearest = KNNExpression(
    k=3,
    vector_field=Product.embedding,
    score_field=Product.distance,
    reference_vector=struct.pack(f"<{DIMENSIONS}f", *wanted),
)
exact = sorted(range(15), key=lambda n: math.dist(vector(n), wanted))[:3]
assert prices(Product.find(Product.price < 15, knn=nearest)) == exact

Product.find(Product.price == 3).first().update(price=100)
Product.find(Product.price < 29).delete()
assert prices(Product.find().sort_by("price")) == [29, 100]
assert NODES[2].ft(Product.Meta.index_name).search("*").total == 2
