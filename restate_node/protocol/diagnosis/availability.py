"""Rules about nodes that do not take part, and about the links between the others."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from datetime import UTC, datetime
from typing import Final

from restate_node.protocol.diagnosis.catalog import WAIT, FindingCode
from restate_node.protocol.diagnosis.cluster_analysis import ClusterAnalysis
from restate_node.protocol.diagnosis.connect_errors import ConnectErrors
from restate_node.protocol.diagnosis.formatting import (
    by_number,
    listed,
    node_ids,
    nodes_listed,
    span,
)
from restate_node.types.diagnosis.findings import Finding, Remediation, Severity
from restate_node.types.ids import PlainNodeId
from restate_node.types.messages.fabric import ConnectCause
from restate_node.types.nodes import Role
from restate_node.types.options.settings import DAY_MS

PAUSED_MAX: Final = 0.5
RETIREMENT_RISK: Final = "A retired node cannot return. `--dry-run` shows the steps first."
_CHECKS: Final = {
    ConnectCause.DNS: "A name does not resolve: check DNS, and the process and its machine.",
    ConnectCause.CERTIFICATE: "A certificate is refused: replace it, or the CA that checks it.",
}
_WITHOUT: Final = {
    Role.ADMIN: "no leader is appointed, and no service can be registered",
    Role.WORKER: "no partition runs",
    Role.HTTP_INGRESS: "clients cannot call the cluster",
}


def down(cluster: ClusterAnalysis) -> Iterator[Finding]:
    """Report nodes that refuse connections. `stores` reports those that stopped for lost data."""
    if nodes := _unexplained(cluster, is_refused=True):
        state = f"{by_number(nodes, 'is', 'are')} down"
        start = f"Start {by_number(nodes, 'it', 'them')} again."
        if all(not cluster.hosts[cluster.nodes[n].host] <= set(nodes) for n in nodes):
            start = "The first member of a host restarts the others. If this lasts, read its log."
        yield _silent(FindingCode.NODE_DOWN, cluster, nodes, state, start)


def unresponsive(cluster: ClusterAnalysis) -> Iterator[Finding]:
    """Report nodes that time out. A timeout cannot tell a paused process from a lost machine."""
    if nodes := _unexplained(cluster, is_refused=False):
        state = f"{by_number(nodes, 'does', 'do')} not answer (paused, cut off or gone)"
        check = f"Check process, machine and network, and restart {by_number(nodes, 'it', 'them')}."
        check = _CHECKS.get(ConnectErrors(cluster, lambda _, to: to in nodes).cause, check)
        yield _silent(FindingCode.NODE_UNRESPONSIVE, cluster, nodes, state, check)


def _unexplained(cluster: ClusterAnalysis, *, is_refused: bool) -> list[PlainNodeId]:
    """The silent nodes that no other rule reports."""
    silent = (node for node, silence in cluster.silent.items() if silence.is_refused is is_refused)
    return [node for node in silent if node not in cluster.lost | cluster.cut_off]


def _silent(
    code: FindingCode,
    cluster: ClusterAnalysis,
    nodes: Collection[PlainNodeId],
    state: str,
    action: str,
) -> Finding:
    what, gone = f"{cluster.named(nodes)} {state}", set(nodes)
    then = f"If {by_number(nodes, 'it is', 'they are')} gone for good, run"
    if zones := _silent_zones(cluster, nodes):
        gone = gone.union(*zones.values())
        it, is_ = by_number(zones, "it", "them"), by_number(zones, "is", "are")
        whole = f"whole {by_number(zones, 'zone', 'zones')} {listed(zones)} {is_} down"
        what = f"The {whole}. {what}"
        action = f"Bring {it} back, and the nodes catch up by themselves."
        then = "If they are gone for good, start new nodes with the same roles, and then run"
    return code.finding(
        cluster.severity,
        node_ids(nodes),
        f"{what}: {cluster.effect}.{_replacement(cluster, nodes)}",
        (*(_silence(cluster, node) for node in sorted(nodes)), *cluster.symptoms()),
        _without(cluster, gone, action, then),
    )


def _replacement(cluster: ClusterAnalysis, nodes: Collection[PlainNodeId]) -> str:
    """A sentence on the replicas that wait for these nodes, if there are any."""
    waits = {
        node: left_ms
        for answer in cluster.present.values()
        for node, left_ms in answer.replacements_in_ms.items()
        if node in nodes
    }
    if not waits or cluster.outage.metadata:
        return ""
    left_ms = min(waits.values())
    until = datetime.fromtimestamp((cluster.now_ms + left_ms) % DAY_MS // 1000, UTC)
    return (
        f" The replicas of {nodes_listed(waits)} wait for {by_number(waits, 'its', 'their')} "
        f"return until {until:%H:%M:%S} UTC, in {span(left_ms)}."
    )


def _silent_zones(
    cluster: ClusterAnalysis, nodes: Collection[PlainNodeId]
) -> dict[str, set[PlainNodeId]]:
    """The zones of these nodes in which no node answers. A single host is reported as a host."""
    zones: dict[str, set[PlainNodeId]] = {}
    for node, entry in cluster.nodes.items():
        zones.setdefault(str(entry.location), set()).add(node)
    return {
        name: zone
        for name, zone in sorted(zones.items())
        if name and zone <= cluster.silent.keys() and not zone.isdisjoint(nodes)
        if cluster.host_count(zone) > 1
    }


def _silence(cluster: ClusterAnalysis, node: PlainNodeId) -> str:
    heard = (answer.peers.silent_ms.get(node) for answer in cluster.answers.values())
    silent_ms = min((ms for ms in heard if ms is not None), default=None)
    last = "" if silent_ms is None else f"; last heard {span(silent_ms)} ago"
    return f"N{node} at {cluster.nodes[node].address}: {cluster.silent[node].reason}{last}"


def _without(
    cluster: ClusterAnalysis, nodes: Collection[PlainNodeId], action: str, then: str
) -> Remediation:
    """Build the remedy for silent nodes: `action`, and what to run if they never return."""
    voting = cluster.voting.intersection(cluster.voters)
    if not cluster.outage.metadata:
        firsts = {node: min(cluster.hosts[cluster.nodes[node].host]) for node in nodes}
        named = node_ids(first if first in nodes else node for node, first in firsts.items())
        command = f"restatectl nodes retire {' '.join(named)}"
        return Remediation(f"{action} {then}", command, RETIREMENT_RISK)
    if voting and 2 * len(voting) <= len(cluster.voters):
        risk = "It only shows what may be lost. With `--accept-loss` that cannot be undone."
        who = by_number(nodes, "it is", "they are")
        gone = f"{action} If {who} gone for good, restore a backup, or run"
        return Remediation(gone, f"restatectl metadata-server recover --from N{min(voting)}", risk)
    return Remediation(f"{action} Then run", WAIT)


def cut_off(cluster: ClusterAnalysis) -> Iterator[Finding]:
    if nodes := cluster.cut_off:
        gaps = (
            f"N{node} cannot reach {nodes_listed(answer.peers.out_of_reach)}"
            for node, answer in sorted(cluster.answers.items())
            if answer.peers.out_of_reach
        )
        state = f"{by_number(nodes, 'is', 'are')} cut off from {nodes_listed(cluster.present)}"
        errors = ConnectErrors(cluster, lambda one, other: one in nodes or other in nodes)
        yield FindingCode.NODE_CUT_OFF.finding(
            cluster.severity,
            node_ids(nodes),
            f"{cluster.named(nodes)} {state}: {cluster.effect}.",
            (*gaps, *errors.evidence(), *cluster.symptoms()),
            errors.remedy(),
        )


def starting(cluster: ClusterAnalysis) -> Iterator[Finding]:
    returned = {n for answer in cluster.present.values() for n in answer.peers.on_probation}
    changing = cluster.answers.keys() - cluster.present.keys() - cluster.cut_off
    if nodes := (changing | returned.intersection(cluster.present)) - cluster.lost:
        answers = {node: cluster.answers[node] for node in sorted(nodes)}
        doing = "stopping" if all(a.is_stopping for a in answers.values()) else "starting"
        uptimes = (f"N{node} has run for {span(a.uptime_ms)}" for node, a in answers.items())
        yield FindingCode.NODE_STARTING.finding(
            cluster.severity,
            node_ids(nodes),
            f"{cluster.named(nodes)} {by_number(nodes, 'is', 'are')} {doing}: {cluster.effect}.",
            (*uptimes, *cluster.symptoms()),
            Remediation("If this lasts, read the log of the node. To wait, run", WAIT),
        )


def missing_roles(cluster: ClusterAnalysis) -> Iterator[Finding]:
    """Report roles that no node has. `redundancy` reports a lack of log servers or voters."""
    for role, effect in _WITHOUT.items():
        if not any(node.has_role(role) for node in cluster.nodes.values()):
            stops_calls = cluster.calls_wait and role is not Role.HTTP_INGRESS
            yield FindingCode.ROLE_MISSING.finding(
                Severity.ERROR if stops_calls else Severity.WARNING,
                [role.value],
                f"No node has the role {role.value}: {effect}.",
                (
                    f"N{node.id} has {listed(sorted(one.value for one in node.roles) or ['none'])}"
                    for node in cluster.nodes.values()
                ),
                Remediation(f"Start a node with {role.value} in its `roles`, and then run", WAIT),
            )


def pausing(cluster: ClusterAnalysis) -> Iterator[Finding]:
    shares = {n: a.load.paused for n, a in cluster.present.items() if a.load.paused > PAUSED_MAX}
    if shares:
        yield FindingCode.NODE_PAUSES.finding(
            Severity.WARNING,
            node_ids(shares),
            f"{cluster.named(shares)} {by_number(shares, 'is', 'are')} stopped for most of the "
            "time: calls are slow.",
            (
                f"N{n} did not run for {share * 100:.0f} % of the time"
                for n, share in shares.items()
            ),
            Remediation("Give the process more CPU time or memory, and then run", WAIT),
        )


def broken_links(cluster: ClusterAnalysis) -> Iterator[Finding]:
    links = [
        (node, link)
        for node, answer in cluster.present.items()
        for link in answer.peers.broken_links
        if link.to in cluster.present
    ]
    if not links:
        yield from _refused_connections(cluster)
        return
    pairs = sorted({(min(node, link.to), max(node, link.to)) for node, link in links})
    relays = [link.through for _, link in links if link.through is not None]
    has_detours = len(relays) == len(links)
    effect = "the calls that need it wait"
    if has_detours:
        what = "its traffic goes" if cluster.calls_wait else "calls continue"
        effect = f"{what} through {nodes_listed(relays)}"
    between = listed(f"between N{one} and N{other}" for one, other in pairs)
    gaps = (f"N{n} cannot reach N{to.to} at {cluster.nodes[to.to].address}" for n, to in links)
    errors = ConnectErrors(cluster, lambda one, other: (min(one, other), max(one, other)) in pairs)
    yield FindingCode.LINK_BROKEN.finding(
        Severity.WARNING if has_detours else Severity.ERROR,
        node_ids(node for pair in pairs for node in pair),
        f"The link {between} is broken: {effect}.",
        (*gaps, *errors.evidence()),
        errors.remedy(),
    )


def _refused_connections(cluster: ClusterAnalysis) -> Iterator[Finding]:
    """Report links on which new connections fail, while the open connections still work."""
    errors = ConnectErrors(cluster, lambda one, other: cluster.present.keys() >= {one, other})
    if nodes := {node for ends in errors.by_link for node in ends}:
        yield FindingCode.LINK_BROKEN.finding(
            Severity.WARNING,
            node_ids(nodes),
            f"New connections between {nodes_listed(nodes)} fail: the open ones carry the traffic, "
            "but a restart would end those.",
            errors.evidence(),
            errors.remedy(),
        )


RULES: Final = (down, unresponsive, cut_off, starting, missing_roles, pausing, broken_links)
