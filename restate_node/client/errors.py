"""The errors of a process that is linked to a node."""

from __future__ import annotations

_PUBLIC = "restate_node.embedding"
"""The module name that tracebacks show: that from which programs import these errors."""


class EmbeddingError(Exception):
    """The base of the errors of `embedded` and `connect`. Its message says what to change."""

    __module__ = _PUBLIC


class ConfigurationError(EmbeddingError):
    """An argument, a credential or the setup is wrong. Nothing was sent, and a retry fails, too."""

    __module__ = _PUBLIC


class NotSentError(EmbeddingError):
    """Nothing was sent, as when no node can be reached. It is safe to retry."""

    __module__ = _PUBLIC


class OutcomeUnknownError(EmbeddingError):
    """The request was sent, but not answered. If the cluster has stored it, it still runs. Retry
    only with the same idempotency key or workflow key.
    """

    __module__ = _PUBLIC


class TransientConnectError(Exception):
    """A join has failed for a reason that may pass. Programs never see it."""

    def __init__(self, text: str, retry_after_s: float = 0.0) -> None:
        super().__init__(text)
        self.retry_after_s = retry_after_s
        """How long the same route must not be dialled again."""


class StreamError(Exception):
    """A writer is used in the wrong place, or its attempt has ended.

    The message is one line. If a step does not catch it, the step is retried, and readers lose the
    text of this attempt.
    """

    __module__ = _PUBLIC
