"""Reads the callers of invocations from their leaders, level by level.

Drives `protocol.invocation.call_chains` and `protocol.invocation.repeated_calls`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from typing import Final, TypeVar

from restate_node.protocol.invocation.call_chains import DEPTH_MAX, ChainRow
from restate_node.protocol.invocation.repeated_calls import (
    JournalCalls,
    JournalNeeded,
    RestartGraph,
)
from restate_node.roles.admin.invocation_control import InvocationControl
from restate_node.types.execution.batches import BatchAction
from restate_node.types.execution.invocations import parse_id_text

Item = TypeVar("Item")
Result = TypeVar("Result")

CHAIN_COLUMNS: Final = ChainRow.__struct_fields__
IN_FLIGHT_MAX: Final = 32
ITEMS_IN_TURN_MAX: Final = 500


async def with_callers(
    controls: InvocationControl, action: BatchAction, rows: Sequence[ChainRow]
) -> dict[str, ChainRow]:
    """Read all retained callers above these invocations.

    Returns their rows and `rows`, by id. Raises LeaderTimeout.
    """
    known = {row.id: row for row in rows}
    for _ in range(DEPTH_MAX):
        above = dict.fromkeys(row.caller(action) for row in rows)
        wanted = [id for id in above if id is not None and id not in known]
        rows = [row for row in await for_each(wanted, partial(read_row, controls)) if row]
        if not rows:
            break
        known |= {row.id: row for row in rows}
    return known


async def read_row(controls: InvocationControl, id: str) -> ChainRow | None:
    """The row of an invocation. None if it is not retained. Raises LeaderTimeout."""
    found = await controls.columns_of(parse_id_text(id), CHAIN_COLUMNS)
    if found is None:
        return None
    failure = found.pop("completion_failure")
    return ChainRow(**found, completion_failure=failure and failure[: len("[409]")])


async def with_journals(
    controls: InvocationControl,
    restarts: RestartGraph,
    decide: Callable[[ChainRow], Result],
    rows: list[ChainRow],
) -> dict[str, Result]:
    """Apply `decide`, a method of `restarts`, to each row, and return the results by id.

    Reads the journals that `decide` asks for. Raises LeaderTimeout.
    """
    results: dict[str, Result] = {}
    for some in portions(rows):
        while some := [row for row in some if row.id not in results]:
            needed: dict[str, None] = {}
            for row in some:
                try:
                    results[row.id] = decide(row)
                except JournalNeeded as missing:
                    needed[missing.id] = None
            journals = await for_each(list(needed), partial(_read_journal, controls, restarts))
            restarts.journals.update(zip(needed, journals, strict=True))
        await asyncio.sleep(0)
    return results


async def _read_journal(
    controls: InvocationControl, restarts: RestartGraph, id: str
) -> JournalCalls | None:
    """Read the calls in a journal.

    The row is read first: if it has ended, the journal is complete.
    """
    row = restarts.known.get(id) or await read_row(controls, id)
    if row is None:
        return None
    invocation = parse_id_text(id)
    preview = None
    if restarts.step is not None and id in restarts.planned:
        preview = await controls.preview(invocation, step=restarts.step)
    last_kept = preview.last_entry if preview else 0
    return JournalCalls.of(row, await controls.calls_of(invocation), last_kept)


async def for_each(
    items: Sequence[Item], work: Callable[[Item], Awaitable[Result]]
) -> list[Result]:
    """Run `work` on a few items at a time, and return the results in order.

    After an error, no further items are started, and the error is raised.
    """
    results: list[Result] = []
    for first in range(0, len(items), IN_FLIGHT_MAX):
        some = map(work, items[first : first + IN_FLIGHT_MAX])
        for result in await asyncio.gather(*some, return_exceptions=True):
            if isinstance(result, BaseException):
                raise result
            results.append(result)
    return results


def portions(items: list[Item]) -> Iterator[list[Item]]:
    """Split the items into lists that are small enough for one turn of the event loop."""
    return (items[at : at + ITEMS_IN_TURN_MAX] for at in range(0, len(items), ITEMS_IN_TURN_MAX))
