"""The inputs of a decision about a log, as text: its configuration, and why log servers were not
chosen.

The log improvement keeps them for `restatectl why log`.
"""

from __future__ import annotations

from collections.abc import Collection

from restate_node.types.ids import PlainNodeId, nodes_text, plain_text
from restate_node.types.log.chains import Chain, ProviderConfiguration, ReplicatedSegment
from restate_node.types.nodes import NodesConfiguration


def log_inputs(
    chain: Chain, configuration: ProviderConfiguration, nodes: NodesConfiguration
) -> dict[str, str]:
    """Describe the configuration, the tail segment, and the states of the log servers."""
    inputs = {
        "provider": configuration.kind.value,
        "replication": str(configuration.replication),
        "nodeset size": str(configuration.target_nodeset_size),
        "log servers": ", ".join(
            f"{plain_text(node.id)} {node.storage_state.value}" for node in nodes.log_servers()
        ),
        "segment": str(chain.tail.index),
    }
    tail = chain.tail
    if isinstance(tail, ReplicatedSegment):
        inputs["segment nodeset"] = nodes_text(tail.params.nodeset)
        inputs["segment replication"] = str(tail.params.replication)
        inputs["segment sequencer"] = str(tail.params.sequencer)
    return inputs


def log_alternatives(chosen: Collection[PlainNodeId], nodes: NodesConfiguration) -> tuple[str, ...]:
    """Every log server that was not chosen, and why."""
    return tuple(
        f"{plain_text(node.id)}: "
        + (
            "read-write, other servers have precedence for this log"
            if node.storage_state.in_new_nodesets
            else f"{node.storage_state.value}, accepts no new segments"
        )
        for node in nodes.log_servers()
        if node.id not in chosen
    )
