"""The addresses that this node advertises now. Automatic ones may change while it runs.

`protocol.addresses` says what an automatic address is, and `node.identity.reachability` changes it.
"""

from __future__ import annotations

from dataclasses import replace
from urllib.parse import urlsplit

from restate_node.node.config.values import join_address
from restate_node.types.nodes import pinned
from restate_node.types.options.admin import AdminOptions
from restate_node.types.options.ingress import IngressOptions
from restate_node.types.options.node import NodeOptions


class AdvertisedAddresses:
    """The addresses that a node advertises.

    `automatic` names the ports whose address may change: `fabric`, `admin`, `ingress`.
    """

    def __init__(self, options: NodeOptions, automatic: frozenset[str]) -> None:
        self.automatic = automatic
        self.host: str | None = None
        """The IP address in the automatic addresses. None: loopback."""
        self._options = options

    def fabric(self) -> str:
        return self.fabric_at(self.host)

    def pinned(self) -> str:
        """The fabric address that other nodes dial, pinned to the advertised IP if one is set."""
        return pinned(self.fabric(), self._options.advertised_ip)

    def admin(self) -> str:
        return self._address("admin", self._options.admin, self.host)

    def ingress(self) -> str:
        return self._address("ingress", self._options.ingress, self.host)

    def fabric_at(self, host: str | None) -> str:
        """The address that this node would advertise for its fabric port if its host were
        `host`.
        """
        return self._address("fabric", self._options, host)

    def applied_to(self, options: NodeOptions) -> NodeOptions:
        """The options with the present addresses."""
        return replace(
            options,
            advertised_address=self.fabric(),
            admin=replace(options.admin, advertised_address=self.admin()),
            ingress=replace(options.ingress, advertised_address=self.ingress()),
        )

    def _address(
        self, port: str, listener: NodeOptions | AdminOptions | IngressOptions, host: str | None
    ) -> str:
        address = str(listener.advertised_address)
        if host is None or port not in self.automatic:
            return address
        return urlsplit(address)._replace(netloc=join_address(host, listener.bind_port)).geturl()
