"""Changes rules and pauses queues, for the admin API and for tests of users.

    change ─▶ metadata store ─▶ SyncRules to all leaders ─▶ answer

So a call that is sent after the answer meets the new rule. A partition without a leader does not
fail the change: its next leader finds the rule in the store. Drives `protocol.rule_book`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, TypeVar

import structlog

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.cluster.partition_client import LeaderTimeout, PartitionClient
from restate_node.cluster.rule_store import RuleStore
from restate_node.protocol.cluster_format import CachedClusterFormat
from restate_node.protocol.rule_book import DeleteRule, PutRule, delete_rules, put_rules
from restate_node.runtime.ports import Clock
from restate_node.types.data_format import Feature
from restate_node.types.execution.invocations import RawInvocationId, partition_key_of_id
from restate_node.types.execution.rules import (
    PauseQueue,
    Rate,
    Rule,
    RuleBook,
    RulesSynced,
    SyncRules,
)
from restate_node.types.messages.processors import ProposeReply
from restate_node.types.partitions import Partition

logger = structlog.get_logger(__name__)

SYNC_S_MAX: Final = 10.0

Result = TypeVar("Result")


class UpgradeRequired(Exception):
    """A node of the cluster does not know the feature. Nothing was changed."""


class FlowControl:
    """Changes rules and pauses queues.

    All methods raise UpgradeRequired. Changes of rules also raise MetadataError and CodecError.
    """

    def __init__(
        self, rules: RuleStore, metadata: MetadataCache, calls: PartitionClient, clock: Clock
    ) -> None:
        self._rules = rules
        self._metadata = metadata
        self._cluster_format = CachedClusterFormat(lambda: metadata.nodes.value)
        self._calls = calls
        self._clock = clock

    async def put(self, puts: Sequence[PutRule]) -> list[Rule]:
        """Create or replace rules. Raises RuleConflict, RuleBookFull."""
        for rate in (put.limits.rate for put in puts):
            if isinstance(rate, Rate) and not self._cluster_format.has(rate.feature):
                raise UpgradeRequired(
                    f"rates per {rate.per} are not available until all nodes of the cluster are "
                    "upgraded"
                )
        return await self._change(lambda book: put_rules(book, puts, self._clock.unix_ms()))

    async def delete(self, deletes: Sequence[DeleteRule]) -> list[str]:
        """Delete rules, and return the patterns that existed. Raises RuleConflict."""
        return await self._change(lambda book: delete_rules(book, deletes))

    async def pause(self, queue: bytes, is_paused: bool) -> None:
        """Pause or resume a queue, if it exists. Raises LeaderTimeout."""
        self._check_format()
        key = partition_key_of_id(RawInvocationId(queue))
        await self._calls.call(
            key, lambda number: PauseQueue(number, queue, is_paused), ProposeReply
        )

    async def _change(self, edit: Callable[[RuleBook], tuple[RuleBook, Result]]) -> Result:
        self._check_format()
        book, result = await self._rules.change(edit)
        async with asyncio.TaskGroup() as group:
            for partition in self._metadata.partition_table.value.partitions.values():
                group.create_task(self._sync(partition, book.version))
        return result

    async def _sync(self, partition: Partition, version: int) -> None:
        request = SyncRules(partition.id, version)
        try:
            async with asyncio.timeout(SYNC_S_MAX):
                await self._calls.call(partition.key_range.start, lambda _: request, RulesSynced)
        except (TimeoutError, LeaderTimeout):
            logger.warning("new rules not applied yet", partition=partition.id, version=version)

    def _check_format(self) -> None:
        if not self._cluster_format.has(Feature.FLOW_CONTROL):
            raise UpgradeRequired(
                "flow control is not available until all nodes of the cluster are upgraded"
            )
