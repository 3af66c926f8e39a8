"""Keeps the nodes configuration in agreement with the Raft group.

Raft decides which nodes are voters. All other nodes read it from the nodes configuration, from the
`metadata_server_state` of each node. So the leader writes there what Raft has decided:

    voter of the group       -> voter
    no voter, says voter     -> standby
    no voter, provisioning  -> left alone: that node will ask to join

The leader writes through the store, with a precondition, so it never undoes changes of others. This
module only decides; `reconciler` and `service` drive it.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from restate_node.types.cluster.metadata_kv import ClusterIdentity
from restate_node.types.ids import PlainNodeId, Version, plain_text
from restate_node.types.messages.metadata import ChangeReply, JoinMetadataCluster, VoterChangeStatus
from restate_node.types.nodes import MetadataServerState, Node, NodesConfiguration, Role
from restate_node.types.raft import Voters


def registered_state(node: Node, voters: Voters) -> MetadataServerState:
    """The metadata server state that the nodes configuration should have for `node`."""
    if node.id in voters:
        return MetadataServerState.MEMBER
    if node.metadata_server_state is MetadataServerState.MEMBER:
        return MetadataServerState.STANDBY
    return node.metadata_server_state


def reconciled(
    configuration: NodesConfiguration, voters: Voters, now_hlc: int
) -> NodesConfiguration | None:
    """The next nodes configuration, updated to match the Raft voters. None if it matches."""
    changed = {
        node.id: replace(node, metadata_server_state=state)
        for node in configuration.all_nodes()
        if (state := registered_state(node, voters)) is not node.metadata_server_state
    }
    if not changed:
        return None
    return replace(
        configuration,
        version=Version(configuration.version + 1),
        nodes={**configuration.nodes, **changed},
        modified_at=now_hlc,
    )


def wants_to_join(node: Node, auto_join: bool) -> bool:
    """Whether a node that is not a voter should ask automatically to become one."""
    match node.metadata_server_state:
        case MetadataServerState.MEMBER:
            return True
        case MetadataServerState.PROVISIONING:
            return auto_join
        case MetadataServerState.STANDBY:
            return False


def objection_to_join(
    request: JoinMetadataCluster,
    identity: ClusterIdentity | None,
    configuration: NodesConfiguration,
    voters: Voters,
) -> ChangeReply | None:
    """The refusal if the requesting node may not become a voter now, otherwise None."""
    name = plain_text(request.node)
    group = request.recovered_at_millis
    if group is not None and group != voters.recovered_at_millis:
        return ChangeReply(VoterChangeStatus.FORBIDDEN, left_behind_text(name))
    asked = ClusterIdentity(request.cluster_name, request.fingerprint)
    if asked != identity:
        text = f"{name} belongs to another cluster: check its addresses and its data directory"
        return ChangeReply(VoterChangeStatus.FORBIDDEN, text)
    known = voters.created_at_millis.get(request.node)
    if known == request.created_at_millis:
        text = "cannot add node because it is still a member of the metadata cluster"
        return ChangeReply(VoterChangeStatus.ALREADY_VOTER, text)
    if known is not None:
        text = (
            f"node '{name}' has registered before with a different storage id: it has lost its "
            f"disk; restore its vote with `restatectl metadata-server add-node {name}`"
        )
        return ChangeReply(VoterChangeStatus.FORBIDDEN, text)
    node = configuration.node(request.node)
    if node is None:
        text = f"node '{name}' is not in the nodes configuration: let it join the cluster first"
        return ChangeReply(VoterChangeStatus.FORBIDDEN, text)
    return _objection_to_state(node, request.automatic)


def left_behind_text(name: str) -> str:
    """The operator's instructions for a storage whose group a recovery has replaced."""
    return (
        f"{name} holds metadata of a group that was continued without it by `restatectl "
        "metadata-server recover`: it is not used any more. To make it a voter again, stop the "
        "node, move its directory replicated-metadata-server away, start it, and add it with "
        "`restatectl metadata-server add-node`"
    )


def _objection_to_state(node: Node, automatic: bool) -> ChangeReply | None:
    name = plain_text(node.id)
    if not node.has_role(Role.METADATA_SERVER):
        text = f"node '{name}' does not have the metadata-server role: add it and restart the node"
        return ChangeReply(VoterChangeStatus.FORBIDDEN, text)
    if automatic and node.metadata_server_state is not MetadataServerState.PROVISIONING:
        text = f"node '{name}' was removed: add it with restatectl metadata-server add-node"
        return ChangeReply(VoterChangeStatus.REFUSED, text)
    return None


def objection_to_removal(
    node: PlainNodeId,
    created_at_millis: int | None,
    voters: Voters,
    expected: Iterable[PlainNodeId] = (),
) -> ChangeReply | None:
    """The refusal if `node` cannot be removed from the voters, otherwise None.

    All nodes in `expected` must still be voters.
    """
    known = voters.created_at_millis.get(node)
    if known is None or created_at_millis not in (None, known):
        text = f"node '{plain_text(node)}' is not a member"
        return ChangeReply(VoterChangeStatus.NOT_A_VOTER, text)
    if len(voters) == 1:
        return ChangeReply(VoterChangeStatus.REFUSED, "cannot remove the only member")
    if left := [one for one in expected if one not in voters]:
        text = f"{plain_text(left[0])} has left the metadata cluster meanwhile"
        return ChangeReply(VoterChangeStatus.TRY_LATER, text)
    return None
