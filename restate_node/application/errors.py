"""The errors of a process that is linked to a node."""

from __future__ import annotations


class EmbeddingError(Exception):
    """An argument is wrong, or the node cannot be started or reached. The message is one line that
    says what to change. A call that was open may have been stored, and then runs when the node is
    back.
    """


class NotNow(Exception):
    """A join has failed for a reason that may pass. Programs never see it."""


class StreamError(Exception):
    """A stream cannot be written. The message is one line. If a step lets it pass, the step is
    retried, and readers lose the text of this attempt.
    """
