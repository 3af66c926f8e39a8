"""The errors of a process that is linked to a node."""

from __future__ import annotations


class EmbeddingError(Exception):
    """The base of the errors of `embedded` and `connect`. Its message says what to change."""


class ConfigurationError(EmbeddingError):
    """An argument, a credential or the setup is wrong. Nothing was sent, and a retry fails, too."""


class NotSentError(EmbeddingError):
    """Nothing was sent, as when no node can be reached. It is safe to retry."""


class OutcomeUnknownError(EmbeddingError):
    """The request was sent, but not answered. If the cluster has stored it, it still runs. Retry
    only with the same idempotency key or workflow key.
    """


class TransientConnectError(Exception):
    """A join has failed for a reason that may pass. Programs never see it."""

    def __init__(self, text: str, retry_after_s: float = 0.0) -> None:
        super().__init__(text)
        self.retry_after_s = retry_after_s
        """For so long, the same route must not be dialled again."""


class StreamError(Exception):
    """A writer is used in the wrong place, or its attempt has ended. The message is one line. If a
    step lets it pass, the step is retried, and readers lose the text of this attempt.
    """


for _error in (EmbeddingError, *EmbeddingError.__subclasses__(), StreamError):
    _error.__module__ = "restate_node.embedding"  # Tracebacks show the module that programs import.
