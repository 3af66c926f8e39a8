"""Why something cannot be imported, and what the operator can do about it."""

from __future__ import annotations

from collections import Counter
from enum import Enum
from typing import Final

NAMES_MAX: Final = 100
"""How many names are kept of each cause."""

_END: Final = "Let it end at the old server, or cancel it there"
_AGAIN: Final = (
    "Unfreeze the old server, and keep it throttled or cut off from its services. After 10 seconds "
    "run this command with --dry-run, and stop the old server again"
)


class Cause(Enum):
    """A reason for a refusal, with its remedy."""

    SUBSCRIPTION = (
        "a Kafka subscription remains",
        "Hand it over: see `restatectl docs coming-from-restate/kafka-subscriptions`",
    )
    STATE_PATCH = "a change of state waits in a queue", "Let the calls before it end"
    PAUSED_QUEUE = "a paused queue is empty or has no scope", "Resume it at the old server"
    RULE = "this cluster does not accept a rule", "Change or delete it at the old server"
    UNREACHABLE = (
        "this cluster cannot register a deployment that is in use",
        "Start its service, and let it accept this cluster's nodes and their signing key",
    )
    CHANGED_CODE = (
        "a deployment's code has other handlers than the old server knows",
        "Register it again at the old server, with --force",
    )
    NOT_NEWEST = (
        "a service's calls do not go to its newest deployment",
        "Remove the newer deployment at the old server, or register the current code again",
    )
    NO_DEPLOYMENT = (
        "an open invocation needs a deployment or a handler that was removed",
        "Resume it on another deployment at the old server, or kill it there",
    )
    CHANGED_KIND = (
        "an invocation holds its object's key, or lacks it, against its handler's kind",
        "Resume it if it is paused. " + _END,
    )
    OLD_PROTOCOL = "an open invocation uses a service protocol other than 5, 6 or 7", _END
    OLD_JOURNAL = "a journal has version 1, or is not whole", f"{_END}. Purge it if it has ended"
    UNKNOWN_SEED = (
        "the random seed is unknown: the invocation was restarted, or began under Restate 1.7 on "
        "a server that has unique seeds now",
        _END,
    )
    UNKNOWN_SEED_OF_FAILED = (
        "a failed invocation has an unknown random seed, so a retry would draw other values",
        "Purge its journal at the old server with PATCH /invocations/ID/purge-journal, or wait "
        "until that expires",
    )
    UNKNOWN_METADATA = (
        "no journal has the failure of a rejected promise, and its SDK may have added metadata",
        "At the old server, call a shared handler that peeks at the promise and keeps its journal, "
        "and repeat the dry run. If the workflow's deployment is removed, register it again first. "
        "Or purge the workflow",
    )
    FOREIGN_ID = (
        "an id does not follow from its key, so a repeated request would run again",
        f"{_END}. Then purge it",
    )
    UNREADABLE = "this cluster cannot store it", f"{_END}. Then purge it, or clear the state"
    RESULT_NOT_SAVED = "a result has no journal, and no dry run has saved it", _AGAIN
    IN_OUTBOX = "a message may be stuck in an outbox of the old server", _AGAIN
    NO_JOURNALS = "a service keeps no journals, so its last messages cannot be checked", _AGAIN
    LOST_CALLEE = "an invocation waits for another one that does not exist", "Cancel or kill it"

    def __init__(self, reason: str, remedy: str) -> None:
        self.reason = reason
        self.remedy = remedy


class Refused(Exception):
    """One invocation or object cannot be imported."""

    def __init__(self, cause: Cause, detail: str = "") -> None:
        super().__init__(detail)
        self.cause = cause
        self.detail = detail


class Refusals:
    """All refusals of an import: their number for each cause, and the first names."""

    def __init__(self) -> None:
        self.counts = Counter[Cause]()
        self.names: dict[Cause, list[str]] = {}

    def add(self, cause: Cause, name: str, detail: str = "") -> None:
        self.counts[cause] += 1
        if self.counts[cause] <= NAMES_MAX:
            self.names.setdefault(cause, []).append(f"{name}: {detail}" if detail else name)
