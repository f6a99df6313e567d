"""Runs systems in interleaved rounds, repeats disturbed rounds, and takes medians."""

import json
import math
import sys
from collections.abc import Callable, Mapping, Sequence
from statistics import median
from typing import NamedTuple

from harness import noise
from harness.session import Session

# The results of one run, by name.
Figures = Mapping[str, float]
# Measures one system once.
Run = Callable[[], Figures]

# The figures that don't depend on the clock, besides those with "cpu" in their name.
WITHOUT_CLOCK = {"busiest", "bytes", "growth", "peak"}


class Series:
    """The figures of one system in all rounds.

    Without `has_clock`, rates, latencies and durations are NaN, which a table shows as a dash.
    """

    def __init__(self, rounds: Sequence[Figures], has_clock: bool = True) -> None:
        self.rounds = rounds
        self.has_clock = has_clock

    def values(self, figure: str) -> list[float]:
        """Returns a figure of each round."""
        is_valid = self.has_clock or "cpu" in figure.lower() or figure in WITHOUT_CLOCK
        return [figures[figure] if is_valid else math.nan for figures in self.rounds]

    def median(self, figure: str) -> float:
        """Returns the median of a figure."""
        return median(self.values(figure))

    def ratios(self, other: "Series", figure: str) -> list[float]:
        """Divides a figure by the other system's, round by round. A division by 0 gives NaN."""
        pairs = zip(self.values(figure), other.values(figure), strict=True)
        return [ours / (theirs or math.nan) for ours, theirs in pairs]

    def ratio(self, other: "Series", figure: str) -> float:
        """Returns the median of the rounds' ratios, in which a drift of the machine cancels out."""
        ratios = self.ratios(other, figure)
        return math.nan if any(map(math.isnan, ratios)) else median(ratios)


class Round(NamedTuple):
    """One run of each system."""

    systems: list[Figures]
    # The first disturbance, and the first one that also spoils CPU times.
    disturbance: str | None
    cpu_disturbance: str | None


def series_of(rounds: Sequence[Round]) -> list[Series]:
    """Returns the series of each system. One disturbed round takes the clock from all."""
    has_clock = not any(it.disturbance for it in rounds)
    return [Series(of_system, has_clock) for of_system in zip(*(it.systems for it in rounds))]


def interleave(session: Session, row: str, runs: Sequence[Run], rounds: int = 3) -> list[Series]:
    """Measures each system once per round, in the order A B, B A, and so on.

    A disturbed round is repeated, up to twice as many rounds in all. If too few rounds were quiet,
    only CPU times count. If those are disturbed too, the table gets a caveat.
    """
    wanted = session.options.rounds or session.size(rounds, 1)
    probes = probes_of(session)
    done: list[Round] = []
    for turn in range(2 * wanted):
        done.append(measure_round(session, row, runs, probes, is_reversed=turn % 2 == 1))
        quiet = [it for it in done if not it.disturbance]
        if len(quiet) == wanted:
            return series_of(quiet)
        for_cpu = [it for it in done if not it.cpu_disturbance]
        # The remaining rounds can't make up for so many disturbed ones.
        if len(done) - len(quiet) > wanted and len(for_cpu) >= wanted:
            return series_of(for_cpu)
    reasons = [it.cpu_disturbance for it in done if it.cpu_disturbance]
    counts = f"{len(reasons)} of {len(done)} rounds"
    session.caveats.append(f"{row}: {counts} were disturbed; the first: {reasons[0]}")
    return series_of(done)


def once(session: Session, row: str, runs: Sequence[Run]) -> list[Series]:
    """Measures a step that can't be repeated, such as a first load."""
    only = measure_round(session, row, runs, probes_of(session), is_reversed=False)
    if only.cpu_disturbance:
        session.caveats.append(f"{row}: {only.cpu_disturbance}")
    return series_of([only])


def probes_of(session: Session) -> noise.Probes | None:
    """Returns new probes for a row, unless the options turn them off."""
    options = session.options
    return None if options.no_gate or options.smallest else noise.Probes(session.disk)


def measure_round(
    session: Session, row: str, runs: Sequence[Run], probes: noise.Probes | None, is_reversed: bool
) -> Round:
    """Runs each system once. Without probes, only the hypervisor can disturb the round."""
    step = -1 if is_reversed else 1
    figures = []
    # The disturbances of the clock alone, and those of CPU times too.
    of_clock = []
    of_cpu = [probes.take()] if probes else []
    for run in runs[::step]:
        before = noise.Ticks.now()
        figures.append(run())
        after = noise.Ticks.now()
        if not session.options.smallest:
            of_clock.append(noise.steal(before, after))
            of_cpu.append(noise.steal(before, after, noise.STEAL_PERCENT_MAX_FOR_CPU))
        if probes:
            of_cpu += [noise.foreign_load(before, after), probes.take()]
    reasons = (next(filter(None, it), None) for it in (of_cpu + of_clock, of_cpu))
    result = Round(figures[::step], *reasons)
    record(session, row, result)
    return result


def record(session: Session, row: str, result: Round) -> None:
    """Appends a round to `rounds.jsonl`, which keeps the figures if the table fails later."""
    with (session.work / "rounds.jsonl").open("a") as file:
        print(json.dumps({"row": row, **result._asdict()}), file=file)
    if result.disturbance:
        print(f"{row}: {result.disturbance}", file=sys.stderr)
