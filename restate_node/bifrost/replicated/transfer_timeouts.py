"""How long the transfer of records between nodes may take.

A record of 100 MB needs seconds on a slow network or disk. If its sender timed out earlier, it
would send the record again and again, and no later record would be stored or read. The sender of a
store knows the size. A reader does not, so it doubles its timeout after each failure.

Used by all senders and readers of records in `bifrost.replicated`.
"""

from __future__ import annotations

from typing import Final

from restate_node.fabric.fabric import Fabric
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.records import RECORD_BYTES_MAX
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.log import GetRecords, Records

SLOW_BYTES_PER_S: Final = 8 * 1024 * 1024


def transfer_s(size_bytes: int) -> float:
    """Time for the transfer of this many bytes, in addition to the normal timeout of a call."""
    return size_bytes / SLOW_BYTES_PER_S


LARGEST_TRANSFER_S: Final = transfer_s(RECORD_BYTES_MAX)


class AdaptiveReadTimeout:
    """The timeout of the next read. It grows after timeouts, and an answer resets it."""

    def __init__(self, first_s: float) -> None:
        self._first_s = first_s
        self.timeout_s = first_s

    async def read(self, fabric: Fabric, node: PlainNodeId, request: GetRecords) -> Records | None:
        """Read records from one log server. None if the call fails."""
        try:
            answer = await fabric.call(node, request, Records, timeout_s=self.timeout_s)
        except RpcFailure as failure:
            if failure.code is RpcCode.TIMEOUT:
                self.timeout_s = min(2 * self.timeout_s, self._first_s + LARGEST_TRANSFER_S)
            return None
        self.timeout_s = self._first_s
        return answer
