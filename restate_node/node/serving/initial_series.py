"""The series that a node exports as 0 before their first event. Read by `node.serving.metrics`.

Prometheus sees no increase in the first sample of a series. Without these zeros, `rate` would miss
the first failures of each handler after each start of a node.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import islice, product
from typing import Final, TypeAlias, get_args

from restate_node.runtime.meters import NAMES_MAX
from restate_node.types.execution.incidents import CLIENT_ERROR, IncidentStatus
from restate_node.types.execution.schema import Schema
from restate_node.types.monitoring import metrics
from restate_node.types.monitoring.metric import Metric
from restate_node.types.nodes import Role

InitialSeries: TypeAlias = dict[Metric, Collection[tuple[str, ...]]]
"""For each metric, the values of the labels of its series."""

_RESPONSES: Final = ("completed", "invocation_error", "request_error", "ingress_error")
_UNLABELLED: Final = ((),)


def initial_series(roles: Collection[Role], schema: Schema) -> InitialSeries:
    """The metric series that start at zero before their first event.

    They cover these roles, and the first `NAMES_MAX` registered handlers.
    """
    handlers = list(islice(_handlers(schema), NAMES_MAX))
    services = dict.fromkeys(service for service, _ in handlers)
    series = _of_worker(services, handlers) if Role.WORKER in roles else {}
    if Role.WORKER in roles or Role.ADMIN in roles:
        series[metrics.CONNECTIONS_OPENED] = _UNLABELLED
        series[metrics.CONNECTIONS_CLOSED] = _UNLABELLED
        series[metrics.CONNECTIONS_FAILED] = _UNLABELLED
    if Role.HTTP_INGRESS in roles:
        series[metrics.INGRESS_REQUESTS] = [
            *((status,) for status in ("admitted", *_RESPONSES)),
            *product(_RESPONSES, services, ("call", "send")),
        ]
    if Role.METADATA_SERVER in roles:
        series[metrics.METADATA_READS] = series[metrics.METADATA_WRITES] = [("failed",)]
    return series


def _handlers(schema: Schema) -> Iterator[tuple[str, str]]:
    for name in schema.service_names():
        if (service := schema.service(name)) is not None:
            yield from ((name, handler) for handler in service.handlers)


def _of_worker(services: Collection[str], handlers: Collection[tuple[str, str]]) -> InitialSeries:
    return {
        metrics.PROCESSOR_STOPS: [("ordered",), ("failed",)],
        metrics.INCIDENTS: [
            *product(services, get_args(IncidentStatus)),
            *((service, "failed", CLIENT_ERROR, handler) for service, handler in handlers),
        ],
        metrics.INVOCATION_DURATION: handlers,
        metrics.INVOCATIONS_FAILED: handlers,
    }
