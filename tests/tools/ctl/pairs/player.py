"""Plays scripts of commands, each on a fresh copy of a prepared scene.

Preparing a cluster costs several times as much as a script. So one process prepares each scene, and
forks for each script.
"""

from __future__ import annotations

import asyncio
import gc
import multiprocessing
import os
import re
import sys
import traceback
from dataclasses import dataclass, field

from restate_node.testing import run
from tests.tools.ctl.pairs.scenes import running

VIRTUAL_S_MAX = 120
HOLD_S_MAX = 12
"""A node may make the second command wait for the first."""


@dataclass
class Outcome:
    """Which commands have succeeded, and the state that they have left."""

    succeeded: list[str]
    state: dict
    errors: list[str | None] = field(compare=False)
    writes: list[tuple[str, int]] = field(compare=False, repr=False)
    """Those of the first command."""
    undone: dict | None = field(default=None, compare=False)
    """The state after the commands that the errors name for an undo."""


@dataclass(frozen=True)
class Script:
    """Commands that run one after the other. With `hold_at`, the first one waits before that write
    until the others have ended.
    """

    lines: tuple[str, ...]
    hold_at: tuple[str, int] | None = None
    loses_answer_at: tuple[str, int] | None = None

    async def play(self, scene):
        holds = {"hold_at": self.hold_at, "loses_answer_at": self.loses_answer_at}
        runs = []
        if self.lines:
            first, task = scene.start(self.lines[0], **holds)
            held = asyncio.create_task(first.is_held.wait())
            await asyncio.wait([task, held], return_when=asyncio.FIRST_COMPLETED)
            assert held.done() == (self.hold_at is not None), f"it has not reached {self.hold_at}"
            tasks = [task]
            for line in self.lines[1:]:
                tasks.append(scene.start(line)[1])
                await asyncio.wait(tasks[-1:], timeout=HOLD_S_MAX if self.hold_at else None)
            first.resume.set()
            runs = await asyncio.gather(*tasks)
        errors = [one.error for one in runs]
        succeeded = sorted(line for line, e in zip(self.lines, errors, strict=True) if e is None)
        outcome = Outcome(succeeded, await scene.state(), errors, runs[0].writes if runs else [])
        advice = " ".join(error.partition("undo")[2] for error in errors if error)
        if undo := re.findall("`restatectl ([^`]+)`", advice):
            await scene.do(*undo)
            outcome.undone = await scene.state()
        return outcome


class Player:
    """The process of one scene."""

    def __init__(self, kind):
        context = multiprocessing.get_context("spawn")
        self._pipe, far = context.Pipe()
        self._process = context.Process(target=_serve, args=(kind, far), daemon=True)
        self._process.start()
        far.close()
        self._played = {}

    def play(self, *lines, **holds):
        script = Script(lines, **holds)
        if script not in self._played:
            self._pipe.send(script)
            self._played[script] = self._pipe.recv()
        outcome = self._played[script]
        assert isinstance(outcome, Outcome), f"{script}\n{outcome}"
        return outcome

    def close(self):
        self._pipe.send(None)
        self._process.join()


def _serve(kind, pipe):
    async def main():
        async with running(kind) as scene:
            await scene.state()  # This loads modules and the SQL engine once for all copies.
            gc.freeze()  # A collection in a copy would write to all pages.
            while (script := pipe.recv()) is not None:
                if (copy := await _fork()) == 0:
                    await _play_and_exit(script, scene, pipe)
                _wait_for(copy, pipe)

    with open(os.devnull, "w") as sys.stdout:
        run(main)


async def _fork():
    """`os.fork`, between two tasks. asyncio forgets its running loop and task in the child."""
    loop = asyncio.get_running_loop()
    forked = loop.create_future()

    def fork():
        forked.set_result(os.fork())
        asyncio._set_running_loop(loop)

    loop.call_soon(fork)
    return await forked


async def _play_and_exit(script, scene, pipe):
    try:
        async with asyncio.timeout(VIRTUAL_S_MAX):
            pipe.send(await script.play(scene))
    except Exception:
        pipe.send(traceback.format_exc())
    os._exit(0)


def _wait_for(copy, pipe):
    if status := os.waitpid(copy, 0)[1]:
        pipe.send(f"the copy has ended with the status {status}")
