"""Finds that a retry was killed further up, before its kill has come down the chain of calls.

    Season/run ─▶ Episode/dub ─▶ Scene/cut ─▶ the calls that this partition's outbox retries
    is killed     ···· the kills wait in outboxes, behind the messages of the retry ····

The outbox asks before each such message, and then kills the message's sender itself.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final, NamedTuple

import msgspec

from restate_node.cluster.partition_client import LeaderTimeout, PartitionClient
from restate_node.protocol.invocation.call_chains import DEPTH_MAX
from restate_node.runtime.ports import Clock
from restate_node.types.execution.invocations import (
    RawInvocationId,
    parse_id_text,
    partition_key_of_id,
)
from restate_node.types.introspection import SYS_INVOCATION
from restate_node.types.messages.invocations import ReadRows, Rows

FRESH_MS: Final = 50
USES_MAX: Final = 8
"""How long, and for how many messages, the answers of the leaders count."""
ANSWER_S_MAX: Final = 0.5
PAUSE_MS: Final = 10_000
"""After a leader has not answered, nobody is asked for so long: all other messages wait, too."""


class _Link(NamedTuple):
    """The columns of `sys_invocation` that say whether a kill passes through an invocation."""

    status: str
    stop_reason: str | None
    invoked_by_id: str | None
    invoked_as: str | None
    operations_json: str | None

    @property
    def is_first(self) -> bool:
        """Whether an operator has retried it, so that its callers are no part of the retry."""
        operations = msgspec.json.decode(self.operations_json or "[]")
        return any(one["operation"] == "retry" for one in operations)


class KilledRetries:
    """Reads the callers of retried invocations from their leaders, for one outbox."""

    def __init__(self, calls: PartitionClient, clock: Clock) -> None:
        self._calls = calls
        self._clock = clock
        self._links: dict[RawInvocationId, _Link | None] = {}
        self._uses = self._read_ms = self._paused_until_ms = 0

    async def is_killed(self, invocation: RawInvocationId) -> bool:
        """Whether a kill is on its way to this retried invocation. False if that is not known."""
        now_ms = self._clock.unix_ms()
        if now_ms < self._paused_until_ms:
            return False
        if self._uses >= USES_MAX or not 0 <= now_ms - self._read_ms < FRESH_MS:
            self._links, self._uses, self._read_ms = {}, 0, now_ms
        self._uses += 1
        try:
            async with asyncio.timeout(ANSWER_S_MAX):
                return await self._has_killed_caller(invocation)
        except (LeaderTimeout, TimeoutError):
            self._paused_until_ms = now_ms + PAUSE_MS
            return False

    async def _has_killed_caller(self, invocation: RawInvocationId) -> bool:
        is_killed = False
        for _ in range(DEPTH_MAX):
            if (link := await self._link_of(invocation)) is None:
                break
            is_killed |= link.stop_reason == "killed"
            if link.is_first:
                return is_killed
            # A kill passes neither a caller that has ended otherwise, nor a send.
            has_ended = link.status == "completed" and not is_killed
            if has_ended or link.invoked_as != "call" or link.invoked_by_id is None:
                break
            invocation = parse_id_text(link.invoked_by_id)
        return False

    async def _link_of(self, invocation: RawInvocationId) -> _Link | None:
        if invocation not in self._links:
            # A deposed leader might still show the kill from which this retry continues.
            read = partial(ReadRows, table=SYS_INVOCATION.name, is_confirmed=True)
            request = partial(read, invocation=invocation, columns=_Link._fields)
            page = await self._calls.call(partition_key_of_id(invocation), request, Rows)
            self._links[invocation] = _Link(*page.rows[0]) if page.rows else None
        return self._links[invocation]
