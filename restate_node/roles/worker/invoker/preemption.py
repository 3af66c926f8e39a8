"""Suspends an attempt whose worker needs the slot.

A worker that leaves gets it back as soon as the running steps have ended. A worker for which other
attempts wait gets it back while the handler only waits: its callee may be among them.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from restate_node.runtime.timeouts import Timeouts
from restate_node.worker_pool.worker import PreemptionReason, SlottedExchange

POLL_S: Final = 0.05
"""How long a handler must have waited before it loses its slot: a suspension costs a replay."""
WOKEN_S: Final = 1.0
"""How long a handler that may be about to begin its next step keeps its slot on a worker that
stops. That worker takes no further attempt, and may be the last one whose code fits the journal.
"""


class Preemption:
    """Suspends one attempt when its worker asks for the slot. Call `close` at the end of the
    attempt.
    """

    def __init__(
        self,
        exchange: SlottedExchange,
        timeouts: Timeouts,
        has_waited: Callable[[float], bool],
        suspend: Callable[[], None],
        *,
        may_finish: bool,
        is_job: bool,
        may_have_woken: Callable[[], bool] = bool,
        on_stop: Callable[[], None] | None = None,
    ) -> None:
        """Begin to listen for preemption requests on the exchange.

        `has_waited` says whether the handler has done nothing but wait for the given seconds. With
        `may_finish`, the step runner decides how far the handler gets on a worker that stops.
        `on_stop` is called as soon as the worker stops, maybe repeatedly.
        """
        self._may_finish = may_finish
        self._may_finish_job = may_finish and is_job
        self._exchange = exchange
        self._timeouts = timeouts
        self._has_waited = has_waited
        self._may_have_woken = may_have_woken
        self._suspend = suspend
        self._on_stop = on_stop
        exchange.on_preemption = self._poll
        if exchange.preemption is not None:
            self._poll()

    @property
    def is_leaving(self) -> bool:
        asked = self._exchange.preemption
        return asked in (PreemptionReason.NOW, PreemptionReason.UNLESS_JOB) or (
            asked is PreemptionReason.SOON and not self._may_finish
        )

    def close(self) -> None:
        if self._exchange.preemption is not None:
            self._timeouts.cancel(self._poll)

    def _poll(self) -> None:
        self._timeouts.cancel(self._poll)
        if self._on_stop and self._exchange.preemption is not PreemptionReason.IF_WAITING:
            self._on_stop()
        is_exempt = (
            self._may_finish_job and self._exchange.preemption is PreemptionReason.UNLESS_JOB
        )
        is_finishing = self._exchange.preemption is PreemptionReason.SOON
        silence_s = WOKEN_S if is_finishing and self._may_have_woken() else POLL_S
        if (self.is_leaving and not is_exempt) or self._has_waited(silence_s):
            self._suspend()
        else:
            self._timeouts.set(POLL_S, self._poll)
