"""The clients that every ready node gets."""

from __future__ import annotations

from typing import Final

from restate_node.sim.workloads import (
    batch_operations,
    chain_observer,
    failing_workflows,
    fan_outs,
    invocation_control,
    limits,
    log_appends,
    log_reads,
    log_tails,
    log_trims,
    migrations,
    partition_observer,
    register_patches,
    registers,
    registration,
    retries,
    state_writes,
)
from restate_node.sim.workloads.workload import Client

CLIENTS: Final[tuple[Client, ...]] = (
    chain_observer.run,
    partition_observer.run,
    log_appends.run,
    log_reads.run,
    log_tails.run,
    log_trims.run,
    registers.run,
    state_writes.run,
)

INVOKING: Final[tuple[Client, ...]] = (
    registration.run,
    failing_workflows.run,
    invocation_control.run,
    limits.run,
    register_patches.run,
    migrations.run,
    batch_operations.run,
    fan_outs.run,
    retries.run,
)
"""Clients in runs with invocations."""
