"""A shortcut to the bytecode of our own modules, for a node's processes and `restatectl`.

Python's general search takes a sixth of the time of a node's 700 imports. This finder handles only
the usual case: a source file with current bytecode beside it, by the rules of PEP 552. It leaves
everything else to Python, which also writes the bytecode.
"""

from __future__ import annotations

import _imp
import marshal
import os
import struct
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import MAGIC_NUMBER
from io import FileIO
from types import CodeType
from typing import Final

_HEADER: Final = struct.Struct("<4sIII")
"""The header of a `.pyc` file: magic number, flags, and the modification time and size of the
source."""


def find_bytecode_directly(package: str) -> None:
    if not sys.flags.optimize and sys.pycache_prefix is None:  # These change the file's path.
        sys.meta_path.insert(0, _BytecodeFinder(f"{package}."))


class _BytecodeFinder:
    def __init__(self, prefix: str) -> None:
        self._prefix = prefix

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: object = None
    ) -> ModuleSpec | None:
        if not (path and fullname.startswith(self._prefix)):
            return None
        stem = fullname.rpartition(".")[2]
        source = f"{path[0]}/{stem}.py"
        cached = f"{path[0]}/__pycache__/{stem}.{sys.implementation.cache_tag}.pyc"
        if (code := _current_code(source, cached)) is None:
            return None
        spec = ModuleSpec(fullname, _CodeLoader(fullname, code), origin=source)
        spec.has_location = True
        spec.cached = cached
        return spec


def _current_code(source: str, cached: str) -> CodeType | None:
    """Load the cached bytecode if it is current.

    Like Python's loader, it corrects the file name in code that was compiled elsewhere.
    """
    try:
        status = os.stat(source)
        header = _HEADER.pack(MAGIC_NUMBER, 0, int(status.st_mtime), status.st_size)
        with FileIO(cached) as file:
            content = file.readall()
    except (OSError, struct.error):
        return None
    if not content.startswith(header):
        return None
    code: CodeType = marshal.loads(content[_HEADER.size :])
    vars(_imp)["_fix_co_filename"](code, source)
    return code


class _CodeLoader(SourceFileLoader):
    def __init__(self, fullname: str, code: CodeType) -> None:
        super().__init__(fullname, code.co_filename)
        self._unused = [code]

    def get_code(self, fullname: str) -> CodeType | None:
        """Return the module's code, and drop the reference: code takes memory, and runs once."""
        return self._unused.pop() if self._unused else super().get_code(fullname)
