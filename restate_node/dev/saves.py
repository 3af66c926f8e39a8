"""Notices when the user saves a source file."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from contextlib import suppress
from importlib.util import cache_from_source
from pathlib import Path
from typing import Final

import watchfiles

from restate_node.dev.console import DevError

GENERATED: Final = frozenset(
    ("node_modules", "site-packages", "__pycache__", "build", "dist", "out", "target", "obj")
)
"""Directories that installers and compilers fill. A restart for them could cause the next one."""
BATCH_MS_MAX: Final = 300
"""The node writes its files all the time, so a batch of changes may never become quiet."""


def is_source(path: Path, roots: Sequence[Path], suffixes: Sequence[str]) -> bool:
    """Whether a change of this file is a change of the service's code."""
    below = (path.relative_to(root).parts for root in roots if path.is_relative_to(root))
    return path.suffix in suffixes and any(
        not any(name.startswith(".") or name in GENERATED for name in names) for names in below
    )


class Saves:
    """The source files that have changed since the last call of `next`."""

    def __init__(self, roots: Sequence[Path], suffixes: Sequence[str]) -> None:
        self._roots = [root.resolve() for root in roots]
        self._suffixes = suffixes
        self._paths: set[str] = set()
        self._any = asyncio.Event()

    async def watch(self) -> None:
        """Collect changes until cancelled. Raises DevError."""
        try:
            async for changes in watchfiles.awatch(  # pyright: ignore[reportUnknownMemberType]
                *self._roots,
                watch_filter=lambda _, path: is_source(Path(path), self._roots, self._suffixes),
                debounce=BATCH_MS_MAX,
                ignore_permission_denied=True,
            ):
                self._paths.update(path for _, path in changes)
                self._any.set()
        except (OSError, RuntimeError) as error:
            raise DevError(f"cannot watch files: {error}; name fewer with --watch") from None

    async def next(self) -> list[str]:
        """Wait for a save. Returns the paths, relative to the working directory."""
        await self._any.wait()
        self._any.clear()
        paths, self._paths = self._paths, set()
        return sorted(map(os.path.relpath, paths))


def forget_compiled(paths: Sequence[str]) -> None:
    """Python takes a file for unchanged if it was saved in the same second, with the same size."""
    for path in paths:
        if path.endswith(".py"):
            with suppress(OSError):
                os.remove(cache_from_source(path))
