"""Decides how a log server may start, from its storage state in the cluster and the marker on its
disk.

    storage state    no marker                 own marker        marker of another node
    provisioning     provision: write marker   make read-write   refuse
    read-write       DATA LOSS                 serve             refuse
    read-only        DATA LOSS                 serve             refuse
    gone, disabled   serve nothing new         serve             refuse
    data-loss        refuse                    refuse            refuse

If a store has lost writes that were synced, its marker is removed, and it counts as lost. If it is
an older copy of itself (`cluster.store_generations`), the state changes to data-loss first.

Data loss does not end the start of a *repairable* server. The state still changes to data-loss, but
the server stays up. It accepts only repairs and makes no promises until a repair has restored it.
That holds in an empty data directory (`may_await_repair`), and after any loss with
`log-server.repair-after-data-loss`.

Operators search for these texts, so they are part of the contract.
"""

from __future__ import annotations

from typing import TypeAlias

import msgspec

from restate_node.types.ids import PlainNodeId
from restate_node.types.log.storage_marker import RESTORE_ADVICE, StorageMarker
from restate_node.types.nodes import Node, NodesConfiguration, StorageState


class StartNormally(msgspec.Struct, frozen=True):
    """Start normally."""


class ProvisionStorage(msgspec.Struct, frozen=True):
    """Provision the log store: write a missing storage marker, set read-write, and start."""

    write_marker: bool


class ReportDataLoss(msgspec.Struct, frozen=True):
    """Set the storage state to data-loss. Then stop with `error`, or await a repair if None."""

    error: str | None


class AwaitRepair(msgspec.Struct, frozen=True):
    """Start the log server, but accept only repairs."""


class RefuseStart(msgspec.Struct, frozen=True):
    """Stop with this error and change nothing."""

    error: str


StartDecision: TypeAlias = (
    StartNormally | ProvisionStorage | ReportDataLoss | AwaitRepair | RefuseStart
)


def decide_start(
    me: PlainNodeId,
    name: str,
    state: StorageState,
    marker: StorageMarker | None,
    *,
    repairable: bool = False,
) -> StartDecision:
    """Decide what to do when the role starts."""
    if marker is not None and marker.id != me:
        # This store lacks the records and seals that this node has promised to keep.
        return RefuseStart(
            f"the log store in this data directory belongs to N{marker.id}, this is N{me} "
            f"('{name}'): correct base-dir or node-name"
        )
    match state:
        case StorageState.PROVISIONING:
            return ProvisionStorage(write_marker=marker is None)
        case StorageState.DATA_LOSS:
            return AwaitRepair() if repairable else RefuseStart(data_loss_text(me))
        case StorageState.READ_WRITE | StorageState.READ_ONLY if marker is None:
            # An empty store would report low tails, and a seal could drop acknowledged records.
            return ReportDataLoss(None if repairable else data_loss_text(me))
        case _:
            return StartNormally()


def may_await_repair(node: Node, nodes: NodesConfiguration, *, has_moved: bool) -> bool:
    """Whether a node with an empty data directory stays up for a repair by default.

    The node stops if no other host can have its records. It also stops if it has a new address,
    because it may be a second node that got the same name by mistake.
    """
    is_doubtful = has_moved and node.name == node.host  # A further member follows its first.
    return not is_doubtful and any(other.host != node.host for other in nodes.log_servers())


def data_loss_text(me: PlainNodeId) -> str:
    """The error text for lost data. Operators search for it, so its beginning must not change."""
    return (
        f"Node cannot start a log-server on N{me}, it has detected that it has lost its data. "
        "storage-state is `data-loss`. To copy the records from other log servers, start the "
        "node with log-server.repair-after-data-loss = true, and run `restatectl replicated-loglet "
        f"repair --node N{me}`, which also restores its metadata vote; without other log servers, "
        f"{RESTORE_ADVICE}. If the data is intact, and a second node has only used the same name "
        "or id, stop that one for good, run `restatectl replicated-loglet set-storage-state "
        f"--node N{me} --storage-state read-write --force`, and start the original node again"
    )
