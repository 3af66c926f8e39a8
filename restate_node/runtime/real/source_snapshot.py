"""Lets a running node import the modules of its own release after pip has replaced their files.

The node keeps the sources that it has not imported yet, about a megabyte. While a file is
unchanged, Python loads its bytecode as usual.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from types import CodeType


def keep_sources(package: str) -> None:
    """Take a snapshot of the subpackages that are in use. The others belong to other programs."""
    loaders: dict[str, _SnapshotLoader] = {}
    for name, module in list(sys.modules.items()):
        if name.rpartition(".")[0] == package:
            for directory in vars(module).get("__path__", ()):
                loaders.update((one.name, one) for one in _unimported(name, directory))
    sys.meta_path.insert(0, _SnapshotFinder(loaders))


def _unimported(package: str, directory: str) -> Iterator[_SnapshotLoader]:
    with suppress(OSError), os.scandir(directory) as entries:  # An archive has no directories.
        for entry in entries:
            stem, _, suffix = entry.name.partition(".")
            name = package if stem == "__init__" else f"{package}.{stem}"
            if suffix == "py" and name not in sys.modules:
                yield _SnapshotLoader(name, entry.path)
            elif not suffix and stem != "__pycache__":
                yield from _unimported(name, entry.path)


class _SnapshotLoader(SourceFileLoader):
    def __init__(self, fullname: str, path: str) -> None:
        super().__init__(fullname, path)
        self._source = self.get_data(path)

    def get_code(self, fullname: str) -> CodeType | None:
        """Load a module's code, from the source snapshot if its file has been replaced.

        The file is compared after loading, so that a replacement during the load is noticed too.
        """
        with suppress(OSError, SyntaxError, EOFError):  # The file is missing, or half written.
            code = super().get_code(fullname)
            if self.get_data(self.path) == self._source:
                return code
        return self.source_to_code(self._source, self.path)


class _SnapshotFinder:
    def __init__(self, loaders: dict[str, _SnapshotLoader]) -> None:
        self._loaders = loaders

    def find_spec(self, fullname: str, path: object, target: object = None) -> ModuleSpec | None:
        loader = self._loaders.get(fullname)
        return loader and spec_from_file_location(fullname, loader.path, loader=loader)
