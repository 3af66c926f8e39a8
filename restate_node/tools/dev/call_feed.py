"""Prints a line for each call that ends or fails, and each traceback once.

It polls the tables of the node, so it sees the calls of every SDK, also those between handlers.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime
from typing import Final

from restate_node.tools.dev.admin_client import AdminApiError, AdminClient, Json
from restate_node.tools.dev.console import say
from restate_node.tools.dev.tracebacks import TracebackDeduplicator
from restate_node.types.execution.attempts import ErrorCode
from restate_node.types.execution.failure_messages import failure_text, headline
from restate_node.types.texts.timestamps import moment_text

POLL_S: Final = 0.5
ROWS_MAX: Final = 200
"""The most rows of each table in one poll. In a burst, only the newest are printed."""
LATE_MS_MAX: Final = 5000
"""How far back each poll reaches. A row becomes visible after the time that it carries, and
partitions differ in that delay."""

_ENDED: Final = """
    select id, target, completion_failure, cast(completed_at as bigint) as at_ms,
        cast(coalesce(scheduled_start_at, created_at) as bigint) as start_ms
    from sys_invocation_status where status = 'completed' and completed_at >= '{since}'
    order by modified_at desc limit {limit}"""
_EVENTS: Final = """
    select id, event_type, event_json, cast(appended_at as bigint) as at_ms
    from sys_journal_events where appended_at >= '{since}'
    order by appended_at desc limit {limit}"""
_TARGETS: Final = "select id, target from sys_invocation_status where id in ({ids})"


class RowDeduplicator:
    """Polls a query over overlapping time ranges, and returns each row only once."""

    def __init__(self, admin: AdminClient, query: str, since_ms: int) -> None:
        self._admin = admin
        self._query = query
        self._since_ms = since_ms
        self._seen: list[Json] = []

    async def read(self) -> list[Json]:
        """The rows that have changed. Raises AdminApiError."""
        since = moment_text(self._since_ms)
        rows = await self._admin.rows(self._query.format(since=since, limit=ROWS_MAX))
        new = [row for row in rows if row not in self._seen]
        if len(new) == ROWS_MAX:
            say(f"more than {ROWS_MAX} calls at once: the web UI has all of them")
        self._seen = rows
        self._since_ms = max([self._since_ms, *(row["at_ms"] - LATE_MS_MAX for row in rows)])
        return new


class CallFeed:
    """Prints the calls that end or fail after a given time."""

    def __init__(self, admin: AdminClient, since_ms: int) -> None:
        self._admin = admin
        self._ended = RowDeduplicator(admin, _ENDED, since_ms)
        self._events = RowDeduplicator(admin, _EVENTS, since_ms)
        self._unprinted: list[Json] = []
        self._tracebacks = TracebackDeduplicator()

    async def follow(self) -> None:
        """Print until cancelled."""
        while True:
            with suppress(AdminApiError):  # The session reports a node that has ended.
                await self.poll()
            await asyncio.sleep(POLL_S)

    async def poll(self) -> None:
        """Print what is new. Raises AdminApiError; the next call then prints the rest."""
        self._unprinted += await self._ended.read()
        self._unprinted += await self._events.read()
        targets = await self._targets({row["id"] for row in self._unprinted if "target" not in row})
        rows, self._unprinted = sorted(self._unprinted, key=lambda row: row["at_ms"]), []
        for row in rows:
            say(*self.lines(targets.get(row["id"], {"target": "?"}) | row))

    async def _targets(self, ids: set[str]) -> dict[str, Json]:
        if not ids:
            return {}
        rows = await self._admin.rows(_TARGETS.format(ids=", ".join(f"'{one}'" for one in ids)))
        return {row["id"]: row for row in rows}

    def lines(self, row: Json) -> Iterator[str]:
        """What to print for a completed invocation, or for an event of its journal."""
        event: Json = json.loads(row.get("event_json", "{}"))
        match row | event:
            case {"completion_failure": str(failure)}:
                yield _line(row, "failed", headline(failure))
            case {"start_ms": int(start_ms)}:
                yield _line(row, "done", f"{max(0, row['at_ms'] - start_ms)} ms")
            case {"restate_doc_error_code": ErrorCode.UNREACHABLE.value}:
                pass  # Each restart of the service interrupts its attempts.
            case {"error_code": int()}:
                yield _line(row, "retrying", _cause(event))
                yield from self._tracebacks.lines(event.get("error_stacktrace", ""))
            case {"last_failure": _}:
                yield _line(row, "paused", _cause(event["last_failure"]))
                yield from self._tracebacks.lines(event["last_failure"].get("error_stacktrace", ""))
            case _:
                pass


def _line(row: Json, outcome: str, detail: str) -> str:
    moment = datetime.fromtimestamp(row["at_ms"] / 1000)
    return f"{moment:%H:%M:%S}  {outcome:<8}  {row['target']}  {detail}  {row['id']}"


def _cause(failure: Json) -> str:
    text = headline(failure_text(failure["error_code"], failure["error_message"]))
    step = failure.get("related_command_name")
    return f"step `{step}`: {text}" if step else text
