"""Lets a key name one job, although its task gains or loses its limits.

A job's id follows from its key and its scope, and `delay` names a scope only for a task with
limits. So a key can have two ids. A send to such a task looks for a job under the other id, and
takes that job's scope. The limits hold in either case (`roles.worker.invoker.turn_client`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import inf
from typing import Final

from msgspec.structs import replace

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.protocol.limits.declarations import limited_scopes
from restate_node.roles.http_ingress.submission import (
    CallRequest,
    InvocationClient,
    idempotent_target,
    known_id,
)
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch
from restate_node.types.execution.jobs import scope_of
from restate_node.types.execution.rules import RuleBook
from restate_node.types.execution.schema import Schema
from restate_node.wire.storage_codec import CodecError

RULES_AGE_S_MAX: Final = 5.0
READ_S_MAX: Final = 1.0
"""The longest wait for the rules. Sends go on while the metadata store is down."""


class JobKeys:
    """Finds the scope under which a job's key is in use."""

    def __init__(
        self,
        schema: Watch[Schema],
        client: InvocationClient,
        read_rules: Callable[[], Awaitable[RuleBook]] | None,
    ) -> None:
        self._schema = schema
        self._client = client
        self._read_rules = read_rules
        self._read_s = -inf
        self._has_read = asyncio.Event()
        self._had_limits = set[str]()
        """The scopes that have had limits. A task's rule stays when its code has dropped them."""

    async def joining(self, wanted: CallRequest) -> CallRequest:
        """The request with the scope of the job that has its key, if any. Raises LeaderTimeout."""
        scope = scope_of(wanted.handler.service, wanted.handler.handler)
        if wanted.limit_key is not None or wanted.scope not in (None, scope):
            return wanted
        if wanted.scope is None:
            is_scoped = await self._has_had_limits(scope) and await self._exists(wanted, scope)
        else:
            is_scoped = not await self._exists(wanted, None) or await self._exists(wanted, scope)
        return replace(wanted, scope=scope if is_scoped else None)

    async def _exists(self, wanted: CallRequest, scope: str | None) -> bool:
        target = idempotent_target(wanted.handler.service, wanted.handler.handler, None, scope)
        invocation = known_id(target, wanted.idempotency_key)
        return invocation is not None and await self._client.service_of(invocation) is not None

    async def _has_had_limits(self, scope: str) -> bool:
        if scope in self._schema.value.derived(limited_scopes):
            self._had_limits.add(scope)
        elif scope not in self._had_limits:
            await self._follow_rules()
        return scope in self._had_limits

    async def _follow_rules(self) -> None:
        now_s = self._client.clock.monotonic()
        if now_s - self._read_s > RULES_AGE_S_MAX:
            self._read_s = now_s
            try:
                await wait_at_most(READ_S_MAX, self._read())
            finally:
                self._has_read.set()
        await self._has_read.wait()

    async def _read(self) -> None:
        with suppress(MetadataError, CodecError):
            if self._read_rules is not None:
                self._had_limits.update(rule.pattern for rule in (await self._read_rules()).rules)
