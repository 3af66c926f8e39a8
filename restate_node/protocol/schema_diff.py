"""Says how new services differ from the registered ones, in the answer to a registration."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from restate_node.types.execution.handler_durations import written_durations
from restate_node.types.execution.schema import Deployment, Schema, Service
from restate_node.types.texts.durations import duration_text

DIFFERENCES_MAX: Final = 20

_OF_SERVICE: Final = {"type": "type", "documentation": "documentation", "metadata": "metadata"}
_OF_HANDLER: Final = {
    "kind": "kind",
    "input": "input",
    "output": "output",
    "public": "visibility",
    "overrides": "options",
    "documentation": "documentation",
    "metadata": "metadata",
}


def differences(known: Deployment, found: Deployment) -> list[str]:
    """Describe how the `found` deployment differs from the registered one, one phrase each.

    Options that operators can change for a service are left out.
    """
    phrases = list(_of_deployment(known, found))
    if len(phrases) > DIFFERENCES_MAX:
        phrases[DIFFERENCES_MAX:] = [f"{len(phrases) - DIFFERENCES_MAX} more"]
    return phrases


def changed_settings(before: Schema, after: Schema, services: Iterable[str]) -> Iterator[str]:
    """Describe each option that operators can set, and that has changed for one of the services."""
    for name in services:
        old, new = before.service(name), after.service(name)
        if old is None or new is None or (old.public, old.overrides) == (new.public, new.overrides):
            continue
        former = _settings(old)
        for option, value in _settings(new).items():
            if value != former[option]:
                yield f"{name}: {option} changes from {former[option]} to {value}"


def _settings(service: Service) -> dict[str, str]:
    def text(duration_ms: int | None) -> str:
        return "the default" if duration_ms is None else duration_text(duration_ms)

    return {"public": str(service.public).lower(), **written_durations(service.overrides, text)}


def _of_deployment(known: Deployment, found: Deployment) -> Iterator[str]:
    yield from _of_names("service ", known.services, found.services)
    for name, service in found.services.items():
        if name in known.services:
            yield from _of_service(known.services[name], service)
    if (known.mode, known.protocol_version_max) != (found.mode, found.protocol_version_max):
        yield "the protocol has changed"


def _of_service(known: Service, found: Service) -> Iterator[str]:
    yield from _of_fields(f"service {known.name}", known, found, _OF_SERVICE)
    if known.overrides.retry != found.overrides.retry:
        yield f"service {known.name} has changed: retry policy"
    yield from _of_names(f"handler {known.name}/", known.handlers, found.handlers)
    for name, handler in found.handlers.items():
        if name in known.handlers:
            what = f"handler {known.name}/{name}"
            yield from _of_fields(what, known.handlers[name], handler, _OF_HANDLER)


def _of_names(what: str, known: Mapping[str, object], found: Mapping[str, object]) -> Iterator[str]:
    yield from (f"{what}{name} is new" for name in found if name not in known)
    yield from (f"{what}{name} is gone" for name in known if name not in found)


def _of_fields(what: str, known: object, found: object, words: Mapping[str, str]) -> Iterator[str]:
    changed = [word for name, word in words.items() if getattr(known, name) != getattr(found, name)]
    if changed:
        yield f"{what} has changed: {', '.join(changed)}"
