"""Notices when the user saves a source file."""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from importlib.util import cache_from_source
from pathlib import Path
from typing import Final

import watchfiles

from restate_node.tools.dev.console import DevError

GENERATED: Final = frozenset(
    ("node_modules", "site-packages", "__pycache__", "build", "dist", "out", "target", "obj")
)
"""Directories that installers and compilers fill. A restart for them could cause the next one."""
BATCH_MS_MAX: Final = 300
"""The longest wait for a batch of changes. The node writes its files all the time, so a batch may
never become quiet."""
_VARIABLES_FILE: Final = re.compile(r"\.env(\.(?!sw.$)\w+)*")
"""Matches `.env` and `.env.local`, but not the swap file of an editor."""


def is_source(path: Path, roots: Sequence[Path], suffixes: Sequence[str]) -> bool:
    """Whether a change of this file is a change of the service's code."""
    if _VARIABLES_FILE.fullmatch(path.name):
        return _is_watched(path.parent, roots)
    return path.suffix in suffixes and _is_watched(path, roots)


def _is_watched(path: Path, roots: Sequence[Path]) -> bool:
    below = (path.relative_to(root).parts for root in roots if path.is_relative_to(root))
    return any(not any(map(_is_ignored, names)) for names in below)


def _is_ignored(name: str) -> bool:
    return name.startswith(".") or name in GENERATED


class FileWatcher:
    """Collects the source files that have changed since the last call of `next`."""

    def __init__(self, roots: Sequence[Path], suffixes: Sequence[str]) -> None:
        self._roots = [root.resolve() for root in roots]
        self._suffixes = suffixes
        self._paths: set[str] = set()
        self._any = asyncio.Event()
        self._directories: set[Path] = set()
        """The directories with source files below them. The move of one is a single event."""

    async def watch(self) -> None:
        """Collect changes until cancelled. Raises DevError."""
        for root in self._roots:
            for source in self._sources_in(root):
                self._directories.update(source.parents)
        try:
            async for changes in watchfiles.awatch(  # pyright: ignore[reportUnknownMemberType]
                *self._roots,
                watch_filter=None,
                debounce=BATCH_MS_MAX,
                ignore_permission_denied=True,
            ):
                for change, path in changes:
                    self.note(change, Path(path))
        except (OSError, RuntimeError) as error:
            raise DevError(f"cannot watch files: {error}; name fewer with --watch") from None

    def note(self, change: watchfiles.Change, path: Path) -> None:
        """Take one event of the file system."""
        changed: list[Path] = []
        if is_source(path, self._roots, self._suffixes):
            changed = [path]
        elif change is watchfiles.Change.added and _is_watched(path, self._roots):
            changed = [*self._sources_in(path)]
        elif change is watchfiles.Change.deleted and path in self._directories:
            changed = [path]
        for one in changed:
            self._directories.update(one.parents)
            self._paths.add(str(one))
            self._any.set()

    def _sources_in(self, directory: Path) -> Iterator[Path]:
        for parent, directories, files in os.walk(directory):
            directories[:] = [name for name in directories if not _is_ignored(name)]
            paths = (Path(parent, name) for name in files)
            yield from (path for path in paths if is_source(path, self._roots, self._suffixes))

    async def next(self) -> list[str]:
        """Wait for a save. Returns the paths, relative to the working directory."""
        await self._any.wait()
        self._any.clear()
        paths, self._paths = self._paths, set()
        return sorted(map(os.path.relpath, paths))


def forget_compiled(paths: Sequence[str]) -> None:
    """Delete the bytecode of these files.

    Python takes a file for unchanged if it was saved in the same second, with the same size.
    """
    for path in paths:
        if path.endswith(".py"):
            with suppress(OSError):
                os.remove(cache_from_source(path))
