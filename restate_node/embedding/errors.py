"""The error of an embedded node."""

from __future__ import annotations


class EmbeddingError(Exception):
    """The node cannot be started or reached. The message is one line that says what to change. A
    call that was open may have been stored, and then runs when the node is back.
    """
