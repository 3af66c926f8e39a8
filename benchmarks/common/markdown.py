"""Figures and tables in the form of the manual, so that a result can be pasted there."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from statistics import median

from benchmarks.common.host import host_line


def figure(value: float) -> str:
    """At least three digits, and never an exponent."""
    decimals = 0 if value >= 100 else 1 if value >= 10 else 2 if value >= 0.1 else 3
    return f"{value:,.{decimals}f}"


def spread(values: Sequence[float], form: str) -> str:
    """The median, with the lowest and the highest value; nothing if none is known."""
    if not any(values):
        return ""
    return f"{median(values):{form}} ({min(values):{form}}–{max(values):{form}})"


def ratios(ours: Sequence[float], theirs: Sequence[float]) -> str:
    """Each ratio compares one round, so a machine that becomes slower does not change it."""
    return spread([left / right for left, right in zip(ours, theirs, strict=False) if right], ".2f")


def markdown_table(rows: Sequence[Mapping[str, str]], *notes: str) -> str:
    """Rows are cells by the titles of their columns. A line on the machine and `notes` follows."""

    def line(cells: Iterable[str]) -> str:
        return f"| {' | '.join(cells)} |"

    lines = [line(rows[0]), "|---" * len(rows[0]) + "|", *(line(row.values()) for row in rows)]
    return "\n".join([*lines, "", host_line(*notes)])
