"""Django's own cache and its sessions: writes go to one node, reads to the others."""

import os

import django
from django.conf import settings
from django.http import HttpResponse
from django.urls import path

NODES = os.environ["NODES"].split()


def visits(request):
    request.session["visits"] = request.session.get("visits", 0) + 1
    return HttpResponse(str(request.session["visits"]))


def leave(request):
    request.session.flush()
    return HttpResponse("bye")


urlpatterns = [path("", visits), path("leave", leave)]

settings.configure(
    ALLOWED_HOSTS=["testserver"],
    CACHES={
        "default": {
            "BACKEND": "django.core.cache.backends.redis.RedisCache",
            # Django writes to the first and reads from the others.
            "LOCATION": NODES,
            "KEY_PREFIX": "shop",
        }
    },
    INSTALLED_APPS=["django.contrib.sessions"],
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="secret",
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
)
django.setup()

from django.core.cache import cache
from django.test import Client

products = {f"product:{number}": {"name": f"No. {number}", "price": number} for number in range(200)}
assert cache.set_many(products, timeout=60) == []
assert cache.get_many(products) == products
assert cache.get("product:7")["price"] == 7
cache.delete_many(list(products)[:100])
assert len(cache.get_many(products)) == 100

assert cache.add("visitors", 1) and not cache.add("visitors", 5)
assert [cache.incr("visitors") for _ in range(20)] == list(range(2, 22))
assert cache.get_or_set("menu", lambda: ["tea", "cake"], 60) == ["tea", "cake"]
assert cache.get("menu") == ["tea", "cake"] and cache.has_key("menu")
assert cache.touch("menu", 0) is True and cache.get("menu") is None

browsers = [Client(), Client()]
for expected in range(1, 21):
    assert [browser.get("/").content for browser in browsers] == [str(expected).encode()] * 2
browsers[0].get("/leave")
assert [browser.get("/").content for browser in browsers] == [b"1", b"21"]

cache.clear()
assert cache.get_many(products) == {}
