"""Makes all tests independent of the shell that starts them."""

from __future__ import annotations

import signal

from tests.process.node_processes import clean_environment


def pytest_configure() -> None:
    clean_environment()
    # A shell ignores SIGINT for a job in the background, and children would inherit that.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
