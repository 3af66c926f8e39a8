"""Counts the bytecode instructions of `restate_node`, and its calls to the stores and the network.

Instructions of libraries do not count, so a new release of the SDK changes no figure.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Generator
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, Final, NamedTuple, TypeAlias

import restate_node

PACKAGE: Final = f"{Path(restate_node.__file__).parent}/"
GENERATED: Final = "<string>"
"""The file of the methods that `dataclass` writes."""
COUNTED_CALLS: Final = {
    "Handle._run": "callbacks",
    "RocksStore.get": "store calls",
    "RocksStore.scan": "store calls",
    "RocksStore.write": "store calls",
    "RocksStore.sync": "syncs",
    "Fabric.submit": "messages",
    "Fabric.notify": "messages",
    "_SelectorSocketTransport.write": "socket calls",
    "_SelectorSocketTransport._read_ready": "socket calls",
}

Tracer: TypeAlias = Callable[..., Any]


def _new_tally(then: Tracer = ().__init__) -> Any:
    """A trace function that counts its calls as misses, and returns None. It runs only C code,
    which makes a measurement twice as fast.
    """
    return lru_cache(maxsize=0)(then)


class _Function(NamedTuple):
    code: CodeType
    tally: Any
    """None for the code of a library."""
    counted_as: str | None


class WorkCounter:
    """Counts within `counting`."""

    def __init__(self) -> None:
        self.calls = Counter(dict.fromkeys(COUNTED_CALLS.values(), 0))
        self._is_in_node = True
        self._total = _new_tally()
        self._functions: dict[int, _Function] = {}

    @property
    def instructions(self) -> int:
        return self._total.cache_info().misses

    @contextmanager
    def counting(self) -> Generator[None]:
        sys._getframe().f_trace_opcodes = True  # Python 3.12 reports no instruction without it.
        before = sys.gettrace()
        sys.settrace(self._enter)
        try:
            yield
        finally:
            sys.settrace(before)

    @contextmanager
    def outside_node(self, *, counts_instructions: bool) -> Generator[None]:
        """Count no calls. Instructions count for the link in an application, but not for the
        benchmark's service, which borrows our decoder.
        """
        tracer, self._is_in_node = sys.gettrace(), False
        sys.settrace(tracer if counts_instructions else None)
        try:
            yield
        finally:
            sys.settrace(tracer)
            self._is_in_node = True

    def by_function(self) -> Counter[str]:
        found = Counter[str]()
        for code, tally, _ in self._functions.values():
            if tally is not None:
                name = f"{code.co_filename.removeprefix(PACKAGE)} {code.co_qualname}"
                found[name] += tally.cache_info().misses
        return found

    def _enter(self, frame: FrameType, _event: str, _argument: object) -> Tracer | None:
        _, tally, counted_as = self._functions.get(id(frame.f_code)) or self._meet(frame)
        if counted_as is not None:
            self.calls[counted_as] += self._is_in_node
        if tally is not None:
            frame.f_trace, frame.f_trace_lines, frame.f_trace_opcodes = tally, False, True
        return tally

    def _meet(self, frame: FrameType) -> _Function:
        code, caller = frame.f_code, frame.f_back
        file = (caller.f_code if caller and code.co_filename == GENERATED else code).co_filename
        tally = _new_tally(self._total) if file.startswith(PACKAGE) else None
        met = self._functions[id(code)] = _Function(
            code, tally, COUNTED_CALLS.get(code.co_qualname)
        )
        return met
