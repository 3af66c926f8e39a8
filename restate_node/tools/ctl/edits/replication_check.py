"""Checks, after a write, that enough nodes are left for the replication.

The replication and the states of nodes are in different objects of the metadata store, so no
compare-and-swap covers both. Instead, each command that changes one of them reads both from the
store after its write. Of two such commands at the same time, at least one sees both changes.

    config set          check ─▶ write the replication ─▶ read both, check again
    set-…-state         check ─▶ write the states ──────▶ read both, check again

A command whose second check fails keeps its change, and names the command that undoes it.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from restate_node.tools.ctl.client.connection import ClusterClient
from restate_node.tools.ctl.command import emit
from restate_node.tools.ctl.edits.compare_and_swap import LOGS, NODES, PARTITION_TABLE, read
from restate_node.tools.ctl.errors import CtlError, one_line
from restate_node.types.log.chains import ProviderKind
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.log.storage_rules import (
    new_nodeset_candidates,
    new_replica_candidates,
    shortage,
)
from restate_node.types.nodes import Node, NodesConfiguration

LIVENESS_TIMEOUT_MS: Final = 1_000
_ANY_WORKER: Final = ReplicationProperty.of_nodes(1)


async def log_shortage(
    cluster: ClusterClient, checked: NodesConfiguration, replication: ReplicationProperty | None
) -> str | None:
    """Check the log replication again after a write. Returns why it cannot be met, or None.

    The check before the write has accepted `replication` for the nodes of `checked`. If nothing has
    changed since then, the result is also None.
    """
    with unless_unreadable():
        nodes, logs = await read(cluster, NODES), await read(cluster, LOGS)
        if nodes is None or logs is None or logs.configuration.kind is not ProviderKind.REPLICATED:
            return None
        stored, servers = logs.configuration.replication, new_nodeset_candidates(nodes.all_nodes())
        if stored == replication and _has_all(servers, new_nodeset_candidates(checked.all_nodes())):
            return None
        if lacking := shortage(stored, await _living(cluster, servers)):
            return f"too few living log servers are writable for the log replication ({lacking})"
    return None


async def partition_shortage(
    cluster: ClusterClient, checked: NodesConfiguration, replication: ReplicationProperty | None
) -> str | None:
    """Check the partition replication again after a write. Returns why it cannot be met, or None.

    An active worker counts even if it is down. The command has already accepted `replication` for
    the nodes of `checked`, so the result is None if nothing has changed since.
    """
    with unless_unreadable():
        nodes, table = await read(cluster, NODES), await read(cluster, PARTITION_TABLE)
        if nodes is None or table is None:
            return None
        stored, workers = table.replication, new_replica_candidates(nodes.all_nodes())
        if stored == replication and _has_all(workers, new_replica_candidates(checked.all_nodes())):
            return None
        if lacking := shortage(stored or _ANY_WORKER, workers):
            return (
                "too few nodes with the worker role are active for the partition replication "
                f"({lacking})"
            )
    return None


def conflict_after_write(problem: str, undo: Iterable[str]) -> CtlError:
    """The error for a change that was written, but then conflicts with a concurrent change."""
    return CtlError(
        f"the change is written, but the cluster changed at the same time: {problem}. "
        f"To undo the change, run {commands_text(undo)}"
    )


def commands_text(commands: Iterable[str]) -> str:
    """Join `restatectl` commands with "and", for use in a sentence."""
    return " and ".join(f"`restatectl {command}`" for command in commands)


@contextmanager
def unless_unreadable() -> Generator[None]:
    """Turn a CtlError in the check after a write into a warning, as the write has succeeded."""
    try:
        yield
    except CtlError as error:
        text = f"the change is written, but was not checked again: {one_line(str(error))}"
        emit(f"Warning: {text}; run `restatectl doctor`\n", to_stderr=True)


def _has_all(nodes: Sequence[Node], wanted: Sequence[Node]) -> bool:
    return {node.id for node in nodes} >= {node.id for node in wanted}


async def _living(cluster: ClusterClient, nodes: Sequence[Node]) -> Sequence[Node]:
    """The nodes that no admin node reports as dead."""
    with suppress(CtlError):
        states = (await cluster.state(LIVENESS_TIMEOUT_MS)).nodes
        return [n for n in nodes if n.id not in states or not states[n.id].HasField("dead")]
    return nodes
