"""Decides which linked processes run handlers, and registers their code.

    a process joins or leaves ─▶ is the newest code still the registered one?
                                   └─ no ─▶ hold attempts ─▶ register ─▶ check open invocations
                              ─▶ attempts go to all processes with that code

There is one deployment, whose code changes under its open invocations. While old workers end and
new ones start, only the new ones get attempts.

Invariant: no attempt reaches code before that is registered and checked.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Final

import msgspec
from xxhash import xxh3_64_hexdigest

from restate_node.node.node import Node
from restate_node.protocol.schema_registration import deployment_at
from restate_node.roles.admin.discovery import DeploymentAddress, discover
from restate_node.roles.admin.registry import Registration, SchemaRegistry
from restate_node.runtime.real.link.connection import LinkConnection
from restate_node.runtime.real.link.transport import LinkTransport
from restate_node.runtime.request_identity import RequestSigner
from restate_node.runtime.services import EndpointAddress, Exchange, RequestHead, ServiceTransport
from restate_node.types.decoding import UNDECODABLE
from restate_node.types.embedding import APPLICATION_URI, Joining

ADDRESS: Final = DeploymentAddress(APPLICATION_URI, use_http_11=False, additional_headers={})
CODE_FILE: Final = ".code"


class OtherApplication(Exception):
    """Processes with other services are linked. The message says what to change."""


class Code(msgspec.Struct, frozen=True):
    """Digests of what a process serves."""

    manifest: str
    sources: dict[str, str]

    def agrees_with(self, other: Code) -> bool:
        """A module that only one of the two has loaded does not count."""
        return self.manifest == other.manifest and all(
            other.sources.get(name, digest) == digest for name, digest in self.sources.items()
        )


@dataclass(frozen=True, slots=True)
class _Offer:
    """A process that can run handlers."""

    link: LinkConnection
    began_ns: int
    services: frozenset[str]
    code: Code


class WithApplication:
    """The node's `ServiceTransport`: links for the application, and HTTP for other deployments."""

    def __init__(self, links: LinkTransport, others: ServiceTransport) -> None:
        self._links = links
        self._others = others

    async def open(self, address: EndpointAddress, head: RequestHead) -> Exchange:
        """See the port."""
        chosen = self._links if address.uri == APPLICATION_URI else self._others
        return await chosen.open(address, head)

    async def close(self) -> None:
        """See the port."""
        await self._links.close()
        await self._others.close()


class RunningCode:
    """The code of the application's deployment. Use it once the node is ready."""

    def __init__(self, node: Node, attempts: LinkTransport, signer: RequestSigner) -> None:
        self._node = node
        self._attempts = attempts
        self._signer = signer
        self._offers: dict[LinkConnection, _Offer] = {}
        self._registered = self._read_registered()
        self._choosing = asyncio.Lock()

    async def add(self, link: LinkConnection, joining: Joining) -> None:
        """Let a process run handlers, unless newer code does. Raises OtherApplication, and what
        `SchemaRegistry.register` raises.
        """
        found = await discover(LinkTransport(self._signer, [link]), ADDRESS)
        code = Code(xxh3_64_hexdigest(repr(found).encode()), joining.sources)
        offer = _Offer(link, joining.began_ns, frozenset(found.services), code)
        for other in self._offers.values():
            if other.link.is_open and other.services and other.services.isdisjoint(offer.services):
                raise OtherApplication(
                    f"another application ({', '.join(sorted(other.services))}) uses "
                    f"{self._node.options.base_dir}: give each application its own directory"
                )
        self._offers[link] = offer
        await self._choose()

    async def remove(self, link: LinkConnection) -> None:
        """Give the process no further attempts. Raises as `add` does, for older code."""
        if self._offers.pop(link, None) is not None:
            self._use_registered()
            await self._choose()

    async def _choose(self) -> None:
        async with self._choosing:
            linked = (offer for offer in self._offers.values() if offer.link.is_open)
            newest = max(linked, key=lambda offer: offer.began_ns, default=None)
            if newest is not None and not self._is_registered(newest.code):
                self._registered = None
                self._use_registered()
                await self._register(newest)
            self._use_registered()

    def _is_registered(self, code: Code) -> bool:
        has_deployment = deployment_at(self._node.cache.schema.value, APPLICATION_URI) is not None
        return (
            has_deployment and self._registered is not None and self._registered.agrees_with(code)
        )

    def _use_registered(self) -> None:
        offers = self._offers.values()
        self._attempts.use([offer.link for offer in offers if self._is_registered(offer.code)])

    async def _register(self, offer: _Offer) -> None:
        """The file is written last, so a start after a crash repeats the rest."""
        node, direct = self._node, LinkTransport(self._signer, [offer.link])
        node.ports.disk.write_file(CODE_FILE, b"")
        registry = SchemaRegistry(node.cache, node.client, direct, node.clock, node.ports.stream())
        await registry.register(Registration(address=ADDRESS, force=True))
        node.ports.disk.write_file(CODE_FILE, msgspec.json.encode(offer.code))
        self._registered = offer.code

    def _read_registered(self) -> Code | None:
        try:
            return msgspec.json.decode(self._node.ports.disk.read_file(CODE_FILE) or b"", type=Code)
        except UNDECODABLE:
            return None
