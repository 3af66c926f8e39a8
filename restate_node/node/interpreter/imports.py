"""Makes the imports of a node's processes and of `restatectl` cheaper. Their entry points call it
first.
"""

from __future__ import annotations

import gc
import os
import sys
from functools import cache
from importlib import import_module
from typing import Any

from restate_node.node.interpreter.bytecode_finder import find_bytecode_directly
from restate_node.node.interpreter.lazy_dataclasses import compile_methods_lazily


@cache
def speed_up_imports() -> None:
    """Make later imports cheaper, and switch off pydantic's plugins."""
    # The application's environment may have plugins that record each validation, with our secrets.
    os.environ["PYDANTIC_DISABLE_PLUGINS"] = "true"
    compile_methods_lazily()
    find_bytecode_directly("restate_node")


def prepare_imports() -> None:
    """Pause the garbage collector until the loop runs, and load structlog without rich.

    Imports leave little garbage, and collections take a tenth of the start. structlog loads rich
    if it can, which takes 4 MB, for a renderer that nodes do not use. It has no switch for that,
    so `tests/node/test_cheap_start.py` checks that hiding rich is still needed, and harmless.
    """
    gc.disable()
    speed_up_imports()
    modules: dict[str, Any] = sys.modules
    if "rich" not in modules:
        modules["rich"] = None  # makes its import fail
        import_module("structlog")
        del modules["rich"]
