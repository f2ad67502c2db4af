"""The Celery application that the workers and their caller share.

Invariant: only the places of broker and results are configured, and how soon a dead worker's task is given back.
"""

import os
import time

from celery import Celery
from servers import NODES

place = "redis://{}:{}/0".format(*NODES[0])
app = Celery("tasks", broker=place, backend=place)
# By default, a task is given back after an hour, which no test waits for.
app.conf.broker_transport_options = {"visibility_timeout": 5, "unacked_restore_interval": 1, "unacked_restore_throttle": 1}


@app.task
def add(a, b):
    return a + b


@app.task
def total(numbers):
    return sum(numbers)


@app.task(bind=True, max_retries=3)
def third_time(self):
    if self.request.retries < 2:
        raise self.retry(countdown=0.1)
    return self.request.retries


@app.task
def fail():
    raise ValueError("as asked")


@app.task(acks_late=True)
def hang_first(file):
    """The first worker that takes this task tells its process, and never ends."""
    try:
        with open(file, "x", encoding="ascii") as first:
            first.write(str(os.getpid()))
    except FileExistsError:
        return os.getpid()
    while True:
        time.sleep(1)
