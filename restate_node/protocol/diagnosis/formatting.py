"""Helpers that format names and numbers for the sentences of findings."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from restate_node.types.ids import PlainNodeId, plain_text
from restate_node.types.texts.plurals import counted

NAMED_MAX: Final = 4
_TIME_UNITS: Final = ((86_400_000, "days"), (3_600_000, "h"), (60_000, "min"))


def listed(names: Iterable[object]) -> str:
    """Join names as `a, b and c`. A long list ends with `and N more`."""
    *first, last = map(str, names)
    if len(first) >= NAMED_MAX:
        first, last = first[: NAMED_MAX - 1], f"{len(first) - NAMED_MAX + 2} more"
    return f"{', '.join(first)} and {last}" if first else last


def node_ids(nodes: Iterable[PlainNodeId]) -> list[str]:
    """The ids of the nodes as text, such as `N1`, in order."""
    return [plain_text(node) for node in sorted(set(nodes))]


def nodes_listed(nodes: Iterable[PlainNodeId]) -> str:
    """Join node ids for a sentence, as in `N1 and N2`."""
    return listed(node_ids(nodes))


def numbered(noun: str, numbers: Iterable[int]) -> list[str]:
    """Each number with the noun, such as `partition 1`, in order."""
    return [f"{noun} {number}" for number in sorted(set(numbers))]


def some(noun: str, numbers: Collection[int]) -> str:
    """Name numbered things: `partition 3`, `partitions 1 and 2`, or `12 partitions`."""
    if len(numbers) > NAMED_MAX:
        return counted(len(numbers), noun)
    return f"{by_number(numbers, noun, noun + 's')} {listed(sorted(numbers))}"


def by_number(things: Collection[object] | int, one: str, several: str) -> str:
    """Choose the singular `one` or the plural `several`, by the number of `things`."""
    return one if (things if isinstance(things, int) else len(things)) == 1 else several


def span(duration_ms: int) -> str:
    """Format a duration roughly: `45 s`, `4 min`, `30 h`, `3 days`."""
    for unit_ms, unit in _TIME_UNITS:
        if duration_ms >= 2 * unit_ms:
            return f"{round(duration_ms / unit_ms)} {unit}"
    return f"{max(1, round(duration_ms / 1000))} s"
