"""django-redis as the cache of a site: values, counters, times, patterns and lock().

Invariant: only the place of the server is configured; with several nodes, by the Sentinel settings of its manual.
"""

import threading

from django.conf import settings
from servers import NODES, SENTINELS, leader_dies, until

cache_settings = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": "redis://{}:{}/1".format(*NODES[0])}
more = {}
if SENTINELS:
    cache_settings["LOCATION"] = "redis://mymaster/1"
    cache_settings["OPTIONS"] = {"CLIENT_CLASS": "django_redis.client.SentinelClient", "SENTINELS": SENTINELS}
    more["DJANGO_REDIS_CONNECTION_FACTORY"] = "django_redis.pool.SentinelConnectionFactory"
settings.configure(CACHES={"default": cache_settings}, **more)

from django.core.cache import cache  # noqa: E402, the settings come first
from django_redis.exceptions import ConnectionInterrupted  # noqa: E402


def again(call):
    """A site shows a page without its cache, and asks it again for the next one."""
    try:
        return call() or True
    except ConnectionInterrupted:
        return None


def main():
    cache.set("page", {"title": "home", "views": [1, 2]}, timeout=100)
    assert cache.get("page") == {"title": "home", "views": [1, 2]}
    assert cache.get("none", "default") == "default"
    assert 0 < cache.ttl("page") <= 100
    assert cache.touch("page", 200) and cache.ttl("page") > 100
    assert not cache.touch("none", 200)
    assert cache.add("page", "other") is False
    assert cache.get_or_set("made", lambda: "once") == "once"

    cache.set("views", 5)
    assert (cache.incr("views"), cache.decr("views", 3)) == (6, 3)
    try:
        cache.incr("none")
        raise AssertionError("a counter that is not there was counted")
    except ValueError:
        pass

    cache.set_many({f"user:{n}": n for n in range(50)})
    assert cache.get_many(["user:1", "user:2", "user:x"]) == {"user:1": 1, "user:2": 2}
    assert sorted(cache.keys("user:4?")) == [f"user:{n}" for n in range(40, 50)]
    assert cache.delete_pattern("user:*") == 50
    assert cache.delete("made") and not cache.has_key("made")

    # Threads change a value under a lock, also while the leader dies.
    state = {"changes": 0, "enough": 10_000}
    cache.set("value", 0, timeout=None)

    def change():
        while state["changes"] < state["enough"]:
            try:
                with cache.lock("value:lock", timeout=3):
                    value = cache.get("value")
                    until("writing", lambda: again(lambda: cache.set("value", value + 1, timeout=None)))
                    state["changes"] += 1
            except Exception as error:
                # At the death of its node a client has an error; the lock expires then.
                assert state.get("has_died"), error

    threads = [threading.Thread(target=change, daemon=True) for _ in range(3)]
    for thread in threads:
        thread.start()
    until("changes", lambda: state["changes"] >= 10)
    state["has_died"] = leader_dies()
    state["enough"] = state["changes"] + 10
    for thread in threads:
        thread.join(30)
        assert not thread.is_alive(), "a thread waits for ever"
    assert cache.get("value") == state["changes"]
    assert cache.get("page")["title"] == "home"
    cache.clear()
    assert cache.get("page") is None


main()
