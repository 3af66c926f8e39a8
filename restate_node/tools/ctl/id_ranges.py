"""Lists of log or partition ids: `0`, `1-4`, `0-3,7`."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence
from typing import TypeVar, cast

from restate_node.tools.ctl.errors import CtlError, parsing

IDS_MAX = 65536
"""The most ids that one command line may name."""

_RANGE = re.compile(r"([0-9]{1,10})(?:-([0-9]{1,10}))?")

Id = TypeVar("Id", bound=int)


def parse_ids(texts: Iterable[str]) -> tuple[int, ...]:
    """Parse ids and ranges in their order, and drop duplicates. Raises ValueError."""
    found: dict[int, None] = {}
    for text in (part.strip() for joined in texts for part in joined.split(",")):
        first, last = _bounds(text)
        if last - first + 1 + len(found) > IDS_MAX:
            raise ValueError(f"invalid range '{text}': at most {IDS_MAX} ids may be named at once")
        found.update(dict.fromkeys(range(first, last + 1)))
    return tuple(found)


def checked_ids(ranges: Iterable[str] | None) -> tuple[int, ...]:
    """The ids of a command line. Raises UsageError."""
    with parsing():
        return parse_ids(ranges or ())


def known_ids(noun: str, wanted: Sequence[int], known: Collection[Id]) -> list[Id]:
    """Return the `wanted` ids, or all `known` ids in order if `wanted` is empty.

    Raises CtlError, which names the wanted ids that are not known.
    """
    if problem := unknown_text(noun, wanted, known):
        raise CtlError(problem)
    return cast("list[Id]", list(wanted)) or sorted(known)


def ranges_text(ids: Iterable[int]) -> str:
    """Format ids as the shortest list of ranges, such as `0-3, 7`."""
    runs: list[list[int]] = []
    for number in sorted(set(ids)):
        if runs and runs[-1][1] == number - 1:
            runs[-1][1] = number
        else:
            runs.append([number, number])
    return ", ".join(str(low) if low == high else f"{low}-{high}" for low, high in runs)


def unknown_text(noun: str, wanted: Iterable[int], known: Iterable[int]) -> str | None:
    """The error text for the wanted ids that are not known, or None if all are known.

    An example is `log 99 not found: known logs are 0-3`.
    """
    present = set(known)
    missing = [number for number in wanted if number not in present]
    if not missing:
        return None
    subject = noun if len(missing) == 1 else f"{noun}s"
    there = f"known {noun}s are {ranges_text(present)}" if present else f"there are no {noun}s"
    return f"{subject} {ranges_text(missing)} not found: {there}"


def _bounds(text: str) -> tuple[int, int]:
    matched = _RANGE.fullmatch(text)
    if matched is None:
        raise ValueError(f"invalid range '{text}': write an id such as 0 or a range such as 1-4")
    first = int(matched[1])
    last = first if matched[2] is None else int(matched[2])
    if last < first:
        raise ValueError(f"invalid range '{text}': write the smaller id first, {last}-{first}")
    return first, last
