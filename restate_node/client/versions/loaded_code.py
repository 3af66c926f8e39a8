"""Compares the code in this process's memory with the files on disk, which may be newer.

A release may be copied over the files of a running program. A worker that the program forks after
that has the old code, and must not report the version of the new one.
"""

from __future__ import annotations

import logging
import warnings
import zlib
from collections.abc import Iterable, Iterator
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final, cast

WRAPPERS_MAX: Final = 16
COARSE_CLOCK_S: Final = 2.0
"""How far the modification times of files may lag behind the clock."""


def first_import_s() -> float:
    """A timestamp from before any handler was loaded, even by a parent process before a fork.

    It is the time at which `logging` was imported, which the SDK needs.
    """
    record = logging.LogRecord("", 0, "", 0, "", None, None)
    return record.created - record.relativeCreated / 1000 - COARSE_CLOCK_S


def is_outdated(module: ModuleType) -> bool:
    """Whether the module's functions differ from those in its file. Variables may be overridden."""
    path = str(module.__file__)
    if type(vars(module).get("__loader__")) is not SourceFileLoader:
        return False  # Other loaders, such as pytest's, rewrite the code.
    try:
        if Path(path).stat().st_ctime <= first_import_s():  # This only spares the comparison.
            return False
        with warnings.catch_warnings(action="ignore"):
            compiled = compile(Path(path).read_bytes(), path, "exec", dont_inherit=True)
    except OSError:
        return False
    except (SyntaxError, ValueError, RecursionError):
        return True
    digests = set(map(code_digest, _nested(compiled)))
    titles = {code.co_qualname for code in _nested(compiled)}
    loaded = (one.__code__ for one in _functions(vars(module).values(), module.__name__))
    of_file = (code for code in loaded if code.co_filename == path and code.co_qualname in titles)
    return not digests.issuperset(map(code_digest, of_file))


def code_digest(code: CodeType) -> str:
    """A digest that is equal for equal code in any process, wherever the code is in its file."""
    constants = [_constant_text(constant) for constant in code.co_consts]
    return f"{zlib.crc32(repr((code.co_code, code.co_names, constants)).encode()):08x}"


def functions_behind(function: Any) -> Iterator[FunctionType]:
    """The function, and all functions of its module that it refers to, directly or indirectly."""
    waiting, seen = list(_functions([function], "")), set[FunctionType]()
    while waiting:
        if (found := waiting.pop()) not in seen:
            seen.add(found)
            yield found
            names = {name for code in _nested(found.__code__) for name in code.co_names}
            named = _functions(map(found.__globals__.get, names), found.__module__)
            waiting += (other for other in named if other.__globals__ is found.__globals__)


def _constant_text(constant: object) -> str:
    if isinstance(constant, CodeType):
        return code_digest(constant)
    if isinstance(constant, frozenset):  # Its order differs between processes.
        return repr(sorted(map(repr, cast("frozenset[object]", constant))))
    return repr(constant)


def _nested(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _nested(constant)


def _functions(values: Iterable[Any], module: str) -> Iterator[FunctionType]:
    """The functions among the values, including decorated ones and methods of the module's classes.

    It reads only the types of other values: a lazy object would set itself up.
    """
    for value in list(values):
        if _is_class_of(module, value):
            yield from _functions(cast("dict[str, Any]", vars(value)).values(), "")
        for _ in range(WRAPPERS_MAX):
            if type(value) is not FunctionType:
                break
            yield value
            value = vars(value).get("__wrapped__")


def _is_class_of(module: str, value: object) -> bool:
    return type in type(value).__mro__ and vars(value).get("__module__") == module
