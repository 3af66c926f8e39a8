"""Digests of the application's code. The node compares them, to notice that it has changed."""

from __future__ import annotations

import inspect
import os
import sys
import sysconfig
import zlib
from contextlib import suppress
from pathlib import Path

from restate_node.runtime import python_sdk


def source_digests(application: object) -> dict[str, str]:
    """Digests of the application's code. One for each loaded module that is no library. An
    installed package counts if it has a handler. Processes of one application load different
    modules, so the digests are not combined.
    """
    with_handlers, standard = _packages_with_handlers(application), sysconfig.get_path("stdlib")
    digests: dict[str, str] = {}
    for name, module in list(sys.modules.items()):
        path = inspect.getattr_static(module, "__file__", None)
        if not isinstance(path, str):
            continue
        package = name.partition(".")[0]
        is_library = f"-packages{os.sep}" in path or path.startswith(standard)
        if package in with_handlers or not (is_library or package == "restate_node"):
            with suppress(OSError):  # It was loaded from an archive, or has been removed.
                key = Path(path).stem if name.startswith("__") else name  # as for `__main__`
                digests[key] = f"{zlib.crc32(Path(path).read_bytes()):08x}"
    return digests


def _packages_with_handlers(application: object) -> set[str]:
    functions = python_sdk.handler_functions(application)
    return {getattr(function, "__module__", "").partition(".")[0] for function in functions}
