"""Celery with workers and results: chains, groups, chords, retries, errors, and the task of a killed worker.

Invariant: each task gives its result, also those that were under way when the leader died.
"""

import os
import signal
import subprocess
import sys
import tempfile
import time

from celery import chain, chord, group
from servers import leader_dies, until
from tasks import add, app, fail, hang_first, third_time, total


def worker(name):
    """A worker in a group of its own, so that its death takes its children along."""
    line = [sys.executable, "-m", "celery", "-A", "tasks", "worker", "-n", f"{name}@here", "-c", "2", "-l", "WARNING"]
    return subprocess.Popen(line, start_new_session=True, stdout=sys.stderr, stdin=subprocess.DEVNULL)


def kill(process):
    os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def pid_in(file):
    """The process that has written its number there, if one has."""
    return os.path.exists(file) and int(open(file, encoding="ascii").read() or 0)


def main():
    # Whoever ends this program ends its workers, too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    workers = [worker("one"), worker("two")]
    try:
        assert add.delay(1, 2).get(timeout=30) == 3
        assert chain(add.s(1, 2), add.s(3), add.s(4))().get(timeout=30) == 10
        assert group(add.s(n, n) for n in range(20))().get(timeout=30) == [2 * n for n in range(20)]
        assert chord((add.s(n, 1) for n in range(10)), total.s())().get(timeout=30) == 55
        assert third_time.delay().get(timeout=30) == 2
        result = fail.delay()
        assert str(result.get(timeout=30, propagate=False)) == "as asked" and result.state == "FAILURE"
        begin = time.monotonic()
        assert add.apply_async((5, 6), countdown=1).get(timeout=30) == 11
        assert time.monotonic() - begin >= 0.9
        until("both workers", lambda: len(app.control.ping(timeout=0.5)) == 2)

        # A worker dies at its task.
        with tempfile.TemporaryDirectory() as folder:
            file = os.path.join(folder, "taken")
            result = hang_first.delay(file)
            group_id = os.getpgid(until("a task at work", lambda: pid_in(file)))
            [victim] = [process for process in workers if process.pid == group_id]
            killed = time.monotonic()
            kill(victim)
            workers.remove(victim)
            assert result.get(timeout=60) > 0
            print(f"figure the task of a killed worker is done elsewhere after {time.monotonic() - killed:.0f} s")

        # The leader dies while a chord is at work.
        begun = chord((add.s(n, 1) for n in range(100)), total.s())()
        leader_dies()
        assert begun.get(timeout=60) == 5050
        assert chain(add.s(1, 2), add.s(3))().get(timeout=60) == 6
    finally:
        for process in workers:
            kill(process)


main()
