"""Finds the handlers that can never succeed. The SDK accepts them, and fails each attempt.

A plain `def` may return an awaitable, and a decorator may supply arguments. So this refuses a
function only if its own code proves the fault, and warns of one that nothing shows to be async.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

import dis
import inspect
from itertools import pairwise
from types import FunctionType
from typing import Any, Final

from restate_node.client.sdk.endpoint import endpoint_of
from restate_node.client.sdk.step_context import logger

_PLAIN_VALUES: Final = (
    *("LOAD_CONST", "LOAD_SMALL_INT", "BUILD_", "FORMAT_"),
    *("LIST_EXTEND", "DICT_UPDATE", "COMPARE_OP", "UNARY_"),
)
"""The name prefixes of the bytecode instructions that produce no awaitable."""
_ASYNC: Final = "write it as `async def`, and run blocking code as a step, with ctx.run_typed"


def why_never_succeeds(application: object) -> str | None:
    """An error line, with the remedy, for the first handler that can never succeed."""
    for name, service in getattr(endpoint_of(application), "services", {}).items():
        for handler in service.handlers.values():
            if (reason := _fault_of(f"{name}/{handler.name}", handler)) is not None:
                return reason
    return None


def _fault_of(name: str, handler: Any) -> str | None:
    function = handler.fn
    if not inspect.iscoroutinefunction(function):  # The SDK's wrapper passes everything through.
        function = getattr(function, "__wrapped__", None)
    if type(function) is not FunctionType:  # A proxy passes `isinstance`.
        return None
    try:
        arguments = [None] * (2 if handler.arity == 2 else 1)
        inspect.signature(function, follow_wrapped=False).bind(*arguments)
    except TypeError:
        return (
            f"the handler {name} cannot be called: it may take ctx and one argument, so put "
            "several values into a dict or a dataclass"
        )
    if inspect.iscoroutinefunction(inspect.unwrap(function, stop=inspect.iscoroutinefunction)):
        return None
    if inspect.isasyncgenfunction(function) or _returns_only_plain_values(function):
        return f"the handler {name} returns nothing to await: {_ASYNC}"
    logger.warning("the handler %s is not async. Unless it returns an awaitable, %s", name, _ASYNC)
    return None


def _returns_only_plain_values(function: FunctionType) -> bool:
    """Whether the bytecode returns only values that cannot be awaited.

    It judges each return by the instruction before it, which produces the returned value. That does
    not hold if a jump leads to the return, so such a function gives False.
    """
    if function.__code__.co_flags & inspect.CO_ITERABLE_COROUTINE:
        return False
    instructions = list(dis.get_instructions(function))
    may_succeed = any(one.opname.startswith("RETURN_") for one in instructions)  # Or it raises.
    return may_succeed and all(
        before.opname.startswith(_PLAIN_VALUES) and not instruction.is_jump_target
        for before, instruction in pairwise(instructions)
        if instruction.opname == "RETURN_VALUE"
    )
