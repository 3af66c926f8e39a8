"""Digests of the application's code, by which a node tells its versions apart.

    loaded modules ─▶ their whole packages ─▶ the modules and packages that those name ─▶ …

So a module that a handler imports later counts, and a script that nothing imports does not.
Libraries and unloaded tests do not count. An installed package does if it has a handler. A handler
without a file, as in a notebook, counts with its compiled code.
"""

from __future__ import annotations

import hashlib
import inspect
import os
import re
import sys
import sysconfig
import zlib
from collections.abc import Iterator
from contextlib import suppress
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Final

from restate_node.application.loaded_code import (
    code_digest,
    first_import_s,
    functions_behind,
    is_loaded_from,
)
from restate_node.runtime import python_sdk
from restate_node.types.workers.link import OUTDATED

FILES_MAX: Final = 20_000
"""Beyond these, only loaded modules count."""
VERSION_DIGITS: Final = 12
_NOT_SOURCES: Final = frozenset({"__pycache__", "node_modules", "restate_node"})
_INSTALLED: Final = tuple(sysconfig.get_path(name) + os.sep for name in ("stdlib", "scripts"))
_TESTS: Final = re.compile(r"test_.*|.*_test|tests|conftest")


class Sources:
    """The code of one application, as this process has it."""

    def __init__(self, application: object) -> None:
        functions = python_sdk.handler_functions(application)
        behind = [found for function in functions for found in functions_behind(function)]
        names = {getattr(function, "__module__", None) or "" for function in functions}
        self._packages = {name.partition(".")[0] for name in names}
        self._modules = dict(self._own_modules())
        self._with_handlers = sorted(
            path for path, module in self._modules.items() if module.__name__ in names
        )
        self._fileless = {
            f"<{function.__qualname__}>": code_digest(function.__code__)
            for function in behind
            if "__file__" not in function.__globals__
        }
        tops = [_top_of(path, self._modules[path]) for path in self._with_handlers]
        self._root = tops[0].parent if tops else Path.cwd()

    def name_of(self, path: str | Path) -> str:
        """The name of a file, which is the same for each copy of the application."""
        return os.path.relpath(path, self._root)

    def digests(self) -> dict[str, str]:
        """One for each file. Processes load different modules, so they are not combined."""
        return self._digests(list(self._modules))

    def version(self) -> tuple[str, list[str]]:
        """One name for the handlers' code, whichever program has loaded it. Also the files that
        have changed since they were loaded: with these, the name means nothing.
        """
        digests = sorted(self._digests(self._with_handlers).items())
        name = hashlib.sha256(repr(digests).encode()).hexdigest()[:VERSION_DIGITS]
        return name, [file for file, digest in digests if digest.startswith(OUTDATED)]

    def _own_modules(self) -> Iterator[tuple[Path, ModuleType]]:
        for name, module in list(sys.modules.items()):
            path = inspect.getattr_static(module, "__file__", None)
            package = name.partition(".")[0]
            if isinstance(path, str) and type(module) is ModuleType and not path.startswith("<"):
                is_own = not _is_library(path) and package != "restate_node"
                if is_own or package in self._packages:
                    yield Path(os.path.abspath(path)), module

    def _digests(self, loaded: list[Path]) -> dict[str, str]:
        since_s, digests, changed = first_import_s(), dict(self._fileless), set[str]()
        for path, content in self._reachable(loaded):
            name = self.name_of(path)
            digests[name] = f"{zlib.crc32(content):08x}"
            with suppress(OSError):
                if path.stat().st_ctime > since_s:
                    changed.add(name)
                    if not self._is_current(path, content):
                        digests[name] = OUTDATED + digests[name]
        outdated = {name for name, digest in digests.items() if digest.startswith(OUTDATED)}
        left_out = changed - outdated if outdated else set[str]()  # These are of the next version.
        return {name: digest for name, digest in digests.items() if name not in left_out}

    def _is_current(self, path: Path, content: bytes) -> bool:
        """Other loaders, such as that of pytest, change the code that they load."""
        module = self._modules.get(path)
        loader = module and vars(module).get("__loader__")
        if module is None or type(loader) is not SourceFileLoader:
            return True
        return is_loaded_from(module, str(module.__file__), content)

    def _reachable(self, loaded: list[Path]) -> Iterator[tuple[Path, bytes]]:
        """These files, and all that they may import, with their content."""
        tops = {_top_of(path, self._modules[path]) for path in loaded}
        unnamed = {top: top.stem.encode() for top in _importable() if top not in tops}
        waiting, seen = [*(file for top in tops for file in _files_in(top)), *loaded], set[Path]()
        while waiting and len(seen) < FILES_MAX:
            if (path := waiting.pop()) in seen:
                continue
            seen.add(path)
            try:
                content = path.read_bytes()
            except OSError:  # It was loaded from an archive, or has been removed.
                continue
            yield path, content
            for top in [top for top, name in unnamed.items() if _names(content, name)]:
                del unnamed[top]
                waiting += _files_in(top)


def _is_library(path: str) -> bool:
    return f"-packages{os.sep}" in path or path.startswith(_INSTALLED)


def _top_of(path: Path, module: ModuleType) -> Path:
    """The directory of the module's outermost package, or its own file."""
    name = getattr(vars(module).get("__spec__"), "name", module.__name__)
    depth = name.count(".") + (path.stem == "__init__")
    is_package = (
        0 < depth < len(path.parents) and path.parents[depth - 1].name == name.split(".")[0]
    )
    return path.parents[depth - 1] if is_package else path


def _importable() -> Iterator[Path]:
    """The modules and packages on the application's own part of `sys.path`."""
    for root in {os.path.abspath(entry) for entry in map(str, sys.path)}:
        if not _is_library(root + os.sep):
            for entry in _entries(Path(root)):
                if _is_source(entry) or (entry.is_dir() and any(map(_is_source, _entries(entry)))):
                    yield entry


def _entries(directory: Path) -> list[Path]:
    """Those with names that Python can import."""
    try:
        names = sorted(os.listdir(directory))
    except OSError:
        return []
    if "pyvenv.cfg" in names:
        return []
    importable = (name for name in names if re.fullmatch(r"\w+(\.py)?", name))
    return [directory / name for name in importable if name not in _NOT_SOURCES]


def _is_source(path: Path) -> bool:
    return path.suffix == ".py" and not _TESTS.fullmatch(path.stem)


def _files_in(top: Path) -> Iterator[Path]:
    if top.suffix == ".py":
        yield top
    for entry in _entries(top):
        if _is_source(entry):
            yield entry
        elif not (entry.suffix or entry.is_symlink() or _TESTS.fullmatch(entry.name)):
            yield from _files_in(entry)


def _names(content: bytes, module: bytes) -> bool:
    """Whether the source has the module in an import, or at the beginning of a text."""
    pattern = rb"""(?:\bimport\s[^\n]*?|\bfrom\s+|["'])(?<![\w.])%b\b""" % re.escape(module)
    return module in content and re.search(pattern, content) is not None
