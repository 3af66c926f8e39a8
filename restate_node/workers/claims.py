"""Claims: how a leader gets the slot of a worker, on its own node or on another.

ASKED ─┬▶ QUEUED ─▶ GRANTED ─▶ `open` or `cancel`
       └──────────▶ GRANTED             any state ─▶ LOST, with the node that was asked
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple, Protocol, TypeAlias

from restate_node.runtime.services import EndpointAddress, RequestHead
from restate_node.workers.worker import SlottedExchange


class Wanted(NamedTuple):
    """What a request needs."""

    uri: str
    service: str | None
    """None: any worker of the deployment can answer."""
    needs_slot: bool
    """Only attempts do. Discoveries and the replays of a check run no step."""


class ClaimState(Enum):
    ASKED = auto()
    QUEUED = auto()
    GRANTED = auto()
    LOST = auto()


class Claim(Protocol):
    """Its owner MUST end it with `open` or `cancel`."""

    state: ClaimState

    def open(self, address: EndpointAddress, head: RequestHead) -> SlottedExchange:
        """Use the granted slot. Raises ServiceUnreachable if its worker has left since."""
        ...

    def cancel(self) -> None: ...


OnChange: TypeAlias = Callable[[Claim], None]


class SlotHolder(Protocol):
    """A node that has workers."""

    def claim(self, wanted: Wanted, on_change: OnChange) -> Claim:
        """The claim may be queued or granted already. `on_change` gets all later states."""
        ...
