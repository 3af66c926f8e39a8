"""Decides which worker holds the lease on an invocation, from the reports of all nodes.

    CONNECTED ─ its link drops ─▶ DISCONNECTED ─┬─ it reconnects ─▶ CONNECTED, at any node
        └────── its node dies ──▶ MISSING ──────┼─ it is known to have ended ─▶ DEAD
                                                └─ neither, in time ─▶ EXPIRED

Invariant K6: an invocation gets no attempt elsewhere while a worker may hold its lease.

Driven by `worker_pool.leases`.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from typing import Final

from restate_node.types.ids import GenerationalNodeId
from restate_node.types.messages.workers import HolderState, LeaseHolder
from restate_node.types.workers import link

LEASE_S: Final = link.LEASE_S
SILENT_LEASE_S: Final = 1.0
"""How long leases last after the node has closed a silent link. The worker has had the silence to
reconnect."""
DEAD_NODE_LEASE_S: Final = 15.0
"""How long a worker's leases last after the death of its node. It may have to notice a silence
first."""
GONE: Final = (HolderState.EXPIRED, HolderState.DEAD)


class LeaseTable:
    """The leases of a cluster at one moment."""

    def __init__(self, reports: Iterable[tuple[GenerationalNodeId, LeaseHolder]] = ()) -> None:
        self.holders: dict[str, LeaseHolder] = {}
        self.nodes: dict[str, GenerationalNodeId] = {}
        """The node whose report counts for each process. The attribute above has that report."""
        for node, holder in sorted(reports, key=lambda one: (one[1].connection, one[1].state)):
            self.holders[holder.process] = holder
            self.nodes[holder.process] = node
        self.leases: dict[str, list[LeaseHolder]] = {}
        """The holders of a lease, by invocation. It has several only if a worker has returned after
        its lease expired."""
        for holder in self.holders.values():
            for invocation in () if holder.state in GONE else holder.invocations or ():
                self.leases.setdefault(invocation, []).append(holder)

    @property
    def is_empty(self) -> bool:
        return not (self.leases or self.missing())

    def living(self, process: str) -> LeaseHolder | None:
        """The lease holder for this worker process. None if it has left, or has lost its leases."""
        holder = self.holders.get(process)
        return None if holder is None or holder.state in GONE else holder

    def supersedes(self, holder: LeaseHolder) -> bool:
        """Whether the table has a later connection of the same process."""
        return self.holders.get(holder.process, holder).connection > holder.connection

    def holder_of(self, invocation: str, uris: Container[str]) -> LeaseHolder | None:
        """The worker with a lease on the invocation.

        Only workers of the deployments in `uris` count: other workers may not serve the invocation.
        """
        return next((one for one in self.leases.get(invocation, ()) if one.uri in uris), None)

    def is_complete(self, uris: Container[str]) -> bool:
        """Whether the leases of all workers of these deployments are known."""
        return not any(holder.uri in uris for holder in self.missing())

    def missing(self) -> list[LeaseHolder]:
        return [one for one in self.holders.values() if one.state is HolderState.MISSING]

    def has_unseen_crash(self, uris: Container[str]) -> bool:
        """Whether a worker of these deployments has crashed together with its node."""
        return any(one.invocations is None and one.uri in uris for one in self._crashed())

    def has_crashed_holder(self, invocation: str, process: str) -> bool:
        """Whether a worker has crashed with a lease on the invocation.

        `process` is the worker of the invocation's last attempt. Its crash counts even if its
        report lacks the lease.
        """
        return any(
            one.process == process or invocation in (one.invocations or ())
            for one in self._crashed()
        )

    def _crashed(self) -> list[LeaseHolder]:
        return [one for one in self.holders.values() if one.state in GONE and not one.is_stopping]
