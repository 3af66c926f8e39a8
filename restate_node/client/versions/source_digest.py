"""Derives the version of an application from its source tree.

    the modules with handlers ─▶ the directories from which they were imported, with all sources
                              ─▶ what those name in other directories of `sys.path` ─▶ …

So it does not matter which program of a checkout runs, or what it has loaded so far. Libraries,
and tests and other projects that nothing imports, do not count. An installed package does if it has
a handler. A handler without a file, as in a notebook, counts with its compiled code.
"""

from __future__ import annotations

import hashlib
import os
import re
import sys
import sysconfig
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from itertools import chain, filterfalse, islice
from pathlib import Path
from types import ModuleType
from typing import Final, NamedTuple, TypeAlias

from restate_node.client.sdk import python_sdk
from restate_node.client.versions.loaded_code import code_digest, functions_behind, is_outdated

FILES_MAX: Final = 20_000
VERSION_DIGITS: Final = 12
_FRAMEWORKS: Final = ("restate", "restate_node")
_NOT_SOURCES: Final = frozenset({"__pycache__", "node_modules", "restate_node"})
_OF_PROJECTS: Final = ("pyproject.toml", "setup.py", ".git")
_INSTALLED: Final = tuple(sysconfig.get_path(name) + os.sep for name in ("stdlib", "scripts"))
_TESTS: Final = re.compile(r"test_.*|.*_test|tests|conftest")
_IMPORT: Final = re.compile(
    rb"^[ \t]*(?:import|from(?= +\S+ +import)) +([^\n#(]*(?:\([^)]*)?)", re.MULTILINE
)
_AFTER_IMPORT: Final = re.compile(rb"\bimport\s(?=([^\n]*))")
_WORD: Final = re.compile(rb"(?<![\w.\x80-\xff])[\w\x80-\xff]+")
_FIRST_WORD: Final = re.compile(rb"""(?:\bfrom\s+|["'])(?=([\w\x80-\xff]+))""")

_File: TypeAlias = tuple[str, Path, str]
"""A source file: a name that is the same in each copy of the tree, the path, and the digest of the
content."""


class SourceVersion(NamedTuple):
    """The version of this process's code, as derived from its source files."""

    digest: str
    problem: str | None = None
    """Why the digest may not identify the code."""
    is_outdated: bool = False
    """Whether the process has loaded older code than the files contain."""
    reachable: dict[str, str] | None = None
    """If asked for: the files that this program has loaded, or may import. See
    `ServeRequest.sources`.
    """


def source_version(application: object, caller: str, *, lists_files: bool = False) -> SourceVersion:
    """Derive the version from the source tree.

    `caller` names the module that runs the application.
    """
    functions = python_sdk.handler_functions(application)
    loaded = dict(_loaded_modules())
    anchors = _anchors(application, functions, caller, loaded)
    roots = {top.parent for top in anchors.values()}
    siblings = filterfalse(_is_project, filter(_has_sources, _importable(roots)))
    files = list(islice(_source_tree(anchors, siblings), FILES_MAX))
    outdated = [name for name, path, _ in files if path in loaded and is_outdated(loaded[path])]
    digests = _digests(files, functions)
    digest = _digest(repr((digests, outdated)).encode())
    if outdated:
        return SourceVersion(digest, f"{outdated[0]} has changed since it was loaded", True)
    if len(files) == FILES_MAX:
        return SourceVersion(digest, f"its source tree has more than {FILES_MAX} files")
    if not (digests and lists_files):
        return SourceVersion(digest, None if digests else "its source files were not found")
    own = {path: _top_of(path, one) for path, one in loaded.items() if not _is_library(str(path))}
    return SourceVersion(digest, reachable=_digests(_source_tree(own | anchors), functions))


def _digests(files: Iterable[_File], handlers: Iterable[python_sdk.Function]) -> dict[str, str]:
    """The digests of the files, and of the functions that have no file, sorted by name."""
    found = {(name, digest) for name, _, digest in islice(files, FILES_MAX)}
    for function in chain.from_iterable(map(functions_behind, handlers)):
        if not os.path.isfile(function.__globals__.get("__file__") or ""):
            found.add((function.__qualname__, code_digest(function.__code__)))
    digests: dict[str, str] = {}
    for name, digest in sorted(found):
        digests[name] = digests.get(name, "") + digest
    return digests


def _digest(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()[:VERSION_DIGITS]


def _loaded_modules() -> Iterator[tuple[Path, ModuleType]]:
    for module in list(sys.modules.values()):
        if type(module) is ModuleType and isinstance(path := vars(module).get("__file__"), str):
            spec_name = getattr(vars(module).get("__spec__"), "name", "")
            if not (path.startswith("<") or _is_framework(spec_name)):
                yield Path(os.path.abspath(path)), module


def _anchors(
    application: object, functions: Sequence[object], caller: str, loaded: dict[Path, ModuleType]
) -> dict[Path, Path]:
    """Map each file that defines the application to its outermost package.

    If a library defines the handlers, as for an agent, the modules that hold or run the application
    count as well.
    """
    names = {getattr(function, "__module__", None) or "" for function in functions}
    paths = [path for path, module in loaded.items() if module.__name__ in names]
    if not names or any(map(_is_framework, names)) or any(map(_is_library, map(str, paths))):
        paths += [
            path
            for path, module in loaded.items()
            if module.__name__ != caller and id(application) in map(id, list(vars(module).values()))
        ] or [path for path, module in loaded.items() if module.__name__ == caller]
    return {path: _top_of(path, loaded[path]) for path in paths}


def _source_tree(anchors: Mapping[Path, Path], siblings: Iterable[Path] = ()) -> Iterator[_File]:
    anchors_in: dict[Path, list[Path]] = {top: [] for top in siblings}
    for path, top in anchors.items():
        anchors_in.setdefault(top, []).append(path)
    unnamed = _UnnamedModules(anchors_in.keys())
    imported: set[str] = set()
    waiting = sorted(anchors_in)  # A directory precedes its content: a file gets its longest name.
    seen: set[Path] = set()
    for top in waiting:
        for path in (*_files_in(top), *anchors_in.get(top, ())):
            if path in seen or (content := _content(path)) is None:
                continue
            seen.add(path)
            yield str(path.relative_to(top.parent)), path, _digest(content)
            imports = _imports(content)
            imported.update(*imports)
            waiting.extend(unnamed.take_named(content, {words[0] for words in imports}))
    like_tests = {f"{name}.py" for name in imported if _TESTS.fullmatch(name)}  # Such as `ab_test`.
    for top in waiting if like_tests else ():
        for path in _files_named(like_tests, top):
            if path not in seen and (content := _content(path)) is not None:
                seen.add(path)
                yield str(path.relative_to(top.parent)), path, _digest(content)


class _UnnamedModules:
    """The modules and packages on `sys.path` that no source has named so far.

    Under pytest there are thousands, so they are looked up by name.
    """

    def __init__(self, known: Set[Path]) -> None:
        search_path = {Path(os.path.abspath(str(entry))) for entry in sys.path}
        self._by_name: dict[str, set[Path]] = {}
        for one in set(_importable(search_path)) - known:
            self._by_name.setdefault(one.stem, set()).add(one)
        self._with_sources = {
            name: found
            for name, paths in self._by_name.items()
            if (found := set(filter(_has_sources, paths)))
        }

    def take_named(self, content: bytes, imported: Iterable[str]) -> list[Path]:
        """Remove and return those that a source imports, or names in a string."""
        named: set[Path] = set()
        for name in imported:
            named |= self._by_name.pop(name, set())
            self._with_sources.pop(name, None)
        for name in _names(content) & self._with_sources.keys():
            named |= (found := self._with_sources.pop(name))
            self._by_name[name] -= found
        return sorted(named)


def _files_named(names: Set[str], top: Path) -> Iterator[Path]:
    for directory, _, files in os.walk(top):
        yield from (Path(directory, name) for name in files if name in names)


def _imports(content: bytes) -> list[list[str]]:
    """Split each import statement into words. The first word is the package, empty if relative."""
    return [re.split(r"\W+", found.decode(errors="replace")) for found in _IMPORT.findall(content)]


def _content(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except OSError:  # It was loaded from an archive, or has been removed.
        return None


def _is_framework(module: str) -> bool:
    return module.partition(".")[0] in _FRAMEWORKS


def _is_project(path: Path) -> bool:
    return any(os.path.exists(path / name) for name in _OF_PROJECTS)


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


def _importable(roots: Iterable[Path]) -> Iterator[Path]:
    """The modules and packages in these directories, except libraries."""
    for root in roots:
        if not _is_library(f"{root}{os.sep}"):
            yield from _entries(root)


def _has_sources(top: Path) -> bool:
    """Whether a package or module looks like source code, not like tests or data.

    Tests and data count for the version only if an import statement names them.
    """
    return not _TESTS.fullmatch(top.stem) and any(map(_is_source, (top, *_entries(top))))


def _entries(directory: Path) -> list[Path]:
    """The directory's entries whose names Python can import."""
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


def _names(content: bytes) -> set[str]:
    """The words that may name a module: those in an import, or at the start of a string."""
    words = _FIRST_WORD.findall(content) + _WORD.findall(b" ".join(_AFTER_IMPORT.findall(content)))
    return {word.decode(errors="replace") for word in set(words)}
