"""Claims: how a leader gets the slot of a worker, on its own node or on another.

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
from restate_node.worker_pool.worker import SlottedExchange


class ClaimState(Enum):
    ASKED = auto()
    QUEUED = auto()
    GRANTED = auto()
    LOST = auto()


class SlotClaim(Protocol):
    """A claim for a worker's slot. Its owner MUST end it with `open` or `cancel`."""

    state: ClaimState

    @property
    def process(self) -> ProcessId | None:
        """The worker that has granted it, if that can hold leases."""
        ...

    def open(self, address: EndpointAddress, head: RequestHead) -> SlottedExchange:
        """Use the granted slot. Raises ServiceUnreachable if its worker has left since."""
        ...

    def cancel(self) -> None: ...


OnChange: TypeAlias = Callable[[SlotClaim], None]


class SlotProvider(Protocol):
    """A node that has workers."""

    def claim(self, wanted: SlotRequest, on_change: OnChange) -> SlotClaim:
        """Claim a slot.

        The claim may be queued or granted already, and `on_change` gets all later states.
        """
        ...
