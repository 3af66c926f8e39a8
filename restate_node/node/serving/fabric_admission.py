"""Lets only known or trusted callers use the port for nodes, and reports the others."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import cast

from restate_node.access.audit import DenialLog
from restate_node.fabric.incoming import RefusedConnection
from restate_node.node.node import Node
from restate_node.node.serving.port_security import PortSecurity
from restate_node.protocol.access.principals import ANONYMOUS, Denial
from restate_node.protocol.access.trust import Trust
from restate_node.runtime.asgi import Scope
from restate_node.runtime.real.control_plane.application import PROBES, RequestSender
from restate_node.runtime.real.sockets.data_plane import DataPlane


class FabricAdmission:
    """Checks the callers of both sides of the port: operators' requests, and nodes' connections."""

    def __init__(self, node: Node, security: PortSecurity, data_plane: DataPlane) -> None:
        self._node = node
        self._security = security
        self._data_plane = data_plane
        self._trust = node.live.part(partial(Trust, port="fabric", is_own=data_plane.is_own))
        self._refusals = DenialLog("fabric", node.ports.clock, node.ports.meters)

    def objection(self, caller: RequestSender, scope: Scope) -> str | None:
        """Why a request to the control plane is refused, or None."""
        now_s = self._node.clock.unix_ms() / 1000
        reason = self._security.objection(self._trust.value, now_s, caller, scope)
        if reason is not None and caller.path not in PROBES:
            self._refusals.report(ANONYMOUS, caller.address, caller.path, Denial(401, reason))
        return reason

    def accept_node(self, transport: asyncio.Transport, head: bytes) -> asyncio.Protocol:
        """Take over a node's connection. If the secret is required, the handshake checks it."""
        client, server = map(transport.get_extra_info, ("peername", "sockname"))
        has_tls = transport.get_extra_info("ssl_object") is not None
        needs_trust = isinstance(client, tuple) and not (
            self._node.options.requires_secret or self._security.has_certificate(has_tls=has_tls)
        )
        address = cast("str", client[0]) if needs_trust else ""
        if address and (reason := self._trust.value.objection_to_address(address, server[0])):
            self._refusals.report(ANONYMOUS, address, "connect as a node", Denial(401, reason))
            refuse = partial(
                RefusedConnection, reason=reason, on_greeting=self._node.fabric.note_refused
            )
            return self._data_plane.accept_connection(transport, head, refuse)
        return self._data_plane.accept_connection(transport, head)
