"""Counts and times the requests of the ingress. Only registered services become labels."""

from __future__ import annotations

from typing import Final

from restate_node.roles.http_ingress.paths import CallPath
from restate_node.roles.http_ingress.responses import IngressResponse
from restate_node.runtime.meters import Meters
from restate_node.runtime.ports import Clock
from restate_node.types.monitoring import metrics

_ADMITTED: Final = (metrics.INGRESS_REQUESTS, "admitted")


class RequestMetrics:
    """Counts and times requests. The ingress calls it at the start and the end of each."""

    def __init__(self, meters: Meters, clock: Clock) -> None:
        self._meters = meters
        self._clock = clock

    def admitted(self) -> float:
        """Count an admitted request, and return its start time for `answered`."""
        self._meters.counts[_ADMITTED] += 1
        return self._clock.monotonic()

    def answered(self, began_s: float, call: CallPath | None, response: IngressResponse) -> None:
        """Record a response and its latency.

        `call` is None unless the request names a registered handler.
        """
        meters = self._meters
        status = "completed" if response.status < 400 else _error(response)
        if call is None:
            meters.counts[metrics.INGRESS_REQUESTS, status] += 1
            return
        service, kind = meters.service(call.service), "send" if call.send else "call"
        meters.counts[metrics.INGRESS_REQUESTS, status, service, kind] += 1
        took_s = self._clock.monotonic() - began_s
        meters.summaries[metrics.INGRESS_DURATION, service, kind].observe(took_s)


def _error(response: IngressResponse) -> str:
    if (b"x-restate-error-source", b"invocation") in response.headers:
        return "invocation_error"
    return "request_error" if response.status < 500 else "ingress_error"
