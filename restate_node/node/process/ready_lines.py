"""Logs the lines `ready` and `serving`, for which operators and their scripts wait."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import structlog

from restate_node.installation import Extra
from restate_node.node.node import Node
from restate_node.roles.admin.sql.errors import HOW_TO_INSTALL_SQL
from restate_node.runtime.real.sockets.listen_address import ListenAddress
from restate_node.types.messages.processors import ProcessorStatus, ReplayStatus, RunMode

logger = structlog.get_logger(__name__)

POLL_S: Final = 0.25
POLLS_MAX: Final = 240
"""The polls for active partitions, a minute in all. Other log lines report slower partitions."""


async def announce(
    node: Node, addresses: Mapping[str, ListenAddress | Path], open_ports: Sequence[str]
) -> None:
    """Log `ready` with the addresses, and then `serving` when all partitions have caught up."""
    if "admin" in addresses and not Extra.SQL.is_installed:
        logger.info(HOW_TO_INSTALL_SQL)
    ports = {
        "fabric": node.address.fabric,
        "admin": node.address.admin,
        "ingress": node.address.ingress,
    }
    shown = {
        name: ports[name]() if name in ports else str(address)
        for name, address in addresses.items()
    }
    logger.info(
        "ready",
        node=str(node.cache.me),
        cluster=node.options.cluster_name,
        roles=" | ".join(sorted(role.value for role in node.options.roles)),
        **shown,
        **({"open_to_anybody": ", ".join(open_ports)} if open_ports else {}),
    )
    statuses = await _caught_up(node)
    led = sum(status.effective_mode is RunMode.LEADER for status in statuses)
    if statuses:
        logger.info("serving", partitions=len(statuses), led=led, **shown)


async def _caught_up(node: Node) -> Sequence[ProcessorStatus]:
    """Wait until all partitions of this node are active, and return their statuses. After a minute,
    return an empty list.
    """
    if node.partitions is None:
        return []
    for _ in range(POLLS_MAX):
        statuses = node.partitions.statuses()
        if statuses and all(status.replay_status is ReplayStatus.ACTIVE for status in statuses):
            return statuses
        await asyncio.sleep(POLL_S)
    return []
