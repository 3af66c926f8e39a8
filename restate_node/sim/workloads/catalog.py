"""The clients that every ready node gets."""

from __future__ import annotations

from typing import Final

from restate_node.sim.workloads import (
    batching,
    chain_watch,
    failing,
    limits,
    log_appends,
    log_reads,
    log_tails,
    log_trims,
    meddling,
    moving,
    partition_watch,
    register_patches,
    registers,
    registration,
    state_writes,
)
from restate_node.sim.workloads.workload import Client

CLIENTS: Final[tuple[Client, ...]] = (
    chain_watch.run,
    partition_watch.run,
    log_appends.run,
    log_reads.run,
    log_tails.run,
    log_trims.run,
    registers.run,
    state_writes.run,
)

INVOKING: Final[tuple[Client, ...]] = (
    registration.run,
    failing.run,
    meddling.run,
    limits.run,
    register_patches.run,
    moving.run,
    batching.run,
)
"""Clients in runs with invocations."""
