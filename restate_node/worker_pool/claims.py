"""Claims: how a leader gets a concurrency slot of a worker, on its own node or on another.

ASKED ─┬▶ QUEUED ─▶ GRANTED ─▶ `open` or `cancel`
       └──────────▶ GRANTED             any state ─▶ LOST, with the node that was asked
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import Protocol, TypeAlias

from restate_node.runtime.services import EndpointAddress, RequestHead
from restate_node.worker_pool.link_exchange import ProcessId
from restate_node.worker_pool.worker import SlotRequest as SlotRequest
from restate_node.worker_pool.worker import SlotReservation, SlottedExchange


class ClaimState(Enum):
    ASKED = auto()
    QUEUED = auto()
    GRANTED = auto()
    LOST = auto()


class SlotClaim(Protocol):
    """A claim for a concurrency slot of a worker.

    Its owner MUST end it with `open` or `cancel`.
    """

    state: ClaimState
    reservation: SlotReservation | None
    """That of the granted slot."""

    @property
    def process(self) -> ProcessId | None:
        """The worker process that has granted the claim. None unless it can hold leases."""
        ...

    def open(self, address: EndpointAddress, head: RequestHead) -> SlottedExchange:
        """Use the granted slot. Raises ServiceUnreachable if its worker has left since."""
        ...

    def cancel(self) -> None: ...


OnChange: TypeAlias = Callable[[SlotClaim], None]


class SlotProvider(Protocol):
    """A node whose workers offer concurrency slots."""

    def claim(self, wanted: SlotRequest, on_change: OnChange) -> SlotClaim:
        """Claim a concurrency slot of one of the node's workers.

        The returned claim may already be queued or granted. `on_change` is called for each later
        change of its state.
        """
        ...
