"""The interface that the classes of all roles implement.

    start ─▶ … ─▶ hand_over ─▶ the task center stops the role's tasks ─▶ stop

The node calls `hand_over` and `stop` of its roles in the reverse order of their creation.
"""

from __future__ import annotations

from abc import ABC, abstractmethod

from restate_node.node.core import NodeCore


class HostedRole(ABC):
    """Owns the parts of one role on one node. Its constructor takes what the role depends on."""

    def __init__(self, node: NodeCore) -> None:
        self._node = node
        node.leaving.push_async_callback(self.hand_over)
        node.closing.push_async_callback(self.stop)

    @abstractmethod
    async def start(self) -> None:
        """Open the role's stores, and spawn its tasks. A shutdown may cancel it at any `await`."""

    async def hand_over(self) -> None:  # noqa: B027
        """Ask other nodes to take over, while the role's tasks still run."""

    async def stop(self) -> None:  # noqa: B027
        """Close the resources that outlive the role's tasks.

        Also called after a partial `start`.
        """
