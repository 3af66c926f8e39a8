"""Applies an action to many invocations.

    select the ids once ─▶ show the count, ask ─▶ send them in batches, at a rate ─▶ report

Invocations that begin to match later are left alone.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from time import monotonic
from typing import Final

from restate_node.ctl.command import Session, emit
from restate_node.ctl.commands.invocations.listing import COLUMNS, newest
from restate_node.ctl.commands.invocations.selection import Filter, Row, all_of, literals, query
from restate_node.ctl.errors import CtlError, UsageError
from restate_node.ctl.output.progress import ProgressBar, bar_line
from restate_node.ctl.output.render import Report
from restate_node.types.execution.invocations import ACTED_ON_AT_ONCE_MAX
from restate_node.types.nodes import Role
from restate_node.wire.pb.invocations_pb2 import ActRequest, ActResult, Subject
from restate_node.wire.pb.methods import InvocationsSvc

EXAMPLES_MAX: Final = 5
LINES_MAX: Final = 10
"""Of errors, and of restarts. The JSON has all."""
BATCHES_PER_S_MIN: Final = 10
"""With a rate, batches are this small, so that the service gets no bursts."""


async def _as_they_are(rows: list[Row]) -> Sequence[Subject | ActResult]:
    return [Subject(id=row["id"]) for row in rows]


@dataclass(frozen=True, slots=True)
class Action:
    """What a command does to each invocation."""

    verb: str
    done: str
    """The past participle."""
    needed: str
    """SQL for the invocations that the action can change, and has not changed yet."""
    otherwise: str
    """Says why another invocation is skipped."""
    route: str | None = None
    """The name in the admin API, if it is not the verb."""
    deployment: str = ""
    needless: tuple[int, ...] = (404, 409)
    """Refusals that are no errors: the invocation has ended meanwhile, or is gone."""
    subjects: Callable[[list[Row]], Awaitable[Sequence[Subject | ActResult]]] = _as_they_are
    """Prepares a batch. A result in place of a subject is a refusal."""


@dataclass(slots=True)
class _Tally:
    """The results so far."""

    action: Action
    matched: int
    done: int = 0
    needless: int = 0
    errors: dict[str, str] = field(default_factory=dict[str, str])
    restarts: dict[str, str] = field(default_factory=dict[str, str])

    def add(self, result: ActResult) -> None:
        if result.status in self.action.needless:
            self.needless += 1
        elif result.HasField("error"):
            self.errors[result.id] = result.error
        else:
            self.done += 1
        if result.HasField("new_id"):
            self.restarts[result.id] = result.new_id

    @property
    def summary(self) -> str:
        text = f"{self.action.done.capitalize()} {self.done} of {_counted(self.matched)}."
        return f"{text} {self.needless} had changed meanwhile." if self.needless else text

    def report(self, *lines: str) -> Report:
        document = {
            "matched": self.matched,
            "done": self.done,
            "refused": len(self.errors),
            "errors": [{"id": id, "error": error} for id, error in self.errors.items()],
            "restarts": self.restarts,
        }
        problems = list(self.errors.values())[:LINES_MAX]
        if len(self.errors) > LINES_MAX:
            problems.append(f"{len(self.errors) - LINES_MAX} more were refused: --json lists all")
        if len(self.restarts) <= LINES_MAX:
            lines = (*(f"{old} continues as {new}" for old, new in self.restarts.items()), *lines)
        return Report(document, lines, tuple(problems))


async def act(
    session: Session, action: Action, chosen: Filter, rate: int | None, dry_run: bool
) -> Report:
    """Apply the action to all that match now. Raises CtlError."""
    if chosen == Filter():
        raise UsageError("give ids or a filter; --where true selects all invocations")
    condition = all_of([chosen.condition(session.times.now_ms), action.needed])
    selected = "select id, target_service_key as key from sys_invocation"
    rows = await query(session, f"{selected} where {condition} order by created_at, id")
    tally = _Tally(action, len(rows))
    await _note_skipped(session, tally, set(chosen.ids or ()) - {row["id"] for row in rows})
    if not rows:
        return tally.report(f"No invocation is left to {action.verb}.")
    examples = f"id in {literals(row['id'] for row in rows[:EXAMPLES_MAX])}"
    session.show(COLUMNS.table(await newest(session, examples, EXAMPLES_MAX), session.times))
    if len(rows) > EXAMPLES_MAX:
        session.show(f"… and {len(rows) - EXAMPLES_MAX} more")
    if dry_run:
        return tally.report(f"Would {action.verb} {_counted(len(rows))}. Nothing was changed.")
    session.require(f"{action.verb.capitalize()} {_counted(len(rows))}?")
    try:
        await _send(session, tally, rows, rate)
    except (CtlError, asyncio.CancelledError):
        emit(f"{tally.summary} Run the command again for the rest.\n", to_stderr=True)
        raise
    return tally.report(tally.summary)


async def _note_skipped(session: Session, tally: _Tally, ids: set[str]) -> None:
    """Say why named invocations are left alone. An id that does not exist is an error."""
    if not ids:
        return
    rows = await query(session, f"select id from sys_invocation where id in {literals(ids)}")
    known = {row["id"] for row in rows}
    for id in sorted(ids):
        if id in known:
            session.show(f"Skipped {id}: it {tally.action.otherwise}, or does not match.")
        else:
            tally.errors[id] = f"there is no invocation {id}"


async def _send(session: Session, tally: _Tally, rows: list[Row], rate: int | None) -> None:
    action, bar = tally.action, ProgressBar()
    size = ACTED_ON_AT_ONCE_MAX
    if rate is not None:
        size = max(1, min(size, rate // BATCHES_PER_S_MIN))
    next_s = monotonic()
    try:
        for first in range(0, len(rows), size):
            bar.draw(bar_line(action.verb.capitalize(), first, len(rows), "invocations"))
            if rate is not None:
                await asyncio.sleep(next_s - monotonic())
                next_s = monotonic() + size / rate
            for result in await _results(session, action, rows[first : first + size]):
                tally.add(result)
    finally:
        bar.clear()


async def _results(session: Session, action: Action, rows: list[Row]) -> list[ActResult]:
    prepared = await action.subjects(rows)
    request = ActRequest(
        action=action.route or action.verb,
        invocations=[one for one in prepared if isinstance(one, Subject)],
        deployment=action.deployment,
    )
    timeout_ms = session.settings.long_request_timeout_ms
    answer = await session.cluster.try_each(InvocationsSvc.Act, request, Role.ADMIN, timeout_ms)
    return [*(one for one in prepared if isinstance(one, ActResult)), *answer.results]


def _counted(count: int) -> str:
    return f"{count} invocation{'' if count == 1 else 's'}"
