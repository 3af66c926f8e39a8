"""An operator's upper bounds for the options of all handlers: the `max-*` options of a node.

Nodes may have different caps. So a cap applies where a node makes a record or shows a view. The
schema keeps the value that a service has asked for, and no replica reads a cap when it applies a
record.

Used by `types.execution.schema`, and by the views of the admin API.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from restate_node.types.execution.handler_durations import NAMES, Durations
from restate_node.types.options.node import NodeOptions
from restate_node.types.options.retry import InvocationRetryOptions


@dataclass(frozen=True, slots=True, kw_only=True)
class HandlerCaps(Durations[int | None]):
    """An operator's upper bounds for the options of handlers. None means no cap."""

    attempts_max: int | None = None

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

        def is_exceeded(field: str) -> bool:
            cap_ms = getattr(self, field)
            return cap_ms is not None and (durations.get(field) or 0) > cap_ms

        return tuple(name for name in NAMES if is_exceeded(f"{name}_ms"))

    def capped_durations(self, durations: Mapping[str, Any]) -> dict[str, Any]:
        """The given arguments for `Durations`, each lowered to its cap."""
        fields = (f"{name}_ms" for name in self.exceeded_by(durations))
        return {**durations, **{field: getattr(self, field) for field in fields}}

    def capped_attempts(self, attempts: int | None) -> int | None:
        """The number of attempts in effect. None means unlimited."""
        cap = self.attempts_max
        return attempts if cap is None else min(cap, attempts or cap)

    def capped_policy(self, policy: InvocationRetryOptions) -> InvocationRetryOptions:
        """The policy with the number of attempts in effect."""
        attempts = self.capped_attempts(policy.attempts_max)
        return policy if attempts == policy.attempts_max else replace(policy, attempts_max=attempts)
