"""When a reader says that its log is unavailable."""

from __future__ import annotations

import asyncio
from random import Random
from typing import Any, cast

import pytest
from structlog.testing import capture_logs

from restate_node.bifrost.loglet import LogletUnavailable
from restate_node.bifrost.reader import COMPLAIN_AFTER_FAILURES, RETRY_PAUSE_S, LogReader
from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.watch import Watch
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.ids import LogId
from restate_node.types.log.offsets import OLDEST_LSN, OLDEST_OFFSET, LogletTail, TailState
from tests.tools.ctl.ctl_fake_node import one_log


class IdleLoglet:
    """Has no records. Its waits fail or pass in the given order."""

    tells_tail = False

    def __init__(self, failures: list[bool]) -> None:
        self.known_tail = Watch(LogletTail(TailState.OPEN, OLDEST_OFFSET))
        self._failures = failures

    async def wait_for_tail(self, _: int) -> None:
        if not self._failures:
            raise EOFError
        if self._failures.pop(0):
            raise LogletUnavailable("sealed")
        await asyncio.sleep(1)


@pytest.mark.parametrize(("pattern", "warnings"), [([True, False], 0), ([True], 1)])
def test_only_failures_in_a_row_count(pattern: list[bool], warnings: int) -> None:
    """Goal: short failures of an idle log, as at each new segment, do not add up to a warning.
    A pause follows each failure.
    """

    async def main(loop: SimLoop) -> None:
        cache, loglet = MetadataCache("test"), IdleLoglet(pattern * COMPLAIN_AFTER_FAILURES)
        cache.install(MetadataKind.LOGS, one_log(1))
        find, close = cast("Any", lambda _: loglet), cast("Any", None)
        with pytest.raises(EOFError):
            await LogReader(LogId(0), OLDEST_LSN, cache, find, close, Random(1)).next(1)
        assert loop.time() > COMPLAIN_AFTER_FAILURES * RETRY_PAUSE_S / 2

    with capture_logs() as events:
        simulate(1, main)
    assert [event["event"] for event in events].count("log unavailable for reads") == warnings
