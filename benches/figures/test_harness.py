"""Tests of the rules by which the harness accepts figures. They need only Python's own library."""

import math
import unittest
from argparse import Namespace
from collections.abc import Sequence
from contextlib import redirect_stderr
from io import StringIO
from itertools import zip_longest
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

from harness import markdown, noise, syncs
from harness.rounds import Figures, Series, interleave
from harness.session import Session


class Rounds(unittest.TestCase):
    """Interleaving, and the rejection of disturbed rounds."""

    def measure(
        self, stolen: Sequence[int] = (), foreign: Sequence[int] = (), no_gate: bool = False
    ) -> tuple:
        """Runs two systems for two rounds, with these percentages of noise in their runs.

        Returns the numbers of the runs that count for rates and for CPU times, and the caveats.
        """
        numbers = iter(range(100))
        start = noise.Ticks(0, 0, 0)
        percents = zip_longest(stolen, foreign, fillvalue=0)
        ends = (noise.Ticks(100_000, 1_000 * host, 1_000 * others) for host, others in percents)
        ticks = [it for end in ends for it in (start, end)]

        def run() -> Figures:
            return dict.fromkeys(("rate", "cpu"), next(numbers))

        with (
            TemporaryDirectory() as target,
            redirect_stderr(StringIO()),
            patch.object(noise.Ticks, "now", side_effect=ticks),
            patch.object(noise.Probes, "take", return_value=None),
        ):
            options = Namespace(
                rounds=2, no_gate=no_gate, smallest=False, target=Path(target), data=None, valkey=[]
            )
            session = Session(options, Path())
            systems = interleave(session, "SET", [run, run])
        rates = [[it for it in system.values("rate") if not math.isnan(it)] for system in systems]
        return rates, [system.values("cpu") for system in systems], session.caveats

    def test_systems_take_turns_to_go_first(self) -> None:
        self.assertEqual(self.measure([0] * 4), ([[0, 3], [1, 2]], [[0, 3], [1, 2]], []))

    def test_disturbed_round_is_replaced_also_without_gate(self) -> None:
        for no_gate in False, True:
            kept = [[3, 4], [2, 5]]
            self.assertEqual(self.measure([0, 2, 0, 0, 0, 0], no_gate=no_gate), (kept, kept, []))

    def test_round_that_another_process_disturbs_is_replaced(self) -> None:
        kept = [[3, 4], [2, 5]]
        self.assertEqual(self.measure(foreign=[0, 3, 0, 0, 0, 0]), (kept, kept, []))

    def test_other_processes_disturb_no_round_without_gate(self) -> None:
        kept = [[0, 3], [1, 2]]
        self.assertEqual(self.measure(foreign=[50] * 4, no_gate=True), (kept, kept, []))

    def test_lasting_steal_leaves_only_cpu_times(self) -> None:
        self.assertEqual(self.measure([2, 11, 2, 2, 2, 2]), ([[], []], [[3, 4], [2, 5]], []))

    def test_noisy_machine_doubles_rounds_and_gives_caveat(self) -> None:
        disturbed = "SET: 4 of 4 rounds were disturbed; the first:"
        *_, caveats = self.measure(foreign=[3] * 8)
        self.assertEqual(caveats, [f"{disturbed} other processes took 3.0 % of the time"])
        *_, caveats = self.measure([11] * 8, no_gate=True)
        self.assertEqual(caveats, [f"{disturbed} the host gave 11.0 % of the time to others"])

    def test_ratio_is_median_of_pairs(self) -> None:
        ours = Series([{"rate": rate} for rate in (1, 10, 100)])
        theirs = Series([{"rate": rate} for rate in (1, 100, 50)])
        self.assertEqual(ours.ratio(theirs, "rate"), 1)
        self.assertTrue(math.isnan(ours.ratio(Series([{"rate": 0}] * 3), "rate")))


class Noise(unittest.TestCase):
    """The limits on noise."""

    def test_steal_and_foreign_load_have_limits(self) -> None:
        start = noise.Ticks(0, 0, 0)
        for judge in noise.steal, noise.foreign_load:
            self.assertIsNone(judge(start, noise.Ticks(100_000, 1_000, 2_000)))
            self.assertIsNotNone(judge(start, noise.Ticks(100_000, 1_001, 2_001)))

    def test_probe_far_from_median_is_named(self) -> None:
        probes = noise.Probes(Path())
        verdicts = [probes.judge({"the disk": rate}) for rate in (100, 100, 109, 80)]
        named = "a probe of the disk was -20 % off its usual result"
        self.assertEqual(verdicts, [None, None, None, named])


class Syncs(unittest.TestCase):
    """The check that servers sync before they acknowledge."""

    def test_syncs_are_told_from_other_calls(self) -> None:
        for line, is_sync in [
            ("1234 fdatasync(7) = 0", True),
            ("1234  fdatasync(7 <unfinished ...>", True),
            ("1234 <... fdatasync resumed>) = 0", False),
            ("1234 fdatasync(7) = -1 EIO (Input/output error)", False),
            ('1234 pwrite64(9, ""..., 4096, 8192) = 4096', True),
            ('1234 pwrite64(19, ""..., 4096, 8192) = 4096', False),
            ('1234 write(7, ""..., 12) = 12', False),
            ("1234 +++ exited with 0 +++", False),
        ]:
            self.assertEqual(syncs.is_sync(line, {9}), is_sync, line)

    def test_majority_must_sync_each_reply(self) -> None:
        cases: list[list[int]] = [[100], [120, 100, 0], [99], [120, 99, 3], []]
        verdicts = [syncs.has_majority_synced(counts, 100) for counts in cases]
        self.assertEqual(verdicts, [True, True, False, False, False])


class Markdown(unittest.TestCase):
    """The page's formats."""

    def test_header_aligns_numbers_right(self) -> None:
        self.assertEqual(markdown.header("", "p50"), "| | p50 |\n|---|--:|")

    def test_durations_change_their_unit(self) -> None:
        texts = [markdown.duration(micros) for micros in (8.04, 123.4, 1234, math.nan)]
        self.assertEqual(texts, ["8.0 µs", "123 µs", "1.2 ms", "–"])

    def test_footer_names_each_caveat_once(self) -> None:
        footer = markdown.footer(0, ["SET: errors", "SET: errors"])
        self.assertTrue(footer.endswith("**Not to be quoted:**\n\n- SET: errors\n"), footer)
        self.assertNotIn("quoted", markdown.footer(0, []))


if __name__ == "__main__":
    unittest.main()
