"""Blocks in a program that has its own handler of SIGTERM."""

from __future__ import annotations

import signal
import sys

from restate_node.application.host.graceful_shutdown import SignalWatch


def test_blocks_that_overlap_share_one_handler() -> None:
    """Goal: a web server may open one for each request. How: each ends after the next began."""
    received = []

    def handle(number, _) -> None:
        received.append(number)

    former = signal.signal(signal.SIGTERM, handle)
    try:
        watch = SignalWatch()
        for _ in range(sys.getrecursionlimit()):
            watch, earlier = SignalWatch(), watch
            earlier.close()
        assert not SignalWatch.may_have_fired()
        signal.raise_signal(signal.SIGTERM)
        assert received == [signal.SIGTERM] and SignalWatch.may_have_fired()
        watch.close()
        assert signal.getsignal(signal.SIGTERM) is handle
    finally:
        signal.signal(signal.SIGTERM, former)
