"""Compiles each generated method of our dataclasses at its first use, in nodes and `restatectl`.

Python 3.11 and 3.12 compile six methods for each frozen dataclass, one by one. That takes a quarter
of a node's imports, and a node never calls most of them.

This wraps a private function of `dataclasses`. Those two versions get only security fixes, so it
no longer changes. Later versions compile the methods of a class together, and are left alone.
"""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Callable
from functools import cached_property, partial
from types import FunctionType
from typing import Any


def compile_methods_lazily() -> None:
    """Compile methods at first use, for the dataclasses that this package defines from now on."""
    if sys.version_info < (3, 13):
        module: Any = dataclasses
        module._create_fn = partial(_create_method, module._create_fn)


def _create_method(
    create: Callable[..., FunctionType], name: str, *source: object, **scope: Any
) -> object:
    compile_method = partial(create, name, *source, **scope)
    is_ours = scope.get("globals", {}).get("__name__", "").startswith("restate_node.")
    return _LazyMethod(name, compile_method) if is_ours else compile_method()


class _LazyMethod:
    """A descriptor that replaces itself with the function, so later calls cost nothing extra."""

    def __init__(self, name: str, compile_method: Callable[[], FunctionType]) -> None:
        self.__name__ = name
        self.__qualname__ = f"__create_fn__.<locals>.{name}"  # `pprint` looks for this.
        self._compile = compile_method

    @cached_property
    def _function(self) -> FunctionType:
        return self._compile()

    def __get__(self, instance: object, owner: type) -> Any:
        for base in owner.__mro__:
            if vars(base).get(self.__name__) is self:
                self._function.__qualname__ = f"{base.__qualname__}.{self.__name__}"
                setattr(base, self.__name__, self._function)
        return self._function.__get__(instance, owner)

    def __call__(self, instance: object) -> Any:
        """Compile and call the method. `__repr__` needs this, because `dataclasses` wraps it."""
        return self._function(instance)
