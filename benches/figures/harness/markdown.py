"""Formats tables and numbers as docs/performance.md shows them."""

import math
import os
import platform
import re
import time
from pathlib import Path

MISSING = "–"


def header(*titles: object) -> str:
    """Returns the first two lines of a table. The first column has names, the others numbers."""
    return f"{row(*titles)}\n|---|{'--:|' * (len(titles) - 1)}"


def row(*cells: object) -> str:
    """Returns one line of a table."""
    return "|" + "".join(f" {cell} |" if cell != "" else " |" for cell in cells)


def whole(number: float, unit: str = "") -> str:
    """Formats a number without a fraction."""
    return MISSING if math.isnan(number) else f"{number:,.0f} {unit}".strip()


def hundreds(number: float) -> str:
    """Formats a number whose last two digits are noise."""
    return whole(round(number, -2))


def tenths(number: float, unit: str) -> str:
    """Formats a number with one decimal."""
    return MISSING if math.isnan(number) else f"{number:,.1f} {unit}"


def times(ratio: float) -> str:
    """Formats a ratio."""
    return MISSING if math.isnan(ratio) else f"{ratio:.2f}"


def duration(micros: float) -> str:
    """Formats microseconds with two or three digits."""
    if micros < 9.95:
        return tenths(micros, "µs")
    if micros < 999.5:
        return whole(micros, "µs")
    return tenths(micros / 1000, "ms")


def footer(load_before: float, caveats: list[str]) -> str:
    """Returns the machine, the date, and the reasons not to quote a table."""
    processors = re.findall(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    machine = f"{os.cpu_count()} × {processors[0] if processors else platform.machine()}"
    date = time.strftime("%Y-%m-%d", time.gmtime())
    load = f"load average {load_before:.2f} before, {os.getloadavg()[0]:.2f} after"
    text = f"\n{machine}, Linux {platform.release()}, {date}; {load}.\n"
    if caveats:
        text += "\n**Not to be quoted:**\n\n"
        text += "".join(f"- {caveat}\n" for caveat in dict.fromkeys(caveats))
    return text
