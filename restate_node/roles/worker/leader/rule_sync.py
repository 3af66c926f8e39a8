"""Copies the rule book into the log of a partition, at its leader.

    SyncRules of an admin node ─┬▶ RuleStore ─▶ compare with the rows ─▶ ChangeRules ─▶ log
    `poll`, if that was lost ───┘

The leader writes only the differences, in records of a bounded size. The last one has the version
of the book. So the next leader completes an interrupted change, and nothing is written in a cluster
that never had a rule.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable
from itertools import islice
from typing import Final, TypeVar

import structlog

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.cluster.rule_store import RuleStore
from restate_node.protocol.limits.rule_book import changes_between
from restate_node.protocol.partition.flow.rule_table import all_rules
from restate_node.protocol.partition.flow.tree import read_rules_version
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.roles.worker.leader.term import Term
from restate_node.runtime.watch import Watch
from restate_node.types.execution.rules import WILDCARD, Limits, Rule, RuleBook
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.partition_keys import partition_key_of_scope
from restate_node.types.partitions import KeyRange
from restate_node.types.wal import ChangeRules
from restate_node.wire.storage_codec import CodecError

logger = structlog.get_logger(__name__)

POLL_S: Final = 5.0
RETRY_S: Final = 0.5
SYNC_S_MAX: Final = 5.0
STEP_RULES_MAX: Final = 256
"""The limit for rules in one record, and in one turn of the loop."""

T = TypeVar("T")


async def poll(rules: RuleStore) -> None:
    """Poll for a new rule book until cancelled. One task does this for all leaders of a node."""
    while True:
        await _read(rules)
        await asyncio.sleep(POLL_S)


async def _read(rules: RuleStore) -> RuleBook | None:
    try:
        return await rules.read()
    except MetadataError as error:
        logger.debug("rule book not read", reason=str(error))
    except CodecError as error:
        logger.warning("rule book unreadable", reason=str(error))
    return None


class RuleSync:
    """Copies the rule book into one partition's log, during one leadership term."""

    def __init__(self, keys: KeyRange, store: TableReader, term: Term, rules: RuleStore) -> None:
        self._keys = keys
        self._store = store
        self._term = term
        self._rules = rules
        self.applied = Watch(read_rules_version(store))
        """The version that the partition applies. The leader sets it from `RulesApplied`."""

    async def run(self) -> None:
        """Copy until cancelled. Cancellation-safe: the next leader continues from the rows."""
        while True:
            await self._rules.last_read.until(lambda book: book.version != self.applied.value)
            # This node may be the one that is behind.
            book = await _read(self._rules)
            if book is None:
                await asyncio.sleep(RETRY_S)
            elif book.version != self.applied.value:
                await self._write(book)

    async def reach(self, version: int) -> None:
        """Wait until the partition has applied at least this version of the rule book.

        Raises RpcFailure.
        """
        try:
            async with asyncio.timeout(SYNC_S_MAX):
                if self._rules.last_read.value.version < version:
                    await _read(self._rules)
                await self.applied.until(lambda applied: applied >= version)
        except TimeoutError:
            raise RpcFailure(RpcCode.NOT_READY, "the new rules are not applied yet") from None

    async def _write(self, book: RuleBook) -> None:
        old: dict[str, Limits] = {}
        new: dict[str, Limits] = {}
        async for rows in _in_steps(all_rules(self._store)):
            old.update(rows)
        async for rules in _in_steps(book.rules):
            new.update((rule.pattern, rule.limits) for rule in rules if self._needs(rule))
        async for changes in _in_steps(changes_between(old, new)):
            self._propose(ChangeRules(changes))
        self._propose(ChangeRules((), book.version))
        await self.applied.until(lambda applied: applied == book.version)

    def _propose(self, command: ChangeRules) -> None:
        if not self._term.over.is_set():
            self._term.propose(self._keys.start, command)

    def _needs(self, rule: Rule) -> bool:
        scope = rule.pattern.partition("/")[0]
        is_here = scope == WILDCARD or partition_key_of_scope(scope) in self._keys
        return is_here and not rule.disabled


async def _in_steps(items: Iterable[T]) -> AsyncIterator[tuple[T, ...]]:
    rest = iter(items)
    while step := tuple(islice(rest, STEP_RULES_MAX)):
        yield step
        await asyncio.sleep(0)
