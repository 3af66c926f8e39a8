"""Why nodes cannot open connections to each other, for the rules of `availability`."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final

from restate_node.protocol.diagnosis.catalog import WAIT
from restate_node.protocol.diagnosis.cluster_analysis import ClusterAnalysis
from restate_node.types.diagnosis.findings import Remediation
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.fabric import ConnectCause

_REMEDIES: Final = {
    ConnectCause.CERTIFICATE: "Give these nodes valid certificates that they trust, and then run",
    ConnectCause.DNS: "Fix DNS, so that these nodes resolve each other's names, and then run",
    ConnectCause.NETWORK: (
        "Fix the network between these nodes (firewalls in both directions, routes, MTU), and then "
        "run"
    ),
}
"""The remedy for each cause, in order: the first cause that occurs is named. A node whose
certificate is refused sees only a reset."""


class ConnectErrors:
    """The connection errors that nodes report, for the links that `selects(source, target)`."""

    def __init__(
        self, cluster: ClusterAnalysis, selects: Callable[[PlainNodeId, PlainNodeId], bool]
    ) -> None:
        self._cluster = cluster
        self.by_link = {
            (source, target): error
            for source, answer in sorted(cluster.answers.items())
            for target, error in sorted(answer.peers.connect_errors.items())
            if selects(source, target)
        }

    @property
    def cause(self) -> ConnectCause:
        causes = {error.cause for error in self.by_link.values()}
        sources = (self._cluster.answers[source] for source, _ in self.by_link)
        if any(one.left_ms <= 0 for node in sources for one in node.security.certificates):
            causes.add(ConnectCause.CERTIFICATE)
        return next((cause for cause in _REMEDIES if cause in causes), ConnectCause.NETWORK)

    def remedy(self) -> Remediation:
        return Remediation(_REMEDIES[self.cause], WAIT)

    def evidence(self) -> Iterator[str]:
        for (source, target), error in self.by_link.items():
            yield f"N{source} cannot connect to N{target}: {error.reason}"
