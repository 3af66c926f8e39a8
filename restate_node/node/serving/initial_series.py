"""The series that a node exports as 0 before their first event. Read by `node.serving.metrics`.

Prometheus sees no increase in the first sample of a series. Without these zeros, `rate` would miss
the first failures of each handler after each start of a node.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import islice, product
from typing import Final, get_args

from restate_node.runtime.meters import NAMES_MAX, Readings
from restate_node.runtime.summary import Distribution
from restate_node.types.execution.incidents import CLIENT_ERROR, IncidentStatus
from restate_node.types.execution.schema import Schema
from restate_node.types.monitoring import metrics
from restate_node.types.nodes import Role

_RESPONSES: Final = ("completed", "invocation_error", "request_error", "ingress_error")


def initial_series(roles: Collection[Role], schema: Schema) -> Readings:
    """The metric series that start at zero before their first event.

    They cover these roles, and the first `NAMES_MAX` registered handlers.
    """
    handlers = list(islice(_handlers(schema), NAMES_MAX))
    services = dict.fromkeys(service for service, _ in handlers)
    if Role.WORKER in roles:
        yield from _of_worker(services, handlers)
    if Role.WORKER in roles or Role.ADMIN in roles:
        yield metrics.CONNECTIONS_OPENED, 0
        yield metrics.CONNECTIONS_CLOSED, 0
        yield metrics.CONNECTIONS_FAILED, 0
    if Role.HTTP_INGRESS in roles:
        for status in ("admitted", *_RESPONSES):
            yield (metrics.INGRESS_REQUESTS, status), 0
        for labels in product(_RESPONSES, services, ("call", "send")):
            yield (metrics.INGRESS_REQUESTS, *labels), 0
    if Role.METADATA_SERVER in roles:
        yield (metrics.METADATA_READS, "failed"), 0
        yield (metrics.METADATA_WRITES, "failed"), 0


def _handlers(schema: Schema) -> Iterator[tuple[str, str]]:
    for name in schema.service_names():
        if (service := schema.service(name)) is not None:
            yield from ((name, handler) for handler in service.handlers)


def _of_worker(services: Collection[str], handlers: Collection[tuple[str, str]]) -> Readings:
    yield (metrics.PROCESSOR_STOPS, "ordered"), 0
    yield (metrics.PROCESSOR_STOPS, "failed"), 0
    for service, status in product(services, get_args(IncidentStatus)):
        yield (metrics.INCIDENTS, service, status), 0
    for service, handler in handlers:
        yield (metrics.INVOCATION_DURATION, service, handler), Distribution(0, 0.0)
        yield (metrics.INVOCATIONS_FAILED, service, handler), 0
        yield (metrics.INCIDENTS, service, "failed", CLIENT_ERROR, handler), 0
