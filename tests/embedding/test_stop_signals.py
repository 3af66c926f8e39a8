"""A signal is known before its handler has run."""

from __future__ import annotations

import sys

import pytest

from tests.embedding.embedded_nodes import output_of

PROGRAM = """
import os, signal
from restate_node.application.host.stop_signals import StopSignals

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.{0}])
for number in (signal.SIGUSR1, signal.{0}):
    os.kill(os.getpid(), number)
    print(StopSignals.is_pending())
"""


@pytest.mark.process
@pytest.mark.parametrize("name", ["SIGTERM", "SIGINT"])
async def test_a_signal_that_the_kernel_still_holds(name: str) -> None:
    """Goal: a main thread without a core fails no job. How: it blocks that signal and another."""
    printed = f"False\n{sys.platform == 'linux'}\n"
    assert await output_of("-c", PROGRAM.format(name)) == (0, printed)
