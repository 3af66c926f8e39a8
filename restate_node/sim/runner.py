"""Runs one seed of any simulator: with its loop, the log of its nodes, and a bug in the product."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol, TypeVar

from restate_node.runtime.simulated.loop import LoopOptions, SimLoop, SimulationFailed, simulate
from restate_node.runtime.simulated.node_logs import NodeLogs
from restate_node.runtime.simulated.patching import Patch, patched


class Runnable(Protocol):
    """The interface of a run that `run_to_end` can execute."""

    def patches(self) -> Sequence[Patch]:
        """The substitutions that the run makes in the product, such as shorter intervals."""
        ...

    async def main(self) -> None:
        """Execute the whole run."""
        ...

    def logged(self, who: str, level: str, text: str) -> None:
        """Handle a log line of a node."""
        ...

    def failed(self, error: SimulationFailed) -> None:
        """Called when the simulated loop has aborted the run with an error."""
        ...


Run = TypeVar("Run", bound=Runnable)


def run_to_end(
    make: Callable[[SimLoop], Run],
    seed: int,
    bug: Sequence[Patch] = (),
    options: LoopOptions | None = None,
) -> Run:
    """Create a run and execute it on a simulated loop.

    Returns the run, which holds the findings.
    """
    runs: list[Run] = []
    logs = NodeLogs()

    async def main(loop: SimLoop) -> None:
        runs.append(run := make(loop))
        logs.listener = run.logged
        try:
            with patched(run.patches()):
                await run.main()
        finally:
            logs.listener = None

    with logs.captured(), patched(bug):
        try:
            simulate(seed, main, options)
        except SimulationFailed as error:
            runs[0].failed(error)
    return runs[0]
