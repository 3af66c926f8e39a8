"""The formats of a query's answer. `formats` encodes them."""

from __future__ import annotations

from enum import Enum
from typing import Any

import msgspec


class ResultFormat(Enum):
    """What a client reads. The value is the content type."""

    ARROW = "application/vnd.apache.arrow.stream"
    JSON = "application/json"
    TABLE = "application/vnd.restate-node.table"
    """Private to the web UI."""


class SqlQuery(msgspec.Struct):
    """A query in the SQL of DataFusion."""

    query: str


class SqlRows(msgspec.Struct):
    """The result for a client that accepts JSON. A row leaves out its null columns. A second
    column with the name `id` has the key `id:1`.
    """

    rows: list[dict[str, Any]]
