"""The file in which a dry run leaves what only a working server tells.

That is the results whose journals have expired, which only the ingress has, and the time up to
which all messages were delivered (`protocol.importing.outboxes`). It also has the failures of
rejected promises, whose journals may expire before the import.
"""

from __future__ import annotations

import sqlite3
from pathlib import Path
from typing import Final

import msgspec

from restate_node.protocol.importing.source_rows import SourceInvocation
from restate_node.tools.ctl.importing.spool import Owner
from restate_node.types.execution.invocations import Failure, Outcome

_TABLES: Final = """
CREATE TABLE IF NOT EXISTS results (id, completed_at, outcome, PRIMARY KEY (id, completed_at));
CREATE TABLE IF NOT EXISTS rejections (promise PRIMARY KEY, failure);
CREATE TABLE IF NOT EXISTS delivered (cluster PRIMARY KEY, until_ms);
"""


class DryRunFile:
    """The saved facts of the cluster with this fingerprint. Raises OSError and sqlite3.Error."""

    def __init__(self, path: Path, cluster: str, *, may_create: bool) -> None:
        if may_create:
            path.touch(0o600)
        self._cluster = cluster
        self._database = sqlite3.connect(path if path.exists() else ":memory:")
        self._database.executescript(_TABLES)

    def close(self) -> None:
        """Keep the results so far, so that the next dry run reads only the others."""
        self._database.commit()
        self._database.close()

    def result(self, row: SourceInvocation) -> Outcome | None:
        query = "SELECT outcome FROM results WHERE id = ? AND completed_at = ?"
        found = self._database.execute(query, (row.id, row.completed_at)).fetchone()
        return found and msgspec.msgpack.decode(found[0], type=Outcome)

    def save_result(self, row: SourceInvocation, outcome: Outcome) -> None:
        values = row.id, row.completed_at, msgspec.msgpack.encode(outcome)
        self._database.execute("INSERT INTO results VALUES (?, ?, ?)", values)

    def rejection(self, owner: Owner, name: str) -> Failure | None:
        query = "SELECT failure FROM rejections WHERE promise = ?"
        promise = msgspec.msgpack.encode((self._cluster, owner, name))
        found = self._database.execute(query, (promise,)).fetchone()
        return found and msgspec.msgpack.decode(found[0], type=Failure)

    def save_rejection(self, owner: Owner, name: str, failure: Failure) -> None:
        values = map(msgspec.msgpack.encode, ((self._cluster, owner, name), failure))
        self._database.execute("REPLACE INTO rejections VALUES (?, ?)", tuple(values))

    def delivered_until_ms(self) -> int:
        """0 if no dry run has seen this cluster at work."""
        query = "SELECT coalesce(max(until_ms), 0) FROM delivered WHERE cluster = ?"
        return self._database.execute(query, (self._cluster,)).fetchone()[0]

    def save_delivery(self, until_ms: int) -> None:
        self._database.execute("REPLACE INTO delivered VALUES (?, ?)", (self._cluster, until_ms))
