"""Explains an invocation to `restatectl why invocation` and to the web UI. It follows what the
invocation waits for, to the cause: the holder of its key, or a callee, and what that waits for.

It reads rows at the leaders, and needs no SQL engine.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, Final

import msgspec

from restate_node.cluster.partition_client import LeaderTimeout, PartitionClient
from restate_node.roles.admin.grpc.invocation_waits import JOURNAL_COLUMNS, PendingSteps, Row
from restate_node.runtime.watch import Watch
from restate_node.types.execution.attempts import HELD_BY_LIMIT
from restate_node.types.execution.invocations import (
    RawInvocationId,
    parse_id_text,
    partition_key_of_id,
)
from restate_node.types.execution.schema import Schema
from restate_node.types.introspection import (
    SYS_INVOCATION,
    SYS_JOURNAL,
    SYS_KEYED_SERVICE_STATUS,
    SYS_VQUEUES,
)
from restate_node.types.messages.grpc_status import StatusCode, as_status
from restate_node.types.messages.invocations import ReadRows, Rows
from restate_node.types.messages.journals import JournalPage, ReadJournal
from restate_node.types.sql_table import SqlTable
from restate_node.wire.awakeable_ids import run_tag
from restate_node.wire.pb.operator_pb2 import (
    ExplainInvocationRequest,
    ExplainInvocationResponse,
    Standing,
)

CHAIN_MAX: Final = 8
WAITS_MAX: Final = 20
ENTRIES_MAX: Final = 64_000
"""The most journal entries that are read. For a longer journal, the answer names no step."""
FAILURE_CHARACTERS_MAX: Final = 4096
FOLLOWING_S_MAX: Final = 5.0
"""The time for following all invocations after the first, whose partitions may have no leader."""

_QUEUE_COLUMNS: Final = ("id", "stage", "status", "waits_for")
_STOPS: Final = ("pause", "cancel", "kill")
_FUTURES: Final = ("suspended_waiting_future_json", "last_awaiting_on_future_json")


class InvocationExplainer:
    """Answers what an invocation waits for. Errors are GrpcErrors."""

    def __init__(self, calls: PartitionClient, schema: Watch[Schema]) -> None:
        self._calls = calls
        self._schema = schema

    async def explain_invocation(
        self, request: ExplainInvocationRequest
    ) -> ExplainInvocationResponse:
        with as_status(StatusCode.INVALID_ARGUMENT, ValueError):
            parse_id_text(request.id)
        with as_status(StatusCode.UNAVAILABLE, LeaderTimeout):
            queued = await self._row(SYS_VQUEUES, request.id, _QUEUE_COLUMNS)
            first = await self._standing(request.id, queued) if queued else None
        if not queued or not first:
            return ExplainInvocationResponse()
        answer = ExplainInvocationResponse(
            queue=queued["id"],
            stage=queued["stage"],
            status=queued["status"],
            waits_for=queued["waits_for"],
            chain=[first],
            is_incomplete=True,
        )
        with suppress(LeaderTimeout, TimeoutError):
            async with asyncio.timeout(FOLLOWING_S_MAX):
                await self._follow(answer)
        return answer

    async def _follow(self, answer: ExplainInvocationResponse) -> None:
        while blocker := await self._blocker(answer.chain[-1]):
            answer.chain[-1].blocker = blocker
            if any(known.id == blocker for known in answer.chain):
                # With another wait, such as a timer, an invocation may yet continue.
                answer.is_deadlock = all(known.waits_total <= 1 for known in answer.chain)
                break
            if len(answer.chain) >= CHAIN_MAX:
                return
            queued = await self._row(SYS_VQUEUES, blocker, _QUEUE_COLUMNS)
            standing = await self._standing(blocker, queued) if queued else None
            if standing is None:
                break
            answer.chain.append(standing)
        answer.is_incomplete = False

    async def _blocker(self, standing: Standing) -> str | None:
        """The id of the invocation that blocks this one, or None.

        That is the holder of its key, else a callee that is failing or paused, else its first
        open callee. Callees may have ended since the journal was read.
        """
        if standing.HasField("held_key"):
            return standing.blocker
        first_open = None
        for callee in (wait.invocation for wait in standing.waits if wait.invocation):
            row = await self._row(SYS_INVOCATION, callee, ("status", "last_failure"))
            if row is None or row["status"] == "completed":
                continue
            if row["last_failure"] or row["status"] == "paused":
                return callee
            first_open = first_open or callee
        return first_open

    async def _standing(self, invocation: str, queued: Row) -> Standing | None:
        row = await self._row(SYS_INVOCATION, invocation, SYS_INVOCATION.names)
        if row is None:
            return None
        has_ended = row["status"] == "completed"
        failure = row["completion_failure"] or row["last_failure"]
        operations: list[Row] = msgspec.json.decode(row["operations_json"] or "[]")
        stops = [one for one in operations if one["operation"] in _STOPS]
        standing = Standing(
            id=invocation,
            target=row["target"],
            status=_outcome(row, queued) if has_ended else row["status"],
            waits_for=queued["waits_for"],
            attempts=row["retry_count"],
            failure=failure and failure[:FAILURE_CHARACTERS_MAX],
            failed_step=row["last_failure_related_command_name"],
            failures_in_step=row["last_failure_count"],
            next_attempt_at_ms=row["next_retry_at"],
            starts_at_ms=row["scheduled_start_at"] if row["status"] == "scheduled" else None,
            ended_at_ms=row["completed_at"],
            operator=stops[-1]["by"] if stops else None,
            operation=stops[-1]["operation"] if stops else None,
            limit_path="/".join(filter(None, (row["scope"], row["limit_key"]))) or None,
            created_at_ms=row["created_at"],
        )
        if row["status"] == "pending" and (holder := await self._holder(row)):
            standing.blocker, standing.held_key = holder, row["target_service_key"]
        latest = self._schema.value.latest_deployment(row["target_service_name"])
        if latest and not has_ended and row["pinned_deployment_id"] not in (None, latest.id):
            standing.newer_deployment = latest.id
        if own := self._schema.value.deployment(row["pinned_deployment_id"] or "") or latest:
            standing.deployment_scheme = own.uri.partition(":")[0]
        if not has_ended and 0 < row["journal_size"] <= ENTRIES_MAX:
            await self._add_waits(standing, row)
        if standing.waits_for.startswith(HELD_BY_LIMIT):  # Its other waits come after this one.
            for field in ("next_attempt_at_ms", "waits", "waits_total"):
                standing.ClearField(field)
        return standing

    async def _holder(self, row: Row) -> str | None:
        """The other invocation that holds the key which this one needs."""
        service, key, scope = row["target_service_name"], row["target_service_key"], row["scope"]
        handler = self._schema.value.handler(service, row["target_handler_name"])
        if key is None or (handler is not None and not handler.kind.is_exclusive):
            return None
        of_key = {"service": service, "key": key, "scope": scope}
        locks = self._rows(
            SYS_KEYED_SERVICE_STATUS, row["id"], ("invocation_id", "scope"), **of_key
        )
        holders = {lock["scope"]: lock["invocation_id"] async for lock in locks}
        return None if holders.get(scope) == row["id"] else holders.get(scope)

    async def _add_waits(self, standing: Standing, row: Row) -> None:
        steps = PendingSteps()
        async with aclosing(self._rows(SYS_JOURNAL, standing.id, JOURNAL_COLUMNS)) as entries:
            async for entry in entries:
                steps.add(entry)
        standing.is_cancelled = steps.is_cancelled
        if standing.status in ("running", "suspended"):
            future_json = next(filter(None, map(row.get, _FUTURES)), None)
            waits = steps.awaited(parse_id_text(standing.id), future_json)
            if any(wait.kind == "awakeable" for wait in waits):
                waits = steps.awaited(await self._with_tag(standing.id), future_json)
            standing.waits_total = len(waits)
            # The first calls of a fan-out end soonest, so the last ones are shown, too.
            del waits[WAITS_MAX // 2 : -WAITS_MAX // 2]
            standing.waits.extend(waits)

    async def _row(self, table: SqlTable, invocation: str, columns: Sequence[str]) -> Row | None:
        async with aclosing(self._rows(table, invocation, columns)) as rows:
            return await anext(rows, None)

    async def _with_tag(self, id: str) -> RawInvocationId:
        """The id from which the SDK builds those of awakeables (`wire.awakeable_ids`)."""
        raw = parse_id_text(id)
        read = partial(ReadJournal, invocation=raw)
        journal = (await self._calls.call(partition_key_of_id(raw), read, JournalPage)).journal
        return RawInvocationId(raw + run_tag(journal.entries[0])) if journal else raw

    async def _rows(
        self, table: SqlTable, invocation: str, columns: Sequence[str], **filters: Any
    ) -> AsyncGenerator[dict[str, Any]]:
        """Read the invocation's rows of a table.

        With filters, read the matching rows of its partition instead.
        """
        raw, after = parse_id_text(invocation), b""
        read = partial(ReadRows, **(filters or {"invocation": raw}))
        while after is not None:
            request = partial(read, table=table.name, after=after, columns=tuple(columns))
            page = await self._calls.call(partition_key_of_id(raw), request, Rows)
            for values in page.rows:
                yield dict(zip(columns, values, strict=True))
            after = page.after


def _outcome(row: Row, queued: Row) -> str:
    """Describe an invocation's outcome. It may have ended between the reads of the two rows."""
    if queued["stage"] == "finished":
        return queued["status"]
    return "succeeded" if row["completion_result"] == "success" else "failed"
