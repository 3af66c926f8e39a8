"""The attempt and the step in which code runs. `patches` keeps both up to date.

Applications import this module, so it MUST need only the standard library.
"""

from __future__ import annotations

import asyncio
import logging
from contextvars import ContextVar
from functools import cache
from typing import Any, Final

from restate_node.client.sdk.ordered_waits import OrderedWaits
from restate_node.client.sdk.step_host import StepHost

logger = logging.getLogger("restate_node.steps")

START_S_MAX: Final = 0.05
"""Within this time, a task that the handler has just created reaches its first wait."""
_UNNUMBERED: Final[tuple[Any, str]] = None, ""


class RunningStep:
    """The state of a running step, as seen by the code inside it."""

    is_over = False
    failure: Exception | None = None
    raised: Exception | None = None
    """The exception that the step has raised, terminal or not."""

    def __init__(self, context: Any, handle: int, attempt: HookedAttempt) -> None:
        self.context = context
        self.handle = handle
        self.attempt = attempt
        self.position, self.name = attempt.steps.get(handle, _UNNUMBERED)


class HookedAttempt:
    """The state that our SDK hooks keep for one attempt."""

    host: StepHost | None = None
    task: asyncio.Task[Any] | None = None
    context: Any = None
    """The SDK's context of the attempt. Like the attribute above, it is set only while the handler
    runs."""
    waits: OrderedWaits | None = None
    """The scheduler of the handler's waits. Set only once the handler waits for several things."""
    has_ordered_polls = False
    is_polling = False
    polling_since_s = 0.0
    has_failed_step = False
    """Whether the failure of a step has ended the attempt."""
    abandoned: tuple[int, ...] = ()
    """The handles of waits that were cancelled, as by `asyncio.timeout`."""

    def __init__(self, *, has_positions: bool) -> None:
        self.has_positions = has_positions
        self.loop: Any = asyncio._get_running_loop()  # pyright: ignore[reportPrivateUsage]
        self.steps: dict[int, tuple[Any, str]] = {}
        """The position (or None) and the name of each step, by its handle."""

    def note_handler_error(self, error: Exception) -> None:
        """Record an error of the handler that will be retried.

        The handler's steps keep running. But if the error is a timeout, the steps for which the
        handler stopped waiting are cancelled.
        """
        assert self.host is not None, "other steps end with the attempt"
        if not _is_timeout(error):
            _warn_of_blocks(type(error).__name__)
            return
        for handle in filter(self.steps.__contains__, self.abandoned):
            self.host.cancel_step(self.steps[handle][0])

    def note_wait_during_poll(self, file: str, line: int) -> None:
        """Warn if a coroutine begins to wait while another polls, since a replay may reorder the
        two.

        There is no warning for a new task that meets the handler's first poll, which is harmless.
        """
        if self.has_ordered_polls:
            is_unordered = bool(self.waits)
        else:
            is_unordered = self.loop.time() - self.polling_since_s > START_S_MAX
        if is_unordered and self.has_positions:
            _warn_of_order(file, line)


ATTEMPT: Final = ContextVar[HookedAttempt | None]("attempt", default=None)
STEP: Final = ContextVar[RunningStep | None]("step", default=None)
UNSEEN: Final = HookedAttempt(has_positions=False)
"""Stands for the attempts that have begun before the hooks."""


def should_stop() -> bool:
    """Whether the result of the calling step is no longer needed, because its invocation is
    cancelled, killed or has ended. A long `def` step can ask this, and then return or raise.
    Outside of steps it is False.
    """
    if (step := STEP.get()) is None:
        return False
    host = step.attempt.host
    return step.is_over if host is None else host.should_stop()


def attempt_of(context: object) -> HookedAttempt | None:
    """The `HookedAttempt` of an SDK context.

    None for a session, and for an attempt that began before the hooks were installed.
    """
    attempt = getattr(getattr(context, "vm", None), "hooked", UNSEEN)
    return attempt if attempt is not UNSEEN and hasattr(context, "create_run_coroutine") else None


@cache
def _warn_of_blocks(error: str) -> None:
    logger.warning(
        "a handler has raised %s beside a running step, and has left its `with` blocks: open what "
        "a step uses within the step",
        error,
    )


def _is_timeout(error: BaseException) -> bool:
    inner = filter(None, (error.__context__, *getattr(error, "exceptions", ())))
    return isinstance(error, TimeoutError) or any(map(_is_timeout, inner))


@cache
def _warn_of_order(file: str, line: int) -> None:
    logger.warning(
        "%s:%d: this asyncio task has waited for something outside of the journal, while another "
        "task uses ctx. A replay may swap their results: move that wait into a step, or use "
        "restate.gather",
        file,
        line,
    )
