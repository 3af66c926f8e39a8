"""The nodes of one loglet, under the current nodes configuration.

Storage states change during the life of a loglet. They determine which log servers accept writes,
and which of them form a quorum. So a new version of the configuration makes a new checker.
"""

from __future__ import annotations

from collections.abc import Callable
from random import Random

from restate_node.cluster.metadata.cache import MetadataCache
from restate_node.protocol.log.quorum import NodesetChecker
from restate_node.types.ids import PlainNodeId
from restate_node.types.log.chains import ProviderKind, ReplicatedParams
from restate_node.types.nodes import StorageState


class LogletNodes:
    """Answers questions about the nodes of one loglet."""

    def __init__(
        self,
        params: ReplicatedParams,
        metadata: MetadataCache,
        repaired_here: Callable[[], bool] = lambda: False,
    ) -> None:
        """`repaired_here` tells whether this node is repairing its own log server."""
        self.params = params
        self._repaired_here = repaired_here
        self._metadata = metadata
        self._version = metadata.nodes.value.version
        self._checker = NodesetChecker(params.nodeset, metadata.nodes.value, params.replication)

    @property
    def checker(self) -> NodesetChecker:
        """The quorum checker for this loglet's nodeset, under the current nodes configuration."""
        nodes = self._metadata.nodes.value
        if nodes.version != self._version:
            self._version = nodes.version
            params = self.params
            self._checker = NodesetChecker(params.nodeset, nodes, params.replication)
        return self._checker

    @property
    def lowered(self) -> NodesetChecker | None:
        """A quorum checker for the cluster's replication, if that is lower than the loglet's.

        None otherwise.
        """
        configuration, params = self._metadata.logs.value.configuration, self.params
        wanted = configuration.replication
        is_lower = not wanted.survives_as_much_as(params.replication)
        if configuration.kind is not ProviderKind.REPLICATED or not is_lower:
            return None
        return NodesetChecker(params.nodeset, self._metadata.nodes.value, wanted)

    @property
    def effective(self) -> tuple[PlainNodeId, ...]:
        """Log servers that may have records: the nodeset without disabled and removed nodes."""
        checker = self.checker
        return tuple(node for node in self.params.nodeset if node in checker.effective)

    @property
    def under_repair(self) -> tuple[PlainNodeId, ...]:
        """Nodes that accept records of repairs, but no other writes."""
        me = self._metadata.me
        if me is None or me.id not in self.effective or not self._repaired_here():
            return ()
        return () if me.id in self.checker.writable else (me.id,)

    @property
    def all_provisioning(self) -> bool:
        """True if no node of the nodeset was ever written to."""
        state_of = self._metadata.nodes.value.storage_state
        return all(state_of(n) is StorageState.PROVISIONING for n in self.params.nodeset)

    def reading_order(self, rng: Random) -> list[PlainNodeId]:
        """The order in which to ask log servers: this node's, the sequencer's, then the others in
        random order.
        """
        me = self._metadata.me
        first = [me.id] if me is not None else []
        first.append(self.params.sequencer.id)
        nodes = list(self.effective)
        preferred = [node for node in dict.fromkeys(first) if node in nodes]
        others = [node for node in nodes if node not in preferred]
        rng.shuffle(others)
        return preferred + others
