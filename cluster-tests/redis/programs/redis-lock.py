"""redis-py's Lock: threads change one value that nothing else guards, also while the leader dies.

Invariant: no change is lost, so that no two threads ever held the lock together.
"""

import threading

import redis
from redis.exceptions import LockError, LockNotOwnedError
from servers import again, connect, leader_dies, until

CHANGES = 15


def rules(client):
    lock = client.lock("lock", timeout=5)
    assert lock.acquire() and lock.locked() and lock.owned()
    other = connect().lock("lock", timeout=5)
    assert not other.acquire(blocking=False)
    assert lock.extend(10) and 5_000 < client.pttl("lock") <= 15_000
    assert lock.reacquire() and client.pttl("lock") <= 5_000
    lock.release()
    assert not lock.locked()

    # A lock that expired is no longer its owner's.
    short = client.lock("lock", timeout=0.2)
    assert short.acquire()
    assert other.acquire(blocking_timeout=5)
    try:
        short.release()
        raise AssertionError("an expired lock was released")
    except LockNotOwnedError:
        pass
    assert other.owned()
    other.release()


def change(state, client):
    while state["changes"] < state["enough"]:
        lock = client.lock("value:lock", timeout=3)
        try:
            if not lock.acquire(blocking_timeout=20):
                continue
        except redis.ConnectionError:
            # Perhaps it is held all the same; then it expires.
            continue
        state["holders"] += 1
        assert state["holders"] == 1, "two threads hold the lock"
        value = int(again(lambda: client.get("value")))
        again(lambda: client.set("value", value + 1))
        state["changes"] += 1
        state["holders"] -= 1
        try:
            lock.release()
        except (LockError, redis.ConnectionError):
            # Under way at the death: sent again, it finds nothing to release.
            assert state["has_died"]


def main():
    client = connect()
    rules(client)
    client.set("value", 0)
    state = {"changes": 0, "holders": 0, "enough": 10_000, "has_died": False}
    threads = [threading.Thread(target=change, args=(state, connect()), daemon=True) for _ in range(3)]
    for thread in threads:
        thread.start()
    until("changes", lambda: state["changes"] >= CHANGES)
    state["has_died"] = leader_dies()
    state["enough"] = state["changes"] + CHANGES
    for thread in threads:
        thread.join(40)
        assert not thread.is_alive(), "a thread waits for ever"
    assert int(again(lambda: client.get("value"))) == state["changes"]


main()
