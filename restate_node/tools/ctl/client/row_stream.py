"""Reads the rows of a query over the tables of the admin API while they arrive.

    {"rows":[{…},{…  ┊  },{…}]}      pieces end anywhere, so the rest of one waits for the next

`restatectl sql --jsonl` uses it, so its memory does not grow with the answer.
"""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import msgspec

from restate_node.tools.ctl.client.admin_api import decoded
from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.errors import CtlError
from restate_node.types.nodes import Role
from restate_node.wire.pb.methods import OperatorSvc
from restate_node.wire.pb.operator_pb2 import AdminApiRequest, AdminApiResponse

_BEGINNING: Final = re.compile(r'\{"rows":\[|,')
_ROUTE: Final = "POST /query"


async def follow_rows(
    cluster: ClusterClient, sql: str, timeout_ms: int, on_rows: Callable[[list[Any]], None]
) -> None:
    """Pass on all rows of a query. Raises CtlError, also after some of them."""
    body = msgspec.json.encode({"query": sql})
    request, reader = AdminApiRequest(method="POST", path="/query", json=body), _RowReader(on_rows)
    await cluster.follow_any(
        OperatorSvc.CallAdminApi, request, Role.ADMIN, reader.take, timeout_ms, reader.has_begun
    )
    reader.finish()


class _RowReader:
    """Splits one answer into its rows."""

    def __init__(self, on_rows: Callable[[list[Any]], None]) -> None:
        self._on_rows = on_rows
        self._status = 0
        self._decode = codecs.getincrementaldecoder("utf-8")("replace").decode
        self._text = ""
        self._tried = 0
        """The length of the rest that had no whole row."""

    def has_begun(self) -> bool:
        return self._status != 0

    def take(self, response: AdminApiResponse) -> None:
        self._status = response.status
        self._text += self._decode(response.piece)
        if self._status == 200 and len(self._text) >= 2 * self._tried:  # A row may be large.
            self._split()

    def finish(self) -> None:
        if self._status != 200:
            decoded(_ROUTE, self._status, self._text.encode(), object)
        self._split()
        if self._text not in ("]}", '{"rows":[]}'):
            raise CtlError(f"{_ROUTE} got an unreadable answer with the status {self._status}")

    def _split(self) -> None:
        rows, at, decode = list[Any](), 0, json.JSONDecoder().raw_decode
        with suppress(ValueError):  # The rest of the row is in later pieces.
            while beginning := _BEGINNING.match(self._text, at):
                row, at = decode(self._text, beginning.end())
                rows.append(row)
        self._text = self._text[at:]
        self._tried = len(self._text)
        if rows:
            self._on_rows(rows)
