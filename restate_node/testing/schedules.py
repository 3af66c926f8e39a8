"""Schedules in tests: `restate.schedules`. The methods are those of the admin API."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Mapping
from datetime import timedelta
from http import HTTPStatus
from typing import Any, Protocol, TypeVar

import msgspec

from restate_node.node.admin_services.schedules import schedule_control
from restate_node.node.node import Node
from restate_node.roles.admin.schedules import ScheduleControl, ScheduleError
from restate_node.testing.errors import NotFound, NotPossible
from restate_node.types.execution.schedule_models import (
    NewSchedule,
    ScheduleRun,
    ScheduleView,
    revised,
    with_plain_body,
)
from restate_node.types.texts.decoding import with_choices

Answer = TypeVar("Answer")


class RequestRunner(Protocol):
    """Runs a request on a ready node, and repeats it on another if that node dies."""

    async def __call__(self, ask: Callable[[Node], Coroutine[Any, Any, Answer]], /) -> Answer: ...


class ScheduleClient:
    """Manages a test's schedules.

    All methods raise NotFound for an unknown name, and NotPossible for other refusals.
    """

    def __init__(self, ask: RequestRunner) -> None:
        self._ask_node = ask
        self._ticket = 0

    async def create(
        self, name: str, target: str, body: object = None, **fields: object
    ) -> ScheduleView:
        """Create a schedule.

        `fields` are those of `POST /schedules`, also as timedelta and datetime.
        """
        given = {"name": name, "target": target} | ({} if body is None else {"body": body})
        new = _definition(given | fields)
        view, _ = await self._ask(lambda control: control.create(new))
        return with_plain_body(view)

    async def update(self, name: str, **fields: object) -> ScheduleView:
        """Change these fields, which are those of `create`. None resets a field."""
        changes = {field: msgspec.UNSET if new is None else new for field, new in fields.items()}
        new = _definition(revised(await self.get(name), changes))
        return with_plain_body(await self._ask(lambda control: control.update(new)))

    async def list(self) -> list[ScheduleView]:
        """All schedules, ordered by name."""
        views: list[ScheduleView] = []
        first = ""
        while first is not None:
            page = await self._ask(lambda control, first=first: control.page(first))
            views += map(with_plain_body, page.schedules)
            first = page.next
        return views

    async def get(self, name: str) -> ScheduleView:
        return with_plain_body(await self._ask(lambda control: control.get(name)))

    async def pause(self, name: str) -> ScheduleView:
        return with_plain_body(await self._ask(lambda control: control.pause(name)))

    async def resume(self, name: str) -> ScheduleView:
        return with_plain_body(await self._ask(lambda control: control.resume(name)))

    async def delete(self, name: str) -> None:
        await self._ask(lambda control: control.delete(name))

    async def run_now(self, name: str) -> ScheduleRun:
        ticket = self._ticket = self._ticket + 1
        return await self._ask(lambda control: control.run_now(name, ticket))

    async def _ask(self, ask: Callable[[ScheduleControl], Awaitable[Answer]]) -> Answer:
        async def on_node(node: Node) -> Answer:
            return await ask(schedule_control(node, node.ports.stream()))

        try:
            return await self._ask_node(on_node)
        except ScheduleError as refused:
            error = NotFound if refused.status is HTTPStatus.NOT_FOUND else NotPossible
            raise error(str(refused)) from None


def _definition(fields: Mapping[str, object]) -> NewSchedule:
    plain = {
        field: msgspec.to_builtins(value) if isinstance(value, timedelta) else value
        for field, value in fields.items()
    }
    try:
        return msgspec.convert(plain, NewSchedule)
    except msgspec.ValidationError as error:
        raise NotPossible(f"invalid schedule: {with_choices(error, NewSchedule)}") from None
