"""The interface through which an SDK uses the step runner. `patches` makes the SDK for Python call
it, the simulator's SDK calls it directly, and `client.steps` implements it.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from typing import Final, NamedTuple, Protocol

from restate_node.types.execution.step_codes import StepError


class StepCall(NamedTuple):
    """A step that a handler wants to run."""

    position: int
    """How many steps the handler has begun before."""
    name: str
    work: Callable[[], Awaitable[bytes]]
    """Runs the step. For a `def` step, it only waits for one job of the loop's executor."""
    is_async: bool


class StepHost(Protocol):
    """Runs the steps of one attempt, and keeps them beyond it."""

    def begin(self, seed: int, codec: object = None, *, is_cancellable: bool = True) -> None:
        """Record that the handler begins.

        All attempts of one invocation have the same random `seed`. The codec's `encode` is applied
        to step results. If `is_cancellable` is false, the handler itself decides what a
        cancellation stops.
        """
        ...

    def run_step(self, call: StepCall) -> Awaitable[bytes]:
        """Start the step, or join it if it is already running, and return its result.

        Raises the step's error, and CancelledError once the attempt has ended.
        """
        ...

    def forget_step(self, position: int) -> None:
        """Forget a step whose outcome is in the journal, or that has failed and must run again."""
        ...

    async def report_error(self, context: object, error: StepError) -> None:
        """Report the error of a step that has no attempt left."""
        ...

    def cancel_step(self, position: int) -> None:
        """Cancel a step that the failed handler had already stopped waiting for."""
        ...

    async def stop_steps(self) -> None:
        """Stop the running steps of a cancelled invocation, and wait for their ends."""
        ...

    async def outlast_steps(self) -> None:
        """Wait for the steps that this attempt has started, for as long as they are needed."""
        ...

    async def outlast_threads(self) -> None:
        """Wait for the `def` steps that go on without the attempt.

        Call it when the handler's task is cancelled, as at the end of its loop.
        """
        ...

    @property
    def has_running_steps(self) -> bool: ...

    def should_stop(self) -> bool: ...

    def is_excused(self, error: BaseException) -> bool:
        """Whether raising this error now would rerun the calling step without using an attempt."""
        ...


STEP_HOST: Final = ContextVar[StepHost | None]("step host", default=None)
"""The `StepHost` of the current attempt. Set for the attempts that come on a link."""
