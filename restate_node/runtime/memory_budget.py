"""The memory that large payloads of a node take together: bodies of requests, journals on their way
to services, and what services send.

    first   █████░░░░░░░░░   may exceed the budget, so that one payload can always complete
    second  █████ waits
    third   ███ waits

Each byte of a payload is in memory several times while it moves through sockets, the log and the
stores. So holders hold `COPIES` bytes for each. Small payloads are not counted: the number of
connections and of running handlers bounds them.
"""

from __future__ import annotations

import asyncio
from typing import Final, Self

from restate_node.runtime.transfer_limiter import TransferLimiter

COPIES: Final = 5
SMALL_BYTES: Final = 64 * 1024
"""Payloads up to this size are not counted."""
LENT_PART: Final = 4
"""Divides the budget: loans take at most this fraction of it."""


class MemoryBudget:
    """Limits the memory of large payloads. Each node has one."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self.pieces = TransferLimiter()
        self._taken_bytes = self._lent_bytes = 0
        self._exempt: Reservation | None = None
        """The one reservation that may exceed the budget, until it has given everything back."""
        self._waiting: dict[asyncio.Future[None], tuple[Reservation, int]] = {}

    @property
    def taken_bytes(self) -> int:
        return self._taken_bytes

    def share(self) -> Reservation:
        """Create a reservation, which holds nothing yet."""
        return Reservation(self)

    def take_now(self, share: Reservation, size_bytes: int) -> bool:
        """Take memory without waiting. False if the reservation has to wait for its turn."""
        is_turn = not self._waiting and self._fits(size_bytes)
        if is_turn or self._may_exceed(share):
            self._add(share, size_bytes)
            return True
        return False

    async def take(self, share: Reservation, size_bytes: int) -> None:
        """Wait for the reservation's turn, and take the memory. Cancellation-safe."""
        granted: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting[granted] = (share, size_bytes)
        try:
            await granted
        except asyncio.CancelledError:
            if self._waiting.pop(granted, None) is None:
                self.give_back(share, size_bytes)
            else:
                self._serve()
            raise

    def give_back(self, share: Reservation, size_bytes: int) -> None:
        """Return memory of a share to the budget."""
        self._taken_bytes -= size_bytes
        share.size_bytes -= size_bytes
        if not share.size_bytes and share is self._exempt:
            self._exempt = None
        self._serve()

    def lend(self, wanted_bytes: int) -> int:
        """Lend spare memory for an HTTP/2 receive window, and return the size of the loan.

        Nothing is lent while reservations wait, and a loan takes at most half of what is spare.
        """
        free_bytes = 0 if self._waiting else self._bytes_max - self._taken_bytes
        spare_bytes = min(free_bytes, self._bytes_max // LENT_PART - self._lent_bytes)
        size_bytes = max(0, min(wanted_bytes, spare_bytes // 2))
        self._taken_bytes += size_bytes
        self._lent_bytes += size_bytes
        return size_bytes

    def repay(self, size_bytes: int) -> None:
        """Return a loan, or a part of it."""
        self._taken_bytes -= size_bytes
        self._lent_bytes -= size_bytes
        if size_bytes:
            self._serve()

    def _serve(self) -> None:
        is_turn = True
        for granted, (share, size_bytes) in list(self._waiting.items()):
            if granted.cancelled():
                continue
            is_turn = is_turn and self._fits(size_bytes)
            if is_turn or self._may_exceed(share):
                del self._waiting[granted]
                self._add(share, size_bytes)
                granted.set_result(None)

    def _fits(self, size_bytes: int) -> bool:
        return self._taken_bytes + size_bytes <= self._bytes_max

    def _may_exceed(self, share: Reservation) -> bool:
        """Whether this reservation may exceed the budget.

        Only one reservation at a time may: the first that asks when the budget is used up.
        """
        if self._exempt is None:
            self._exempt = share
        return self._exempt is share

    def _add(self, share: Reservation, size_bytes: int) -> None:
        self._taken_bytes += size_bytes
        share.size_bytes += size_bytes


class Reservation:
    """The share of the memory budget that one request or one running invocation holds."""

    __slots__ = ("_budget", "is_waiting", "payload_bytes", "size_bytes")

    def __init__(self, budget: MemoryBudget) -> None:
        self._budget = budget
        self.payload_bytes = 0
        """The size of the payload, as given to `hold`."""
        self.size_bytes = 0
        """The bytes of the budget that this reservation holds."""
        self.is_waiting = False
        """Whether the reservation waits for memory. It stays true after a cancelled wait, so the
        caller knows that memory was missing."""

    async def hold(self, payload_bytes: int) -> None:
        """Hold memory for a payload of this total size. Waits while others need the memory."""
        if not self.hold_now(payload_bytes):
            self.is_waiting = True
            await self._budget.take(self, payload_bytes * COPIES - self.size_bytes)
            self.is_waiting = False
            self.payload_bytes = payload_bytes

    def hold_now(self, payload_bytes: int) -> bool:
        """Reserve memory for a payload without waiting.

        If there is too little, change nothing and return False.
        """
        if payload_bytes > SMALL_BYTES:
            missing_bytes = payload_bytes * COPIES - self.size_bytes
            if missing_bytes > 0 and not self._budget.take_now(self, missing_bytes):
                return False
        self.payload_bytes = max(self.payload_bytes, payload_bytes)
        return True

    def reuse(self, payload_bytes: int) -> None:
        """Note that these bytes were freed.

        Their memory stays reserved for the holder's next bytes.
        """
        self.payload_bytes = max(0, self.payload_bytes - payload_bytes)

    def clear(self) -> None:
        """Release the share's memory: its payload is freed, or will be in a moment."""
        self.payload_bytes = 0
        if self.size_bytes:
            self._budget.give_back(self, self.size_bytes)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.clear()
