"""A temporary database with the old server's rows, and with the commands that are made of them.

It sorts and joins on disk, so the command's memory does not grow with the data. SQLite unlinks the
file at once, so nothing stays behind. Methods raise sqlite3.Error.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Any, Final, TypeAlias

import msgspec

from restate_node.protocol.importing.outboxes import Traffic
from restate_node.protocol.importing.source_rows import SourceInvocation, entry_kind
from restate_node.protocol.importing.translation import Awaiter
from restate_node.protocol.partition.rows.journal_table import JournalRow
from restate_node.types.execution.invocations import (
    Caller,
    Failure,
    RawInvocationId,
    parse_id_text,
)
from restate_node.types.execution.journal import Entry
from restate_node.types.wal import ImportInvocation, ImportState

Rows: TypeAlias = Iterable[tuple[Any, ...]]
Owner: TypeAlias = tuple[str, str, str | None]
"""Service, key and scope."""
Command: TypeAlias = ImportState | ImportInvocation

_TABLES: Final = """
PRAGMA journal_mode = OFF;
PRAGMA cache_size = -16000;
CREATE TABLE invocations (id, status, changes, row);
CREATE TABLE read_again (id, changes);
CREATE TABLE entries (id, number, kind, payload, at_ms);
CREATE TABLE places (id, queue, holds_key, is_delayed, run_at, number);
CREATE TABLE waits (callee, waiter, is_call, caller);
CREATE TABLE calls (callee, sender, caller);
CREATE TABLE callees (callee, sender, at_ms, is_killed);
CREATE TABLE signals_sent (receiver, signal, sender, at_ms);
CREATE TABLE signals_received (receiver, signal);
CREATE TABLE promises (owner, name, failure, waiter, at_ms);
CREATE INDEX promises_by_name ON promises (owner, name);
CREATE TABLE settled (owner, name, PRIMARY KEY (owner, name));
CREATE TABLE commands (rank, run_at, number, line, id, partition_key, command);
"""
_SOURCE_INDEXES: Final = """
CREATE INDEX invocations_by_id ON invocations (id, status);
CREATE INDEX read_again_by_id ON read_again (id, changes);
CREATE INDEX entries_by_id ON entries (id, number);
CREATE INDEX places_by_id ON places (id);
CREATE INDEX places_by_queue ON places (queue, run_at, number) WHERE NOT is_delayed;
"""
_TRAFFIC_INDEXES: Final = """
CREATE INDEX waits_by_callee ON waits (callee);
CREATE INDEX calls_by_callee ON calls (callee, sender);
CREATE INDEX signals_by_receiver ON signals_received (receiver, signal);
"""
_INVOCATIONS: Final = """
SELECT id, row, EXISTS (SELECT 1 FROM read_again a WHERE a.id = i.id AND a.changes = i.changes)
FROM invocations i
"""
_PLACE: Final = """
SELECT holds_key, run_at, number, is_delayed AND EXISTS (
  SELECT 1 FROM places later WHERE later.queue = own.queue AND NOT later.is_delayed
  AND NOT later.holds_key AND (later.run_at, later.number) > (own.run_at, own.number)
  AND (SELECT status FROM invocations WHERE id = later.id) = 'inboxed'
) FROM places own WHERE id = ?
"""
_UNANSWERED_WAITS: Final = """
SELECT waiter, callee FROM waits LEFT JOIN invocations i ON i.id = callee
WHERE i.id IS NULL OR status = 'completed'
"""
_LOST_CALLEES: Final = """
SELECT waiter, callee FROM waits
WHERE callee NOT IN (SELECT id FROM invocations) AND callee NOT IN (SELECT id FROM read_again)
"""
_UNDELIVERED: Final = """
SELECT sender, callee, 'a call of' FROM callees LEFT JOIN invocations i ON i.id = callee
WHERE at_ms > :since AND NOT is_killed AND i.id IS NULL
UNION ALL
SELECT sender, callee, 'the kill of' FROM callees JOIN invocations i ON i.id = callee
WHERE at_ms > :since AND is_killed AND status <> 'completed'
UNION ALL
SELECT sender, receiver, 'a signal to' FROM signals_sent s JOIN invocations i ON i.id = receiver
WHERE status <> 'completed' GROUP BY receiver, signal HAVING max(at_ms) > :since AND count(*) > (
  SELECT count(*) FROM signals_received r WHERE r.receiver = s.receiver AND r.signal = s.signal
)
"""
_PROMISE: Final = """
WITH own AS (SELECT * FROM promises WHERE owner = ? AND name = ?)
SELECT (SELECT failure FROM own ORDER BY at_ms DESC), (SELECT max(waiter) FROM own)
"""
_ORDER: Final = "rank, run_at, number, rowid"
_encode = msgspec.msgpack.Encoder().encode
_decode_row = msgspec.msgpack.Decoder(SourceInvocation).decode
_decode_command = msgspec.msgpack.Decoder(Command).decode
_raw_id = lru_cache(maxsize=64)(parse_id_text)


class Spool:
    """The copy of one reading of the old server."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("", check_same_thread=False)
        self._database.executescript(_TABLES)
        self._execute = self._database.execute

    def close(self) -> None:
        self._database.close()

    # ------------------------------------------------------------ the old server's rows

    def add_invocations(self, rows: Rows) -> None:
        """The columns are the fields of `SourceInvocation`."""
        found = (SourceInvocation(*row) for row in rows)
        self._insert(
            "invocations",
            [
                (_raw_id(r.id), r.status, _encode((r.modified_at, r.journal_size)), _encode(r))
                for r in found
            ],
        )

    def add_read_again(self, rows: Rows) -> None:
        """Id, time of change and journal size, from a second reading of a working server."""
        self._insert("read_again", [(_raw_id(text), _encode(changes)) for text, *changes in rows])

    def add_entries(self, rows: Rows) -> None:
        """Id, index, type, payload and time."""
        self._insert(
            "entries",
            [(_raw_id(text), at, entry_kind(kind), *rest) for text, at, kind, *rest in rows],
        )

    def add_places(self, rows: Rows) -> None:
        """Id, queue, whether it holds its key, whether it is delayed, and its two sort keys."""
        self._insert("places", [(_raw_id(text), *rest) for text, *rest in rows])

    def add_settled(self, rows: Rows) -> None:
        """Owner and name of the promises that a working server had rejected before the reading."""
        found = [(_encode(row[:3]), row[3]) for row in rows]
        self._database.executemany("REPLACE INTO settled VALUES (?, ?)", found)

    def unsettle(self, owner: Owner) -> None:
        """Note that a journal of this workflow has changed during the reading."""
        self._execute("DELETE FROM settled WHERE owner = ?", (_encode(owner),))

    def is_settled(self, owner: Owner, name: str) -> bool:
        query = "SELECT count(*) FROM settled WHERE owner = ? AND name = ?"
        return self._execute(query, (_encode(owner), name)).fetchone()[0] > 0

    def index_source(self) -> None:
        self._database.executescript(_SOURCE_INDEXES)

    def invocations(self) -> Iterator[tuple[RawInvocationId, SourceInvocation, bool]]:
        """Each invocation, and whether the second reading has found it unchanged."""
        for invocation, row, is_unchanged in self._execute(_INVOCATIONS):
            yield invocation, _decode_row(row), is_unchanged

    def invocation(self, invocation: RawInvocationId) -> SourceInvocation:
        query = "SELECT row FROM invocations WHERE id = ?"
        return _decode_row(self._execute(query, (invocation,)).fetchone()[0])

    def status(self, text: str) -> str:
        """The status of the invocation with this id. Empty if the old server has none."""
        query = "SELECT coalesce(max(status), '') FROM invocations WHERE id = ?"
        return self._execute(query, (_raw_id(text),)).fetchone()[0]

    def journal(self, invocation: RawInvocationId) -> list[JournalRow] | None:
        """None if it has a gap, or an entry of an unknown type."""
        query = "SELECT number, kind, payload, at_ms FROM entries WHERE id = ? ORDER BY number"
        rows = self._execute(query, (invocation,)).fetchall()
        if any(row[0] != index or row[1] is None for index, row in enumerate(rows)):
            return None
        return [JournalRow(at, Entry(kind, payload), at_ms) for at, kind, payload, at_ms in rows]

    def place(self, invocation: RawInvocationId) -> tuple[bool, int, int, bool] | None:
        """Whether it holds its key, its two sort keys, and `Surroundings.is_overtaken`."""
        return self._execute(_PLACE, (invocation,)).fetchone()

    # ------------------------------------------------------------ what journals say

    def add_sent(self, sender: RawInvocationId, traffic: Traffic, killed_at_ms: int | None) -> None:
        self._insert("callees", [(one, sender, at_ms, False) for one, at_ms in traffic.callees])
        sent = traffic.signals_sent
        self._insert("signals_sent", [(to, signal, sender, at_ms) for to, signal, at_ms in sent])
        self._insert("signals_received", [(sender, one) for one in traffic.signals_received])
        if killed_at_ms is not None:
            calls = (wait.callee for wait in traffic.waits if wait.is_call)
            self._insert("callees", [(one, sender, killed_at_ms, True) for one in calls])

    def add_calls(self, calls: Iterable[tuple[RawInvocationId, Caller]]) -> None:
        self._insert("calls", [(callee, one.invocation, _encode(one)) for callee, one in calls])

    def add_wait(self, callee: RawInvocationId, caller: Caller, *, is_call: bool) -> None:
        self._insert("waits", [(callee, caller.invocation, is_call, _encode(caller))])

    def add_rejection(self, owner: Owner, name: str, failure: Failure, at_ms: int) -> None:
        self._insert("promises", [(_encode(owner), name, _encode(failure), None, at_ms)])

    def add_promise_wait(self, owner: Owner, name: str, waiter: RawInvocationId) -> None:
        self._insert("promises", [(_encode(owner), name, None, waiter, None)])

    def index_traffic(self) -> None:
        self._database.executescript(_TRAFFIC_INDEXES)

    def awaiters(self, callee: RawInvocationId) -> tuple[Awaiter, ...]:
        query = "SELECT caller, is_call FROM waits WHERE callee = ? ORDER BY waiter, caller"
        return tuple(
            Awaiter(msgspec.msgpack.decode(caller, type=Caller), bool(is_call))
            for caller, is_call in self._execute(query, (callee,))
        )

    def creator(self, callee: RawInvocationId, row: SourceInvocation) -> Caller | None:
        """The call that has created this invocation, if a journal still has it."""
        if not row.invoked_by_id:
            return None
        query = "SELECT caller FROM calls WHERE callee = ? AND sender = ? ORDER BY rowid"
        found = self._execute(query, (callee, _raw_id(row.invoked_by_id))).fetchone()
        return found and msgspec.msgpack.decode(found[0], type=Caller)

    def promise(self, owner: Owner, name: str) -> tuple[Failure | None, RawInvocationId | None]:
        """The failure of a promise in the newest journal, and an invocation that waits for it."""
        failure, waiter = self._execute(_PROMISE, (_encode(owner), name)).fetchone()
        return failure and msgspec.msgpack.decode(failure, type=Failure), waiter

    def unanswered_waits(self) -> Iterator[tuple[RawInvocationId, RawInvocationId]]:
        """Waiter and callee, where the callee has ended or is missing."""
        return self._execute(_UNANSWERED_WAITS)

    def lost_callees(self) -> Iterator[tuple[RawInvocationId, RawInvocationId]]:
        """Waiter and callee, where neither reading has found the callee."""
        return self._execute(_LOST_CALLEES)

    def undelivered(self, since_ms: int) -> Iterator[tuple[RawInvocationId, RawInvocationId, str]]:
        """Sender, receiver and kind of each later message without a trace at its receiver."""
        return self._execute(_UNDELIVERED, {"since": since_ms})

    # ------------------------------------------------------------ commands

    def add_command(
        self, order: tuple[int, int, int], line: Owner | None, partition_key: int, command: Command
    ) -> None:
        """`line` is the object whose key the invocation holds or waits for."""
        invocation = command.invocation.id if isinstance(command, ImportInvocation) else None
        keys = line and _encode(line), invocation, partition_key.to_bytes(8)
        self._insert("commands", [(*order, *keys, _encode(command))])

    def lines(self) -> Iterator[tuple[RawInvocationId, RawInvocationId | None]]:
        """Each invocation in the line of an object, with the one behind it."""
        return self._execute(
            f"SELECT id, lead(id) OVER (PARTITION BY line ORDER BY {_ORDER}) FROM commands "
            "WHERE line IS NOT NULL"
        )

    def count_commands(self) -> int:
        return self._execute("SELECT count(*) FROM commands").fetchone()[0]

    def commands(self) -> Iterator[tuple[int, Command]]:
        """The partition key and the command of each record, in the order of the import."""
        self._execute("CREATE INDEX commands_in_order ON commands (rank, run_at, number)")
        query = f"SELECT partition_key, command FROM commands ORDER BY {_ORDER}"
        for partition_key, command in self._execute(query):
            yield int.from_bytes(partition_key), _decode_command(command)

    def _insert(self, table: str, rows: list[tuple[Any, ...]]) -> None:
        if rows:
            marks = ", ".join("?" * len(rows[0]))
            self._database.executemany(f"INSERT INTO {table} VALUES ({marks})", rows)
