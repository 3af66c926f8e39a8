"""The request for table rows that only one node knows. Admin nodes send it to every node for
queries.
"""

from __future__ import annotations

from typing import Any

from restate_node.types.messages import Message


class ReadNodeRows(Message, frozen=True):
    """Read all rows of one of `cluster_tables.NODE_TABLES` on this node. A node that does not know
    the table answers NOT_READY.
    """

    table: str


class NodeRows(Message, frozen=True):
    """One list per row, with the values in the order of the table's columns."""

    rows: list[list[Any]]
