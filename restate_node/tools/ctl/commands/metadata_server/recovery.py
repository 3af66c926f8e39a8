"""`restatectl metadata-server recover`: continues after the permanent loss of the metadata
majority.

    copies of every node that answers ──┐
    the voter to go on from ◀──────────┴── RecoverMetadata, first only to ask

The voter must run, even if it only waits for its cluster. If no node knows the voters then, the
command looks for the voter at the addresses of the command line.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import typer

from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.client.failures import failures_text
from restate_node.tools.ctl.client.node_client import NodeClient
from restate_node.tools.ctl.command import Session, command, part
from restate_node.tools.ctl.errors import CallFailed, CtlError, UsageError
from restate_node.tools.ctl.node_lists import parse_node_id, resolve_node
from restate_node.tools.ctl.output.columns import Column, Columns
from restate_node.tools.ctl.output.render import Block, Json, Report
from restate_node.types.ids import PlainNodeId, plain_text
from restate_node.wire.pb.methods import OperatorSvc
from restate_node.wire.pb.operator_pb2 import (
    MetadataCopy,
    RecoveredKey,
    RecoverMetadataRequest,
    RecoverMetadataResponse,
)

app = part()

LOSSES = (
    "What may be lost permanently:",
    "  - every change that the lost voters acknowledged and {} never received, however many. Of",
    "    the four objects that all nodes cache, the newest copy of a node that answers is taken",
    "    (COPY); placements of partitions (pp_epoch_…) and other keys are as {} has them",
    "  - records of log segments that only the lost voters knew of",
    "Versions and leader epochs jump far ahead, so that none of them gets a second meaning.",
)
FENCED = (
    "{} must not be started again with their old metadata: they would be refused. To bring one "
    "back, move its directory replicated-metadata-server away first, then use `restatectl "
    "metadata-server add-node`."
)
NOT_DONE = "nothing was changed: repeat the command with --accept-loss to go on without them"


KEYS = Columns[RecoveredKey](
    Column("KEY", "key", "key"),
    Column("STORED", "stored", "stored_version", "v{}"),
    Column("COPY", "copy", "copied_version", "v{}"),
    Column("", "becomes", "new_version"),
    Column("BECOMES", "", lambda row: f"v{row.new_version}" if row.new_version else "stays"),
)


@command(app, "recover", KEYS)
async def recover(
    session: Session,
    voter: Annotated[
        str, typer.Option("--from", metavar="NODE", help="The surviving voter, such as N2.")
    ],
    accept_loss: Annotated[
        bool, typer.Option("--accept-loss", help="Recover. Without it, only show what may be lost.")
    ] = False,
    force: Annotated[
        bool,
        typer.Option("--force", help="Recover even if other voters answer or have more entries."),
    ] = False,
) -> Report:
    """Continue the metadata cluster from one voter, because its majority is lost permanently.

    That voter must be running. If no node knows the cluster any more, give its address. It becomes
    the only voter; add others with `metadata-server add-node`. Run the recovery only once.

    Examples:
      restatectl metadata-server recover --from N2
      restatectl --address http://n2:5122 metadata-server recover --from N2 --accept-loss

    JSON:
      {"node", "term", "last_index", "committed", "members", "answering", "refusal", "done",
       "keys": [{{columns}}]}
    """
    try:
        wanted = resolve_node(voter, await session.cluster.nodes_configuration())
    except UsageError:
        raise
    except CtlError:  # Without a majority, a restarted node knows no names yet.
        wanted = parse_node_id(voter)
    node_client, preview = await _find(session.cluster, wanted)
    copies = [
        MetadataCopy(kind=int(kind), encoded=blob)
        for kind, blob in (await session.cluster.newest_copies()).items()
    ]
    if accept_loss and (force or not preview.HasField("refusal")):
        session.show(*_blocks(preview))
    request = RecoverMetadataRequest(accept_loss=accept_loss, force=force, copies=copies)
    try:
        response = await session.cluster.call(node_client, OperatorSvc.RecoverMetadata, request)
    except CallFailed as failure:
        if accept_loss and failure.unreachable:
            hint = "see `restatectl metadata-server list-servers` whether it took effect"
            raise CtlError(f"{failure}; {hint}") from None
        raise
    return recovery_report(response, accept_loss)


async def _find(
    cluster: ClusterClient, wanted: PlainNodeId
) -> tuple[NodeClient, RecoverMetadataResponse]:
    """Find the voter `wanted`. Returns its client, and its plan for a recovery."""
    node_clients = [cluster.node_client(address) for address in cluster.addresses]
    try:
        node = (await cluster.nodes_configuration()).node(wanted)
        if node is not None:
            node_clients.insert(0, cluster.client_for(node))
    except CtlError:
        pass  # Without a majority, a restarted node has no metadata yet.
    failures: list[CallFailed] = []
    for node_client in dict.fromkeys(node_clients):
        try:
            preview = await cluster.call(
                node_client, OperatorSvc.RecoverMetadata, RecoverMetadataRequest()
            )
        except CallFailed as failure:
            failures.append(failure)
            continue
        if preview.node_id == wanted:
            return node_client, preview
    name = plain_text(wanted)
    raise CtlError(
        failures_text(
            f"{name} does not answer: start it, and name its address with --address", failures
        )
    )


def recovery_report(response: RecoverMetadataResponse, accept_loss: bool) -> Report:
    """Report a metadata recovery. If it was only planned or was refused, the command fails."""
    name = plain_text(PlainNodeId(response.node_id))
    lost = _names([node for node in response.members if node != response.node_id])
    if response.done:
        lines = (f"{name} is the only voter now.", FENCED.format(lost))
        return Report(_document(response), lines)
    problem = NOT_DONE
    if response.HasField("refusal"):
        problem = f"refused: {response.refusal}" + (" (--force overrides)" if accept_loss else "")
    return Report(_document(response), tuple(_blocks(response)), (problem,))


def _blocks(response: RecoverMetadataResponse) -> list[Block]:
    """The state of the voter, and what a recovery may lose."""
    name = plain_text(PlainNodeId(response.node_id))
    undecided = response.last_index - response.committed
    return [
        f"Metadata cluster: voters {_names(response.members)}; "
        f"besides {name} answer: {_names(response.answering) or 'none'}",
        f"{name}: term {response.term}, last entry {response.last_index}, committed "
        f"{response.committed} ({undecided} undecided, they are kept)",
        KEYS.table(response.keys),
        *(line.format(name) for line in LOSSES),
    ]


def _names(nodes: Sequence[int]) -> str:
    return ", ".join(plain_text(PlainNodeId(node)) for node in nodes)


def _document(response: RecoverMetadataResponse) -> Json:
    return {
        "node": plain_text(PlainNodeId(response.node_id)),
        "term": response.term,
        "last_index": response.last_index,
        "committed": response.committed,
        "members": [plain_text(PlainNodeId(node)) for node in response.members],
        "answering": [plain_text(PlainNodeId(node)) for node in response.answering],
        "refusal": response.refusal if response.HasField("refusal") else None,
        "done": response.done,
        "keys": KEYS.documents(response.keys),
    }
