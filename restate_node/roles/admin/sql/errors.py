"""How a query can fail."""

from __future__ import annotations

from typing import Final

from restate_node.installation import Extra

HOW_TO_INSTALL_SQL: Final = (
    f"SQL is not installed on this node: run {Extra.SQL.command}, then start it again"
)


class QueryError(Exception):
    """A query has failed, before or during its answer. The message says why."""


class QueryRefused(QueryError):
    """The query is wrong: change it."""

    @property
    def is_unreadable(self) -> bool:
        """Whether the text is not valid SQL. DataFusion gives its kinds of errors as prefixes."""
        return str(self).startswith("SQL error")


class QueryFailed(QueryError):
    """The query went wrong while it ran."""


class QueryTooLarge(QueryFailed):
    """The query needs too much time or memory, or too many rows: narrow it."""


class NoSqlEngine(QueryError):
    """This installation cannot run queries; another node may."""

    def __init__(self) -> None:
        super().__init__(HOW_TO_INSTALL_SQL)


class TooManyQueries(QueryError):
    """No query can be begun now: try again later."""
