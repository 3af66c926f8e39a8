"""Stores a job within the transaction of its caller, so that the commit decides whether it exists.

    delay ─▶ insert ─▶ commit ─▶ the caller sends the job ─▶ delete
                          └─ the row is left ─▶ `relay` sends the job ─▶ delete

Invariant: a row is deleted only after the node has stored its job. Each job has an idempotency key,
so a second send does nothing. No query here sends a signal of Django, whose receiver might enqueue.
"""

# pyright: reportMissingTypeStubs=false, reportUnknownMemberType=false

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from functools import partial
from http import HTTPStatus
from typing import Any, ClassVar, Final, cast
from uuid import UUID, uuid4

import restate
from django.db import Error, connections
from django.db.models.functions import Now

from restate_node.embedding import ConfigurationError, NotSentError, OutcomeUnknownError
from restate_node.tasks import node_calls, stored_jobs
from restate_node.tasks.connections import NO_OUTBOX, is_in_transaction, is_manual
from restate_node.tasks.django.models import OutboxRow
from restate_node.tasks.job_log import logger
from restate_node.tasks.node_access import NodeCall, ask
from restate_node.tasks.records import JobRequest
from restate_node.tasks.stored_jobs import StoredJob

CALLER_S: Final = 2.0
"""How long workers leave a new row to its caller."""
TABLE: Final = "restate_node_outbox"

_with_table: Final = set[tuple[str, str]]()
"""The alias and the name of each database whose table was found. A test changes the name."""


class OutboxJob:
    """Implements `PendingJob`."""

    _outages: ClassVar[int] = 0
    """How often a send at a commit has found the node unavailable."""

    def __init__(self, connection: Any, request: JobRequest) -> None:
        """Store the job. Raises ConfigurationError without the table, and the errors of `ask`."""
        if not has_table(connection):
            raise ConfigurationError(NO_OUTBOX.format(connection.alias))
        self._alias: str = connection.alias
        self._request = replace(request, key=uuid4().hex) if request.key is None else request
        self._row, self._outages_before = uuid4(), OutboxJob._outages
        self._id: str | None = None
        self.is_sent = False
        stored = ask(partial(stored_jobs.encode, self._request))
        name, due = request.name or str(request.task), from_now(CALLER_S)
        row = OutboxRow(id=self._row, task=name, due_at=due, **stored._asdict())
        rows(self._alias).bulk_create([row])

    @property
    def id(self) -> str:
        """The id of the job. Before the send, this asks the node, and raises its errors."""
        if self._id is None:
            try:
                self._id = ask(partial(node_calls.id_of, self._request))
            except BaseException:
                with suppress(Error):  # The caller may catch the error, and commit.
                    delete(self._alias, [self._row])
                raise
        return self._id

    def send_at_commit(self, then: Callable[[], object] = lambda: None) -> None:
        """Send the job at the commit, and call `then`.

        Django reports no manual commit. The job is then left to a worker, and `then` called now.
        """

        def committed() -> None:
            self._try_to_send()
            then()

        connection = cast(Any, connections[self._alias])
        if is_manual(connection):
            then()
        else:
            connection.on_commit(committed)

    def send_if_left(self) -> bool:
        """Send the job if its row is committed. Returns whether the node has or has had the job.

        Raises the errors of the node and of the database.
        """
        connection = cast(Any, connections[self._alias])
        if not (self.is_sent or is_in_transaction(connection)):
            try:
                row = rows(self._alias).filter(id=self._row).values_list("request", "has_codec")
                for request, has_codec in row:
                    self._send(partial(stored_jobs.send, StoredJob(bytes(request), has_codec)))
            finally:
                if is_manual(connection) and not connection.in_atomic_block:
                    connection.commit()  # These queries have begun a transaction of their own.
        self.is_sent = self.is_sent or ask(partial(node_calls.status, self.id)) is not None
        return self.is_sent

    def _try_to_send(self) -> None:
        """The commit has happened, so an error must not reach the caller, who might repeat it."""
        if self.is_sent or self._outages_before < OutboxJob._outages:
            return  # A commit with many jobs waits for an outage only once.
        try:
            self._send(partial(node_calls.send, self._request))
        except Exception as error:
            OutboxJob._outages += is_outage(error)
            logger.warning("a job of %s is left to a worker: %r", self._request.task, error)

    def _send(self, call: NodeCall[str]) -> None:
        self._id, self.is_sent = ask(call), True
        delete(self._alias, [self._row])


def has_table(connection: Any) -> bool:
    """Whether the database has the table. Raises the errors of the database."""
    database = connection.alias, str(connection.settings_dict["NAME"])
    if database not in _with_table and TABLE in connection.introspection.table_names():
        _with_table.add(database)
    return database in _with_table


def rows(alias: str) -> Any:
    """All rows of one database, whatever the routers say."""
    return cast(Any, OutboxRow).objects.using(alias)


def delete(alias: str, ids: Collection[UUID]) -> None:
    rows(alias).filter(id__in=ids)._raw_delete(alias)


def from_now(seconds: float) -> object:
    """A time by the clock of the database, on which all hosts agree."""
    return Now() + timedelta(seconds=seconds)


def is_outage(error: BaseException) -> bool:
    """Whether a send has failed because of the node, and not because of its job."""
    if isinstance(error, restate.HttpError):
        code = error.status_code
        return code >= HTTPStatus.INTERNAL_SERVER_ERROR or code == HTTPStatus.TOO_MANY_REQUESTS
    return isinstance(error, NotSentError | OutcomeUnknownError | TimeoutError)
