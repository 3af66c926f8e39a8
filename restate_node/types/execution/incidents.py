"""An incident: an invocation has failed for good, or is paused after failed attempts.

Its JSON is the argument of a hook, so users' code depends on these names.
"""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

import msgspec

from restate_node.types.execution.invocations import RawInvocationId

MESSAGE_CHARACTERS_MAX: Final = 4096
RECONCILER: Final = "release keeper"
"""The name under which records and the audit trail note what the release reconciler does."""
CHECK: Final = "replay check"
"""The name under which records note that a check has paused an invocation that does not fit."""
CHECK_OF_WAIT: Final = "replay check of a wait"
"""The name under which records note that a check has paused an invocation whose wait does not fit.
A pause drops that wait, so no later check can tell that other code fits."""
CHECKS: Final = (RECONCILER, CHECK, CHECK_OF_WAIT)
"""An invocation that was paused under one of these names continues on code that fits."""

CLIENT_ERROR: Final = "4xx"
"""The `code_class` in the metric of failures that a handler blames on its caller."""

IncidentStatus: TypeAlias = Literal["failed", "paused", "timed-out", "waiting"]


class Incident(msgspec.Struct, frozen=True):
    """A failed or paused invocation, as reported to its failure hook, the log and the metrics."""

    id: str
    target: str
    service: str
    scope: str | None
    status: IncidentStatus
    code: int
    message: str
    step: str | None
    """The name of the step or call that failed last."""
    attempts: int
    """How many attempts in a row have failed there."""
    caller: str | None
    """The id of the invocation that made the call."""


class StrandedReason(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """An invocation is stranded: its deployment has no worker, and it cannot move to another."""

    invocation: RawInvocationId
    deployment: str
    reason: str
