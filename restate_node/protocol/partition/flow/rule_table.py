"""Rows of the rules that a partition applies: the enabled ones that can match its scopes.

    qr | pattern        Limits

The leader copies them from the rule book through the log (`roles.worker.leader.rule_sync`), so all
replicas change a limit at the same record.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import msgspec

from restate_node.protocol.limits.rule_book import patterns_for
from restate_node.protocol.partition.rows.tables import (
    KIND_BYTES,
    CorruptTable,
    Mutation,
    TableReader,
    rows_of,
)
from restate_node.types.execution.rules import Limits
from restate_node.types.texts.decoding import UNDECODABLE

RULE: Final = b"qr"

_decoder = msgspec.msgpack.Decoder(Limits)


class RuleMatch(NamedTuple):
    """The flow control rule that applies to a counter. Without a pattern, there is no limit."""

    pattern: str | None = None
    limits: Limits = Limits()


def find_rule(tables: TableReader, path: Sequence[str]) -> RuleMatch:
    """The most specific rule for a scope and levels of a limit key; at most eight reads."""
    for pattern in patterns_for(path):
        if (raw := tables.get(RULE + pattern.encode())) is not None:
            return RuleMatch(pattern, _decode(raw))
    return RuleMatch()


def has_rate(tables: TableReader, path: Sequence[str], depth_min: int = 1) -> bool:
    """Whether a rule limits the rate on a level of the path, from the level `depth_min` down."""
    depths = range(depth_min, len(path) + 1)
    return any(find_rule(tables, path[:depth]).limits.rate for depth in depths)


def all_rules(tables: TableReader) -> Iterator[tuple[str, Limits]]:
    """All flow control rules of the partition, as pairs of pattern and limits."""
    return ((key[KIND_BYTES:].decode(), _decode(raw)) for key, raw in rows_of(tables, RULE))


def write_rule(pattern: str, limits: Limits | None) -> Mutation:
    """Set a rule, or delete it with None."""
    value = None if limits is None else msgspec.msgpack.encode(limits)
    return Mutation(RULE + pattern.encode(), value)


def _decode(raw: bytes) -> Limits:
    try:
        return _decoder.decode(raw)
    except UNDECODABLE as error:
        raise CorruptTable(f"malformed rule: {error}") from None
