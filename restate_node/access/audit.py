"""The audit trail: one log event for each change, and a bounded number of them for refusals.

    audit   who=ada from=10.0.0.7 what=kill_invocation target=inv_1… result=ok via=admin-api

The events have the same fields on all ports, and never contain a token or a payload.
"""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Final

import structlog

from restate_node.protocol.access.denial_sampling import DenialLogSampler
from restate_node.protocol.access.principals import Denial
from restate_node.runtime.asgi import Scope
from restate_node.runtime.meters import Meters
from restate_node.runtime.ports import Clock
from restate_node.runtime.telemetry import AUDIT_LOGGER
from restate_node.types.monitoring import metrics

logger = structlog.get_logger(AUDIT_LOGGER)

TEXT_CHARACTERS_MAX: Final = 512
TARGETS_MAX: Final = 1000
"""The targets that one audit record lists: as many as the invocations of one request."""


def address_of(scope: Scope) -> str:
    """The address of the client, or `socket` for the unix socket."""
    client: tuple[str, int] | None = scope.get("client")
    return "socket" if client is None else client[0]


@dataclass(slots=True)
class AuditRecord:
    """One entry of the audit trail. The code that serves the request fills in its result."""

    who: str
    address: str
    via: str
    what: str
    targets: list[str]
    result: str = "unknown"
    """`ok` or `failed`. It stays unknown if the request ends without an answer."""
    details: dict[str, object] = field(default_factory=dict[str, object])


@contextmanager
def audited(change: AuditRecord) -> Generator[AuditRecord]:
    """Log the audit record when the block ends, even if the request is cancelled."""
    try:
        yield change
    finally:
        targets = (target[:TEXT_CHARACTERS_MAX] for target in change.targets[:TARGETS_MAX])
        logger.info(
            "audit",
            **{"who": change.who, "from": change.address},
            what=change.what,
            target=" ".join(targets),
            result=change.result,
            via=change.via,
            **change.details,
        )


class DenialLog:
    """Counts all refused requests of one port, and logs a rate-limited sample of them."""

    def __init__(self, port: str, clock: Clock, meters: Meters) -> None:
        self._port = port
        self._clock = clock
        self._meters = meters
        self._lines = DenialLogSampler()
        for result in ("refused", "reported"):  # Prometheus sees no increase in a first value.
            meters.counts[metrics.ACCESS_REFUSALS, port, result] += 0

    def report(
        self, who: str, address: str, what: str, denial: Denial, *, is_enforced: bool = True
    ) -> None:
        """Count a refusal, and log it within a rate limit. `what` is the request's method and path,
        without the query.
        """
        result = "refused" if is_enforced else "reported"
        self._meters.counts[metrics.ACCESS_REFUSALS, self._port, result] += 1
        left_out = self._lines.admit((who, address, denial), self._clock.monotonic())
        if left_out is not None:
            logger.warning(
                "request refused" if is_enforced else "request would be refused",
                **{"who": who, "from": address},
                what=what[:TEXT_CHARACTERS_MAX],
                port=self._port,
                status=denial.status,
                reason=denial.reason,
                **({} if denial.roles is None else {"roles": denial.roles}),
                left_out=left_out,
            )
