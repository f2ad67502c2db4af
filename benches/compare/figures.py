"""Checks, turns and tables. A table shows the median of the rounds and judges no figure."""

import statistics
import time
from concurrent.futures import ThreadPoolExecutor, wait

from clients import Client


def same(what, found, wanted):
    if found != wanted:
        raise AssertionError(f"{what}: found {found!r:.600}, wanted {wanted!r:.600}")


def compare(sides, rounds, measure):
    """Starts each side anew in each round. `measure` takes its servers and returns figures by name. Returns the medians."""
    results = {name: [] for name in sides}
    for turn in range(rounds):
        for name in reversed(sides) if turn % 2 else sides:
            with sides[name]() as servers:
                results[name].append(measure(servers))
    table(found := medians(results))
    return found


def slowest(servers, commands, act):
    """Repeats each command on the key `other` at each server during `act`.

    Returns the result of `act`, and the longest wait for each command in ms.
    """

    def repeat(client, command):
        longest = 0
        while True:
            start = time.monotonic()
            client(command, "other")
            longest = max(longest, time.monotonic() - start)
            if wait([work], 0.001).done:
                return longest * 1000

    clients = [(Client(server.port), command) for server in servers for command in commands]
    with ThreadPoolExecutor(len(clients) + 1) as pool:
        work = pool.submit(act)
        waits = [(command, pool.submit(repeat, client, command)) for client, command in clients]
    return work.result(), {word: max(one.result() for its, one in waits if its == word) for word in commands}


def medians(results):
    """Takes the figures of each round, by side."""
    return {
        side: {row: statistics.median(one[row] for one in found) for row in found[0]} for side, found in results.items()
    }


def table(sides):
    """Prints each side's figures as a column, with their ratios to the first. The form is that of cluster-tests/src/harness/table.rs."""
    print("| | " + " | ".join(sides) + " |\n|---|" + "--:|" * len(sides))
    for row, first in next(iter(sides.values())).items():
        values = [side[row] for side in sides.values()]
        cells = [f"{value:.{2 if value < 100 else 0}f}" for value in values]
        if first:
            cells[1:] = [f"{cell} ({value / first:.2f}x)" for cell, value in zip(cells[1:], values[1:])]
        print(f"| {row} | " + " | ".join(cells) + " |", flush=True)
