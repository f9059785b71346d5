"""Libraries of Python, at their defaults, against the servers in MEMBERS."""
import os
import unittest
from concurrent.futures import ThreadPoolExecutor

import cachelib
import django.conf
import limits
import limits.storage
import limits.strategies
import redis

URLS = ["redis://" + addr for addr in os.environ["MEMBERS"].split()]


def at_each(clients, n, call):
    """Calls call n times with each client, all at once, and gives the results."""
    with ThreadPoolExecutor(n * len(clients)) as pool:
        return list(pool.map(call, n * clients))


class Libraries(unittest.TestCase):
    def test_lock_of_redis_py(self):
        clients = [redis.Redis.from_url(url) for url in URLS]

        def count(client):
            with client.lock("py:lock", timeout=600):
                client.set("py:n", int(client.get("py:n") or 0) + 1)

        at_each(clients, 4, count)
        self.assertEqual(clients[0].get("py:n"), b"12")
        lock = clients[0].lock("py:lock", timeout=600)
        self.assertTrue(lock.acquire() and lock.owned() and lock.reacquire() and lock.extend(6000))
        self.assertGreater(clients[1].ttl("py:lock"), 6000)
        self.assertFalse(clients[2].lock("py:lock").acquire(blocking=False))
        clients[1].delete("py:lock")
        self.assertRaises(redis.exceptions.LockNotOwnedError, lock.release)

    def test_hashes_of_redis_py(self):
        clients = [redis.Redis.from_url(url) for url in URLS]
        clients[0].pipeline().hset("py:cart", mapping={"owner": "ada", "milk": 1}).expire("py:cart", 600).execute()
        at_each(clients, 4, lambda client: client.hincrby("py:cart", "milk"))
        self.assertEqual(clients[1].hgetall("py:cart"), {b"owner": b"ada", b"milk": b"13"})
        self.assertEqual(dict(clients[2].hscan_iter("py:cart", match="m*")), {b"milk": b"13"})

    def test_sessions_of_django(self):
        django.conf.settings.configure(
            SECRET_KEY="for this test",
            CACHES={"default": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URLS}},
        )
        from django.contrib.sessions.backends.base import CreateError, UpdateError
        from django.contrib.sessions.backends.cache import SessionStore

        session = SessionStore()
        session["user"] = "ada"
        session.save()
        session.cycle_key()
        same = SessionStore(session.session_key)
        self.assertEqual(same["user"], "ada")
        self.assertRaises(CreateError, same.save, must_create=True)
        session.flush()
        self.assertRaises(UpdateError, same.save)

    def test_cachelib(self):
        caches = [cachelib.RedisCache(redis.Redis.from_url(url), key_prefix="py:cache:") for url in URLS]
        self.assertEqual(sum(at_each(caches, 4, lambda cache: cache.add("a", [1]))), 1)
        self.assertEqual(caches[0].set_many({"b": "x", "c": 1}), ["b", "c"])
        self.assertEqual(caches[1].inc("n", 3), 3)
        self.assertEqual(caches[2].get_many("a", "b", "n", "none"), [[1], "x", 3, None])
        self.assertTrue(caches[0].delete("a") and caches[1].clear())
        self.assertFalse(caches[2].has("b"))

    def test_fixed_window_of_limits(self):
        storages = [limits.storage.storage_from_string(url) for url in URLS]  # a limiter does not keep its own alive
        limiters = [limits.strategies.FixedWindowRateLimiter(storage) for storage in storages]
        limit = limits.parse("10/hour")
        self.assertEqual(sum(at_each(limiters, 10, lambda limiter: limiter.hit(limit, "py"))), 10)
        self.assertFalse(limiters[0].test(limit, "py"))
        limiters[1].clear(limit, "py")
        self.assertEqual(limiters[2].get_window_stats(limit, "py")[1], 10)


if __name__ == "__main__":
    unittest.main()
