"""Decides when an embedded node stops.

    no link for a while                 it stops; at once if it has a port that the next one needs
    SIGTERM or SIGINT                   it stops after the last link
    … again, or the application stays   it stops, after the steps of processes that end
    it steps down for another node      it stops at once: leases carry the running steps

A service manager sends its signal to the application and to the node at once. The application
needs the node to store the results of its last steps.

Invariant: the node admits processes for as long as it waits for a step.
"""

from __future__ import annotations

from typing import Final

from restate_node.node.embedded.links import LinkServer
from restate_node.runtime.task_center import task_group
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch, first_change, revisions

LINGER_S: Final = 5.0
"""How long the node outlives its last link. A reloader has started the next process by then."""
APPLICATION_S_MAX: Final = 20.0
"""How long the node waits for its application after a signal. An application that stays longer
starts another node.
"""


class ShutdownMonitor:
    """Watches for the reasons to stop an embedded node."""

    def __init__(self) -> None:
        self._reason = Watch[str | None](None)
        self._signals = Watch(0)

    def stop(self, reason: str) -> None:
        """Stop without waiting for the application."""
        self._reason.set(self._reason.value or reason)

    def signalled(self, _: str) -> None:
        self._signals.set(self._signals.value + 1)

    async def wait(self, links: LinkServer, *, lingers: bool) -> str:
        """Wait until the node must stop, then refuse further processes and return the reason."""
        count, reason, signals = links.count, self._reason, self._signals
        while reason.value is None and not signals.value:
            seen = revisions(count, reason, signals)
            if count.value:
                await first_change(*seen)
                continue
            await wait_at_most(LINGER_S if lingers else 0, first_change(*seen))
            if seen == revisions(count, reason, signals):
                self.stop("the application has ended")
        if reason.value is None:
            await wait_at_most(APPLICATION_S_MAX, self._until_alone(links))
        async with task_group() as group:
            steps = group.create_task(links.outlast_leaving_workers())
            steps.add_done_callback(lambda _: self.stop("received a signal"))
            await reason.until(bool)
            steps.cancel()
        links.refuse(None)
        links.withdraw_workers()
        return str(reason.value)

    async def _until_alone(self, links: LinkServer) -> None:
        while links.count.value and self._signals.value == 1 and self._reason.value is None:
            await first_change(*revisions(links.count, self._signals, self._reason))
