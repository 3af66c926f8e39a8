"""Leaves a trace when native code crashes. Only the entry points of our own programs call it: the
library changes no such setting in an application's process.
"""

from __future__ import annotations

import faulthandler
import sys


def enable_faulthandler() -> None:
    """Print the stacks of all threads to standard error at a segmentation fault or an abort."""
    if sys.__stderr__ is not None and not faulthandler.is_enabled():  # None: it was closed.
        faulthandler.enable(sys.__stderr__)
