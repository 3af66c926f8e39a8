"""Makes the imports of a node's processes cheaper. Their entry points call it first."""

from __future__ import annotations

import gc
import sys
from importlib import import_module
from typing import Any


def prepare_imports() -> None:
    """Pause the garbage collector until the loop runs, and load structlog without rich.

    Imports leave little garbage, and collections take a tenth of the start. structlog loads rich
    if it can, which takes 4 MB, for a renderer that nodes do not use. It has no switch for that,
    so `tests/node/test_cheap_start.py` checks that hiding rich is still needed, and harmless.
    """
    gc.disable()
    modules: dict[str, Any] = sys.modules
    if "rich" not in modules:
        modules["rich"] = None  # makes its import fail
        import_module("structlog")
        del modules["rich"]
