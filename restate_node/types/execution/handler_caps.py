"""An operator's upper bounds for the options of all handlers: the `max-*` options of a node.

Nodes may have different caps. So a cap applies where a node makes a record or shows a view. The
schema keeps the value that a service has asked for, and no replica reads a cap when it applies a
record.

Used by `types.execution.schema`, and by the views of the admin API.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from restate_node.types.execution.handler_durations import NAMES, Durations
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.retry import InvocationRetryOptions


@dataclass(frozen=True, slots=True, kw_only=True)
class HandlerCaps(Durations[int | None]):
    """An operator's upper bounds for the options of handlers. None means no cap."""

    attempts_max: int | None = None
    _caps_ms: Mapping[str, int] = field(init=False, repr=False, compare=False)
    """The caps that are set, by the name of the duration. The others cost nothing."""

    def __post_init__(self) -> None:
        caps_ms = {name: getattr(self, f"{name}_ms") for name in NAMES}
        present = {name: cap_ms for name, cap_ms in caps_ms.items() if cap_ms is not None}
        object.__setattr__(self, "_caps_ms", present)

    @staticmethod
    def of(options: NodeOptions) -> HandlerCaps:
        """The caps in a node's configuration."""
        return HandlerCaps(
            idempotency_retention_ms=options.idempotency_retention_ms_max,
            workflow_completion_retention_ms=options.workflow_completion_retention_ms_max,
            journal_retention_ms=options.journal_retention_ms_max,
            attempts_max=options.retry_attempts_max,
        )

    def exceeded_by(self, durations: Mapping[str, Any]) -> tuple[str, ...]:
        """The names of the durations above their cap. `durations` are arguments for `Durations`."""
        if not self._caps_ms:
            return ()
        caps_ms = self._caps_ms.items()
        return tuple(name for name, cap in caps_ms if (durations.get(f"{name}_ms") or 0) > cap)

    def capped_durations(self, durations: Mapping[str, Any]) -> Mapping[str, Any]:
        """The given arguments for `Durations`, each lowered to its cap."""
        if not (exceeded := self.exceeded_by(durations)):
            return durations
        return {**durations, **{f"{name}_ms": self._caps_ms[name] for name in exceeded}}

    def capped_attempts(self, attempts: int | None) -> int | None:
        """The maximum number of attempts after applying the cap.

        None means unlimited, and stays so, as in Restate: only an operator can choose that.
        """
        return attempts and min(attempts, self.attempts_max or attempts)

    def attempts_of_stored(self, accepted: int | None) -> int | None:
        """The cap on attempts for a stored invocation that was accepted under the cap `accepted`.

        The higher of `accepted` and this node's cap applies, and None means no cap. So a new or
        lowered cap does not affect the invocation, but a raised or removed cap does.
        """
        return accepted and self.attempts_max and max(accepted, self.attempts_max)

    def capped_policy(self, policy: InvocationRetryOptions) -> InvocationRetryOptions:
        """The policy with the number of attempts in effect."""
        attempts = self.capped_attempts(policy.attempts_max)
        return policy if attempts == policy.attempts_max else replace(policy, attempts_max=attempts)
