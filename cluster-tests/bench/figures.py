"""Checks, turns and tables. A table shows the median of the rounds and judges no figure."""
import statistics


def same(what, found, wanted):
    if found != wanted:
        raise AssertionError(f"{what}: found {found!r:.600}, wanted {wanted!r:.600}")


def compare(sides, rounds, measure):
    """Starts each side anew in each round. `measure` takes its servers and returns figures by name."""
    results = {name: [] for name in sides}
    for turn in range(rounds):
        for name in reversed(sides) if turn % 2 else sides:
            with sides[name]() as servers:
                results[name].append(measure(servers))
    print(" " * 44 + "".join(f"{name:>23}" for name in sides))
    for row in next(iter(results.values()))[0]:
        medians = [statistics.median(one[row] for one in side) for side in results.values()]
        cells = [f"{median:,.1f}".removesuffix(".0") for median in medians]
        if medians[0]:
            cells[1:] = [f"{cell} ({median / medians[0]:.2f}x)" for cell, median in zip(cells[1:], medians[1:])]
        print(f"{row:44}" + "".join(f"{cell:>23}" for cell in cells), flush=True)
