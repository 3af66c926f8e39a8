"""Filters for invocations, and their SQL. The page and `restatectl` select with the same ones.

Values become SQL literals here. Only `where` is SQL itself.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import StrEnum
from typing import Final

import msgspec

from restate_node.types.data_format import Feature
from restate_node.types.execution.invocations import STOP_TEXTS

FAILURE_SQL: Final = "coalesce(completion_failure, last_failure)"
FAILED_SQL: Final = "status = 'completed' and completion_result = 'failure'"


class Status(StrEnum):
    """A status of `sys_invocation`, or a group of them."""

    PENDING = "pending"
    SCHEDULED = "scheduled"
    READY = "ready"
    RUNNING = "running"
    BACKING_OFF = "backing-off"
    SUSPENDED = "suspended"
    PAUSED = "paused"
    COMPLETED = "completed"
    UNFINISHED = "unfinished"
    RETRYING = "retrying"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    STOPPED = "stopped"

    def condition(self, cluster_format: int) -> str:
        groups = {
            Status.UNFINISHED: "status <> 'completed'",
            Status.RETRYING: "status = 'backing-off'",
            Status.SUCCEEDED: "status = 'completed' and completion_result = 'success'",
            Status.FAILED: f"{FAILED_SQL} and not {stopped_sql(cluster_format)}",
            Status.STOPPED: f"{FAILED_SQL} and {stopped_sql(cluster_format)}",
        }
        return groups.get(self) or f"status = {literal(self)}"


class Selection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An invocation must match all that is given."""

    ids: tuple[str, ...] = ()
    service: str | None = None
    handler: str | None = None
    deployment: str | None = None
    status: Status | None = None
    failure: str | None = None
    where: tuple[str, ...] = ()
    """Conditions on the table `sys_invocation`."""

    def condition(self, cluster_format: int) -> str:
        return all_of(self._conditions(cluster_format))

    def _conditions(self, cluster_format: int) -> Iterator[str]:
        if self.ids:
            yield f"id in {literals(self.ids)}"
        for column, value in (
            ("target_service_name", self.service),
            ("target_handler_name", self.handler),
            ("pinned_deployment_id", self.deployment),
        ):
            if value is not None:
                yield f"{column} = {literal(value)}"
        if self.status is not None:
            yield self.status.condition(cluster_format)
        if self.failure is not None:
            yield f"strpos({FAILURE_SQL}, {literal(self.failure)}) > 0"
        for condition in self.where:
            yield f"{condition}\n"  # The line break ends a comment.


def stopped_sql(cluster_format: int) -> str:
    """Selects what was killed, or has answered a cancellation with 409. Any other error after a
    cancellation is a failure. Leaders before format 5 provide only the words of the error.
    """
    if cluster_format < Feature.STOPS.since:
        return f"completion_failure in {literals(f'[409] {text}' for text in STOP_TEXTS)}"
    return "(stop_reason is not null and left(completion_failure, 5) = '[409]')"


def literal(text: str) -> str:
    """Text as an SQL string."""
    return "'" + text.replace("'", "''") + "'"


def literals(texts: Iterable[str]) -> str:
    """Texts as the list after `in`."""
    return f"({', '.join(map(literal, texts))})"


def all_of(conditions: Iterable[str]) -> str:
    """The condition that all of these hold."""
    return " and ".join(f"({condition})" for condition in conditions) or "true"
