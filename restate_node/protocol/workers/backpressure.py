"""Decides how many attempts of a handler a worker without `concurrency=` takes.

Nothing tells in advance whether a handler needs threads. So its limit works like a congestion
window: it doubles while threads are free, and falls to what can run when steps wait for one. Only
attempts that wait for the world raise it above `FIRST_LIMIT`: more of those that wait for the
CPU or for the node would cost memory, and gain nothing.

Driven by `client.steps.backpressure`, `client.steps.admission` and
`client.steps.threads`. Applications import this module, so it MUST need only the standard
library.
"""

from __future__ import annotations

from typing import Final, NamedTuple

FIRST_LIMIT: Final = 128


class HandlerLoad(NamedTuple):
    """The load of one handler in one worker."""

    attempts: int
    delayed: int
    """The attempts that have waited for a thread for a while."""
    busy_threads: int
    free_threads: int
    waiting: int
    """The attempts that wait for a running step, a call or a timer."""
    has_queue: bool = False
    """Whether a step waits for a thread, however briefly."""


def free_threads(size: int, busy: int, own: int, handlers: int) -> int:
    """How many more threads of a thread pool one handler may use.

    The pool has `size` threads, of which `busy` are in use. This handler uses `own` threads, and
    `handlers` is the number of handlers that use any. A handler gets its equal share at once, even
    from a full pool, because the steps of other handlers may take an hour.
    """
    return max(size - busy, max(1, size // handlers) - own, 0)


def starts_allowed(own: int, free: int, without_thread: int) -> int:
    """How many attempts of a handler may be starting, that is, not yet at their first step.

    This applies while none of the handler's steps waits for a thread. The handler uses `own`
    threads, and its last `without_thread` starts have needed none. Threads used by other handlers
    never block it completely, because it may need no thread.
    """
    return 0 if own and not free else max(free, 1) + without_thread


def next_limit(limit: int, load: HandlerLoad) -> int:
    """A handler's concurrency limit for the next interval, adapted to its load in the last one."""
    if load.delayed:
        return max(1, min(limit, load.attempts - load.delayed))
    is_half_idle = load.free_threads > load.busy_threads
    grown = 2 * limit if is_half_idle else max(limit, load.attempts + load.free_threads)
    if not (load.busy_threads or load.has_queue):
        # The handler may need no thread, so its limit recovers even if other handlers use them all.
        grown = max(grown, min(2 * limit, FIRST_LIMIT))
    # A power of two seldom changes, and so seldom needs a message.
    ceiling = 2 << load.waiting.bit_length()
    return min(grown, max(FIRST_LIMIT, ceiling))
