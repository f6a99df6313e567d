"""Runs systems in interleaved rounds, repeats disturbed rounds, and takes medians."""

import json
import math
import sys
from collections.abc import Callable, Mapping, Sequence
from statistics import median

from harness import noise
from harness.session import Session

# The results of one run, by name.
Figures = Mapping[str, float]
# Measures one system once.
Run = Callable[[], Figures]


class Series:
    """The figures of one system in all rounds."""

    def __init__(self, rounds: Sequence[Figures]) -> None:
        self.rounds = rounds

    def median(self, figure: str) -> float:
        """Returns the median of a figure."""
        return median(figures[figure] for figures in self.rounds)

    def ratios(self, other: "Series", figure: str) -> list[float]:
        """Divides a figure by the other system's, round by round. A division by 0 gives NaN."""
        pairs = zip(self.rounds, other.rounds, strict=True)
        return [ours[figure] / (theirs[figure] or math.nan) for ours, theirs in pairs]

    def ratio(self, other: "Series", figure: str) -> float:
        """Returns the median of the rounds' ratios, in which a drift of the machine cancels out."""
        ratios = self.ratios(other, figure)
        return math.nan if any(map(math.isnan, ratios)) else median(ratios)


def interleave(session: Session, row: str, runs: Sequence[Run], rounds: int = 3) -> list[Series]:
    """Measures each system once per round, in the order A B, B A, and so on.

    A disturbed round is repeated, up to twice as many rounds in all. If too few rounds were quiet,
    all rounds count, and the table gets a caveat.
    """
    options = session.options
    wanted = options.rounds or session.size(rounds, 1)
    is_gated = not (options.no_gate or options.smallest)
    probes = noise.Probes(session.disk) if is_gated else None
    quiet: list[list[Figures]] = []
    disturbed: list[list[Figures]] = []
    reasons = []
    for turn in range(2 * wanted):
        figures, reason = measure_round(runs, probes, is_reversed=turn % 2 == 1)
        record(session, row, figures, reason)
        if reason is None or options.smallest:
            quiet.append(figures)
        else:
            print(f"{row}, round {turn + 1}: {reason}", file=sys.stderr)
            disturbed.append(figures)
            reasons.append(reason)
        if len(quiet) == wanted:
            return [Series(of_system) for of_system in zip(*quiet)]
    counts = f"{len(disturbed)} of {len(quiet + disturbed)} rounds"
    session.caveats.append(f"{row}: {counts} were disturbed; the first: {reasons[0]}")
    return [Series(of_system) for of_system in zip(*quiet, *disturbed)]


def once(session: Session, row: str, runs: Sequence[Run]) -> list[Series]:
    """Measures a step that can't be repeated, such as a first load. A disturbance is a caveat."""
    options = session.options
    probes = None if options.no_gate or options.smallest else noise.Probes(session.disk)
    figures, reason = measure_round(runs, probes, is_reversed=False)
    record(session, row, figures, reason)
    if reason is not None and not options.smallest:
        session.caveats.append(f"{row}: {reason}")
    return [Series([of_system]) for of_system in figures]


def record(session: Session, row: str, figures: list[Figures], reason: str | None) -> None:
    """Appends a round to `rounds.jsonl`, which keeps the figures if the table fails later."""
    line = json.dumps({"row": row, "systems": figures, "disturbance": reason})
    with (session.work / "rounds.jsonl").open("a") as file:
        print(line, file=file)


def measure_round(
    runs: Sequence[Run], probes: noise.Probes | None, is_reversed: bool
) -> tuple[list[Figures], str | None]:
    """Returns the figures of each system, and the round's first disturbance.

    Without probes, only the time that the hypervisor takes counts as a disturbance.
    """
    step = -1 if is_reversed else 1
    figures = []
    reasons = [probes.take()] if probes else []
    for run in runs[::step]:
        before = noise.Ticks.now()
        figures.append(run())
        after = noise.Ticks.now()
        reasons.append(noise.steal(before, after))
        if probes:
            reasons += [noise.foreign_load(before, after), probes.take()]
    return figures[::step], next(filter(None, reasons), None)
