"""Finds the SDK's `Endpoint`, which has the services and the codec, behind ASGI middleware.

`restate.app` returns a closure over it, and ASGI has no convention for unwrapping. So this follows
references, nearest first. It runs no code of the objects: a lazy one would set itself up.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable
from types import FunctionType, ModuleType
from typing import Any, Final

from restate_node.types.execution.jobs import TASK_KEY

OBJECTS_MAX: Final = 50_000


def endpoint_of(application: object) -> Any:
    """Find the SDK's `Endpoint` behind an ASGI application, also through middleware.

    Returns None if there is none, or if several are at the same depth of the search.
    """
    wanted = getattr(sys.modules.get("restate.endpoint"), "Endpoint", None)
    level = [application]
    seen: dict[int, object] = {}
    while wanted and level and len(seen) < OBJECTS_MAX:
        if found := [one for one in level if issubclass(type(one), wanted)]:
            return found[0] if len(found) == 1 else None
        following = {id(to): to for one in level for to in _references(one) if id(to) not in seen}
        seen |= following
        level = list(following.values())
    return None


def session_paths(application: object) -> frozenset[str]:
    """The paths at which a node invokes the application's session handlers."""
    if "restate.sessions" not in sys.modules:
        return frozenset()
    return _paths(application, lambda handler: getattr(handler, "attempt_runner", None))


def task_paths(application: object) -> frozenset[str]:
    """The paths at which a node invokes the application's tasks."""
    return _paths(application, is_task)


def plain_task_paths(application: object) -> frozenset[str]:
    """The paths of the tasks whose output is the value of their step, byte for byte.

    A codec encodes each of the two, and a context manager may still fail the job when it exits.
    """
    if getattr(endpoint_of(application), "journal_value_codec", None) is not None:
        return frozenset()
    return _paths(
        application, lambda one: is_task(one) and not getattr(one, "context_managers", None)
    )


def is_task(handler: object) -> bool:
    """Whether this handler of the SDK belongs to a `Tasks`."""
    return TASK_KEY in (getattr(handler, "metadata", None) or ())


def _paths(application: object, is_wanted: Callable[[object], object]) -> frozenset[str]:
    endpoint = endpoint_of(application)
    return frozenset(
        f"/invoke/{name}/{handler_name}"
        for name, service in (endpoint.services.items() if endpoint else ())
        for handler_name, handler in service.handlers.items()
        if is_wanted(handler)
    )


def is_codec_defined() -> bool:
    """Whether this process has a class of journal codec."""
    base = getattr(sys.modules.get("restate.entry_codec"), "JournalValueCodec", None)
    return base is not None and bool(base.__subclasses__())


def _references(value: object) -> list[object]:
    """The objects that a value refers to.

    To keep the search small, a function refers only to the globals and module attributes that it
    names, and a class only to its `__call__`.
    """
    if type(value) is FunctionType:
        names = value.__code__.co_names
        named = [value.__globals__.get(name) for name in names]
        modules = [vars(one) for one in named if type(one) is ModuleType]
        named += [module.get(name) for module in modules for name in names]
        return [*gc.get_referents(*value.__closure__ or ()), value.__defaults__, *named]
    if issubclass(type(value), type):
        return [vars(value).get("__call__")]
    return [] if issubclass(type(value), ModuleType) else gc.get_referents(value)
