"""What an answer may look like, for those who ask; the bytes are made in `formats`."""

from __future__ import annotations

from enum import Enum
from typing import Any

import msgspec


class ResultFormat(Enum):
    """What a client reads. The value is the content type."""

    ARROW = "application/vnd.apache.arrow.stream"
    JSON = "application/json"


class SqlQuery(msgspec.Struct):
    """A query in the SQL of DataFusion."""

    query: str


class SqlRows(msgspec.Struct):
    """The result for a client that accepts JSON. A row leaves out its null columns."""

    rows: list[dict[str, Any]]
