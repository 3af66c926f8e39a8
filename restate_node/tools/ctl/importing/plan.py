"""Reads the old server's tables, and turns them into commands, refusals and digests.

The tables of a working server do not fit together, since each is read at another time. So a dry run
reads the invocations twice, and judges only those that have not changed in between.

Drives `protocol.importing.translation` and `protocol.importing.outboxes`.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable, Generator, Iterable
from contextlib import contextmanager
from functools import cache
from itertools import groupby
from typing import Any, Final, TypeVar

import msgspec

from restate_node.protocol.importing.digests import Tally
from restate_node.protocol.importing.outboxes import Traffic, traffic_of
from restate_node.protocol.importing.refusals import Cause, Refusals, Refused
from restate_node.protocol.importing.source_rows import SourceInvocation, failure_in
from restate_node.protocol.importing.splitting import PART_BYTES_MAX, PART_ENTRIES_MAX
from restate_node.protocol.importing.translation import Surroundings, Translator
from restate_node.protocol.importing.validation import objection
from restate_node.protocol.partition.rows.journal_table import JournalRow
from restate_node.tools.ctl.importing.dry_run_file import DryRunFile
from restate_node.tools.ctl.importing.source import Endpoint
from restate_node.tools.ctl.importing.spool import Command, Owner, Rows, Spool
from restate_node.tools.ctl.importing.target import check_size
from restate_node.tools.ctl.output.progress import Meter
from restate_node.types.execution.attempts import MalformedMessage
from restate_node.types.execution.imports import ImportedStage
from restate_node.types.execution.invocations import (
    KILLED,
    Caller,
    Failure,
    RawInvocationId,
    Success,
    id_text,
    partition_key_of_id,
)
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.wal import ImportState
from restate_node.wire import journal_codec as codec

Item = TypeVar("Item")

ITEMS_PER_TURN: Final = 256
_HOLDERS, _QUEUED, _OTHERS, _STATE = range(4)
"""The order of the commands. The holder of a key comes before those that wait for it."""
_NOTHING_SENT: Final = Traffic()
_ENTRIES: Final = "SELECT id, index, entry_type, raw, appended_at FROM sys_journal"
_READ_AGAIN: Final = "SELECT id, modified_at, journal_size FROM sys_invocation_status"
_PLACES: Final = {
    "sys_vqueues": "SELECT entry_id, id, has_lock, status = 'scheduled', run_at, sequence_number "
    "FROM sys_vqueues WHERE stage <> 'finished' AND entry_kind = 'invocation'",
    "sys_inbox": "SELECT id, '' AS a, false AS b, false AS c, 0 AS d, sequence_number "
    "FROM sys_inbox WHERE id IS NOT NULL",
    "sys_keyed_service_status": "SELECT invocation_id, '' AS a, true AS b, false AS c, 0 AS d, "
    "0 AS e FROM sys_keyed_service_status WHERE invocation_id IS NOT NULL",
}
"""Restate 1.8 has its queues and locks in the first table, and 1.7 by default in the others."""
_PATCHES: Final = (
    "SELECT entry_id FROM sys_vqueues WHERE stage <> 'finished' AND entry_kind <> 'invocation'",
    "SELECT concat(service_name, '/', service_key) FROM sys_inbox WHERE id IS NULL",
)
_OWNER: Final = "service_name, service_key, scope"
_REJECTED: Final = f"SELECT {_OWNER}, key FROM sys_promise WHERE completion_failure IS NOT NULL"


class Planner:
    """Makes the plan of one import. Methods raise CtlError and sqlite3.Error."""

    def __init__(
        self,
        admin: Endpoint,
        spool: Spool,
        saved: DryRunFile,
        translator: Translator,
        *,
        is_stopped: bool,
    ) -> None:
        self._admin = admin
        self._spool = spool
        self._saved = saved
        self._translator = translator
        self._is_stopped = is_stopped
        self._delivered_until_ms = saved.delivered_until_ms()
        self._paused_queues: dict[str, bool] = {}
        """Whether each paused queue has an invocation in a scope."""
        self._has_plain_rejections = cache(translator.registry.has_plain_rejections)
        self.tally = Tally()
        self.refusals = Refusals()
        self.statuses = Counter[str]()

    async def read(self) -> None:
        """Copy the invocations, their journals and their queues."""
        admin, spool = self._admin, self._spool
        if not self._is_stopped:
            await self._copy("Reading promises", _REJECTED, spool.add_settled)
        # With fewer columns, Restate leaves `scheduled_start_at` empty.
        query, columns = "SELECT * FROM sys_invocation_status", SourceInvocation.__struct_fields__
        await self._copy("Reading invocations", query, spool.add_invocations, columns)
        await self._copy("Reading journals", _ENTRIES, spool.add_entries)
        tables = {
            name for (name,) in admin.rows("SELECT table_name FROM information_schema.tables")
        }
        for table in filter(tables.__contains__, _PLACES):
            await self._copy("Reading queues", _PLACES[table], spool.add_places)
        for query in _PATCHES:
            await self._copy("Reading queues", query, self._refuse_patches)
        paused = admin.rows("SELECT id FROM sys_vqueue_meta WHERE queue_is_paused")
        self._paused_queues = {queue: False for (queue,) in paused}
        if not self._is_stopped:
            await self._copy("Reading invocations again", _READ_AGAIN, spool.add_read_again)
        spool.index_source()

    async def save_results(self, ingress: Endpoint) -> None:
        """Save each result that outlasts its journal, while the ingress still answers."""
        async for _, row, _ in _in_turns("Saving results", self._spool.invocations()):
            is_needed = row.outlasts_journal and self._saved.result(row) is None
            if is_needed and (outcome := ingress.result(row.id)) is not None:
                self._saved.save_result(row, outcome)

    async def translate(self) -> None:
        """Make the commands. Who waits for an invocation is known only after all journals."""
        spool, last_command_ms = self._spool, 0
        async for invocation, row, is_unchanged in _in_turns("Checking", spool.invocations()):
            self.statuses[row.status] += 1
            if not (self._is_stopped or is_unchanged):
                spool.unsettle(_owner(row))
            elif (row.journal_size or 0) > 1:
                with self._refusing(None):  # The second pass reports it.
                    last_command_ms = max(last_command_ms, self._note_traffic(invocation, row))
        spool.index_traffic()
        async for invocation, row, is_unchanged in _in_turns("Translating", spool.invocations()):
            if row.vqueue_id in self._paused_queues and row.scope:
                self._paused_queues[row.vqueue_id or ""] = True
            if self._is_stopped or is_unchanged:
                with self._refusing(row):
                    self._add_invocation(invocation, row)
        for invocation, following in spool.lines():
            self.tally.add_place(invocation, following)
        for queue in (queue for queue, is_used in self._paused_queues.items() if not is_used):
            self.refusals.add(Cause.PAUSED_QUEUE, queue)
        self._check_messages(last_command_ms)
        await self._copy(
            "Reading state", f"SELECT {_OWNER}, key, value FROM state", self._add_state
        )
        outcomes = "completion_success_value, completion_failure"
        query = f"SELECT {_OWNER}, key, {outcomes} FROM sys_promise WHERE completed"
        await self._copy("Reading promises", query, self._add_promises)

    # ------------------------------------------------------------ invocations

    def _journal(self, invocation: RawInvocationId, row: SourceInvocation) -> list[JournalRow]:
        journal = self._spool.journal(invocation)
        if journal is None or not (journal or row.has_ended):
            raise Refused(Cause.OLD_JOURNAL)
        if row.journal_size not in (None, len(journal)):
            raise Refused(Cause.OLD_JOURNAL)
        return journal

    def _note_traffic(self, invocation: RawInvocationId, row: SourceInvocation) -> int:
        """Store what an invocation sends and waits for. Returns the time of its last command."""
        spool, journal = self._spool, self._journal(invocation, row)
        traffic = traffic_of(codec, journal)
        owner = _owner(row)
        is_killed = bool(row.completion_failure) and failure_in(row.completion_failure) == KILLED
        spool.add_sent(invocation, traffic, row.completed_at if is_killed else None)
        for name, failure in traffic.rejections.items():
            spool.add_rejection(owner, name, failure, row.modified_at)
        target = self._translator.target(invocation, row)
        seed = self._translator.seed(invocation, row, len(journal))
        spool.add_calls((to, Caller(invocation, target, at, seed)) for to, at in traffic.calls)
        if row.has_ended:
            return traffic.last_command_ms
        for _, name in traffic.promises:
            spool.add_promise_wait(owner, name, invocation)
        for callee, completion, is_call in traffic.waits:
            spool.add_wait(callee, Caller(invocation, target, completion, seed), is_call=is_call)
        return traffic.last_command_ms

    def _add_invocation(self, invocation: RawInvocationId, row: SourceInvocation) -> None:
        journal, traffic = self._journal(invocation, row), _NOTHING_SENT
        is_paused = row.vqueue_id in self._paused_queues
        place = None if row.has_ended else self._spool.place(invocation)
        if not (self._is_stopped or row.has_ended or place) and row.vqueue_id:
            return  # The scan has missed it, since it moved between the stages of its queue.
        holds_key, run_at, number, is_overtaken = place or (False, 0, 0, False)
        if row.has_ended:
            result = None if journal else self._saved.result(row)
            around = Surroundings(is_queue_paused=is_paused, saved_result=result)
        else:
            awaiters = self._spool.awaiters(invocation)
            around = Surroundings(bool(holds_key), bool(is_overtaken), is_paused, awaiters)
        around = around._replace(creator=self._spool.creator(invocation, row))
        if len(journal) > 1 and not row.has_ended:
            traffic = traffic_of(codec, journal)
        command = self._translator.command(invocation, row, journal, traffic, around)
        assert command.status is not None, "the journal is whole"
        stage, target = command.status.stage, command.invocation.target
        if traffic.unanswered:
            raise Refused(Cause.IN_OUTBOX, f"the answer to its {traffic.unanswered[0]}")
        if row.has_ended and not journal and (row.completed_at or 0) > self._delivered_until_ms:
            raise Refused(Cause.IN_OUTBOX, "it has ended without a journal after the last dry run")
        if stage is ImportedStage.QUEUED and place is None:
            raise Refused(Cause.UNREADABLE, "it waits, but is in no queue")
        order, line = (_OTHERS, 0, 0), None
        if stage.is_in_flight or stage is ImportedStage.QUEUED:
            order = (_QUEUED, run_at or 0, number)
            if stage.is_in_flight:
                # In a cut-off, each call that waits for a slot begins, and fails.
                order = (_HOLDERS, max(row.created_at, row.scheduled_start_at or 0), number)
            line = (target.service, target.key, target.scope) if target.kind.is_exclusive else None
        self._add(order, line, partition_key_of_id(invocation), command)

    def _check_messages(self, last_command_ms: int) -> None:
        spool, since_ms = self._spool, self._delivered_until_ms
        if not self._is_stopped:
            for waiter, callee in spool.lost_callees():
                self._refuse_sender(Cause.LOST_CALLEE, waiter, id_text(callee))
            return
        for waiter, callee in spool.unanswered_waits():
            self._refuse_sender(
                Cause.IN_OUTBOX, waiter, f"a call of {id_text(callee)}, or its answer"
            )
        for sender, receiver, kind in spool.undelivered(since_ms):
            self._refuse_sender(Cause.IN_OUTBOX, sender, f"{kind} {id_text(receiver)}")
        for service in self._translator.registry.services:
            if not service.keeps_journals and last_command_ms >= since_ms:
                self.refusals.add(Cause.NO_JOURNALS, service.name)

    def _refuse_sender(self, cause: Cause, sender: RawInvocationId, detail: str) -> None:
        self.refusals.add(cause, str(self._spool.invocation(sender)), detail)

    def _refuse_patches(self, rows: Rows) -> None:
        for (name,) in rows:
            self.refusals.add(Cause.STATE_PATCH, name)

    # ------------------------------------------------------------ state

    def _add_state(self, rows: Rows) -> None:
        for (service, key, scope), entries in groupby(rows, lambda row: row[:3]):
            part, size_bytes = dict[str, bytes](), 0
            for *_, name, value in entries:
                if size_bytes > PART_BYTES_MAX or len(part) == PART_ENTRIES_MAX:
                    self._add_object(ImportState(service, key, scope, part, {}))
                    part, size_bytes = {}, 0
                part[name] = value
                size_bytes += len(name) + len(value)
            self._add_object(ImportState(service, key, scope, part, {}))

    def _add_promises(self, rows: Rows) -> None:
        for service, key, scope, name, value, failure_text in rows:
            recorded, waiter = self._spool.promise(owner := (service, key, scope), name)
            if waiter is not None and self._is_stopped:
                self._refuse_sender(Cause.IN_OUTBOX, waiter, f"the promise {name!r}")
            with self._refusing(f"{service}/{key}"):
                outcome = Success(value or b"")
                if failure_text:
                    outcome = self._rejection(owner, name, failure_in(failure_text), recorded)
                self._add_object(ImportState(service, key, scope, {}, {name: outcome}))

    def _rejection(
        self, owner: Owner, name: str, bare: Failure, recorded: Failure | None
    ) -> Failure:
        """The failure of a promise with its metadata, which the table leaves out."""
        known = recorded or self._saved.rejection(owner, name)
        if known and Failure(known.code, known.message) == bare:
            if not self._is_stopped:
                self._saved.save_rejection(owner, name, known)
            return known
        is_judged = self._is_stopped or self._spool.is_settled(owner, name)
        if is_judged and not self._has_plain_rejections(owner[0]):
            raise Refused(Cause.UNKNOWN_METADATA, f"the promise {name!r}")
        return bare

    def _add_object(self, command: ImportState) -> None:
        with self._refusing(f"{command.service}/{command.key}"):
            self._add(
                (_STATE, 0, 0), None, partition_key_of_key(command.key, command.scope), command
            )

    # ------------------------------------------------------------ steps

    def _add(
        self, order: tuple[int, int, int], line: Owner | None, partition_key: int, command: Command
    ) -> None:
        if reason := objection(codec, partition_key, command):
            raise Refused(Cause.UNREADABLE, reason)
        before_bytes = self.tally.size_bytes
        self.tally.add_command(command)
        check_size(command, self.tally.size_bytes - before_bytes)
        self._spool.add_command(order, line, partition_key, command)

    @contextmanager
    def _refusing(self, subject: object) -> Generator[None]:
        try:
            yield
        except (Refused, MalformedMessage, msgspec.ValidationError) as error:
            cause = error.cause if isinstance(error, Refused) else Cause.UNREADABLE
            # A working server always has messages on their way.
            if subject is not None and (self._is_stopped or cause is not Cause.IN_OUTBOX):
                self.refusals.add(cause, str(subject), str(error))

    async def _copy(
        self,
        title: str,
        query: str,
        store: Callable[[list[tuple[Any, ...]]], None],
        columns: tuple[str, ...] = (),
    ) -> None:
        with Meter(title) as meter:
            for batch in self._admin.query(query, columns):
                store(batch)
                meter.add(len(batch))
                await asyncio.sleep(0)  # for Ctrl-C


def _owner(row: SourceInvocation) -> Owner:
    return row.target_service_name, row.target_service_key or "", row.scope


async def _in_turns(title: str, items: Iterable[Item]) -> AsyncIterator[Item]:
    with Meter(title) as meter:
        for number, item in enumerate(items, 1):
            yield item
            if number % ITEMS_PER_TURN == 0:
                meter.add(ITEMS_PER_TURN)
                await asyncio.sleep(0)  # for Ctrl-C
