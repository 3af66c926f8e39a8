"""Lets replicas fall behind their logs, as on a node with too little CPU time."""

from __future__ import annotations

import asyncio

import pytest

from restate_node.roles.worker.replica.applier import LogApplier


class StalledAppliers:
    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._until_s = {}
        apply_run = LogApplier._apply_run

        async def late(applier, run) -> None:
            left_s = self._until_s.get(applier._context.me, 0) - asyncio.get_running_loop().time()
            if left_s > 0:
                await asyncio.sleep(left_s)
            await apply_run(applier, run)

        monkeypatch.setattr(LogApplier, "_apply_run", late)

    def stall(self, node, seconds: float) -> None:
        """Let the node apply no record for so long."""
        self._until_s[node.cache.me] = asyncio.get_running_loop().time() + seconds
