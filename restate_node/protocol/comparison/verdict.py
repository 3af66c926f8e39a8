"""Decides what the answers of the replicas mean, and when the next comparison is due.

    two answers differ               different, even if other replicas did not answer
    all have answered, and agree     equal
    otherwise                        unknown: a missing answer is never equal

The verdict does not say which replica is right. Two replicas have no majority, and a replica that
got its store from a wrong one would vote for it.

Driven by `roles.worker.comparison.consistency_checker`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from itertools import islice
from typing import Final, TypeAlias

import msgspec

from restate_node.protocol.partition.rows.tables import LastComparison
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.offsets import Lsn
from restate_node.types.messages.comparisons import RowHashes

KEYS_MAX: Final = 20
RETRY_MS: Final = 60 * 60 * 1000

Answers: TypeAlias = Mapping[PlainNodeId, RowHashes]


class ComparisonStatus(Enum):
    """The result of a comparison."""

    EQUAL = "equal"
    DIFFERENT = "different"
    UNKNOWN = "unknown"


class DifferingKey(msgspec.Struct, frozen=True):
    """A row that differs. The replicas of a group have the same value; `missing` have none."""

    key: bytes
    groups: tuple[tuple[PlainNodeId, ...], ...]
    missing: tuple[PlainNodeId, ...]


@dataclass(frozen=True, slots=True)
class ComparisonResult:
    """The outcome of one comparison. `keys` has the first differing keys that were found."""

    result: ComparisonStatus
    lsn: Lsn
    rows: int
    compared: tuple[PlainNodeId, ...]
    silent: Mapping[PlainNodeId, str] = field(default_factory=dict[PlainNodeId, str])
    """The replicas without a usable answer, each with the reason."""
    keys: tuple[DifferingKey, ...] = ()


def judge(lsn: Lsn, answers: Answers, silent: Mapping[PlainNodeId, str]) -> ComparisonResult:
    """Decide from the replicas' hashes whether their rows are equal.

    The result does not list the differing keys yet. Each replica MUST be in `answers` or `silent`.
    """
    if differing_buckets(answers):
        result = ComparisonStatus.DIFFERENT
    else:
        result = ComparisonStatus.EQUAL if answers and not silent else ComparisonStatus.UNKNOWN
    rows = max((answer.rows for answer in answers.values()), default=0)
    return ComparisonResult(result, lsn, rows, tuple(sorted(answers)), silent)


def differing_buckets(answers: Answers) -> frozenset[int]:
    """The first hash buckets in which the replicas differ. Each contains a differing key."""
    columns = enumerate(zip(*(answer.sums for answer in answers.values()), strict=True))
    return frozenset(islice((bucket for bucket, sums in columns if len(set(sums)) > 1), KEYS_MAX))


def differing_keys(pages: Answers) -> tuple[list[DifferingKey], bytes | None]:
    """The differences in the range that all pages cover, and the key at which that range ends."""
    end = min((page.end for page in pages.values() if page.end is not None), default=None)
    hashes = {node: dict(pages[node].listed) for node in sorted(pages)}
    keys = {key for listed in hashes.values() for key in listed if end is None or key < end}
    found: list[DifferingKey] = []
    for key in sorted(keys):
        holders: dict[int | None, tuple[PlainNodeId, ...]] = {}
        for node, listed in hashes.items():
            holders[listed.get(key)] = (*holders.get(listed.get(key), ()), node)
        if len(holders) > 1:
            missing = holders.pop(None, ())
            found.append(DifferingKey(key, tuple(holders.values()), missing))
    return found, end


def is_due(last: LastComparison | None, tried_ms: int, now_ms: int, interval_ms: int) -> bool:
    """Whether the leader should start a comparison of the replicas now.

    `tried_ms` is the time of the last attempt, or of the start of the leader's replica. If a
    comparison finds a difference or has no result, the next one is due within an hour.
    """
    if now_ms - tried_ms < min(interval_ms, RETRY_MS):
        return False
    return last is None or not last.is_equal or abs(now_ms - last.unix_ms) >= interval_ms
