"""Imports in a thread, after the start, the modules that the start has left out."""

from __future__ import annotations

import asyncio
from typing import Final

from restate_node.node.node import Node
from restate_node.node.serving.control_endpoints import (
    METHODS_MODULE,
    METRICS_MODULE,
)
from restate_node.node.serving.lazy_admin_api import ADMIN_MODULE
from restate_node.runtime.real.control_plane.application import GRPC_MODULE
from restate_node.runtime.real.http.http2_manager import HTTP2_MODULE
from restate_node.runtime.real.lazy import import_in_thread
from restate_node.types.nodes import Role

LATE_IMPORTS_AFTER_S: Final = 0.5
LATE_MODULES: Final = (
    "restate_node.node.admin_services.replays",
    "restate_node.roles.admin.releases.blocked_schedules",
    "restate_node.protocol.diagnosis.evaluation",
)
"""Modules that a thread imports after the start. Their first use would import them on the loop."""


async def import_late_parts(node: Node, *, has_ports: bool = True) -> None:
    """Import the modules that the start has left out, so that their first use need not wait.

    It begins after a delay, because its thread would compete with the first calls for the
    interpreter.
    """
    await asyncio.sleep(LATE_IMPORTS_AFTER_S)
    modules = [*LATE_MODULES]
    if has_ports:  # A node without ports rarely needs these, and they take memory.
        modules += (HTTP2_MODULE, METHODS_MODULE, GRPC_MODULE, METRICS_MODULE)
        if node.has_role(Role.ADMIN):
            modules += (ADMIN_MODULE, "restate_node.node.admin_services.releases")
    for module in modules:
        await import_in_thread(module)
