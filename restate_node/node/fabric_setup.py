"""Creates the fabric of a process from the options of its node."""

from __future__ import annotations

from random import Random

from restate_node.fabric.directory import Directory
from restate_node.fabric.fabric import Fabric
from restate_node.runtime.ports import Transport
from restate_node.runtime.tasks import TaskCenter
from restate_node.types.cluster_secret import secret_of
from restate_node.types.options.node import NodeOptions


def open_fabric(
    options: NodeOptions, transport: Transport, directory: Directory, tasks: TaskCenter, rng: Random
) -> Fabric:
    """Create the fabric of a process. It accepts connections at once."""
    networking = options.networking
    opening_ms = max(networking.connect_timeout_ms, networking.handshake_timeout_ms)
    return Fabric(transport, directory, tasks, rng, secret_of(options), opening_ms / 1000)
