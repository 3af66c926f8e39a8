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
import shlex
from dataclasses import dataclass
from typing import Final

import msgspec
import structlog
from xxhash import xxh3_64_hexdigest

from restate_node.node.node import Node
from restate_node.node.replays import pause_misfits
from restate_node.protocol.schema_registration import deployment_at
from restate_node.roles.admin.discovery import DeploymentAddress, discover
from restate_node.roles.admin.registry import Registration, SchemaRegistry
from restate_node.roles.admin.replay.checks import CheckRefused
from restate_node.runtime.ports import StoreError
from restate_node.runtime.real.link.connection import LinkConnection
from restate_node.runtime.real.link.transport import LinkTransport
from restate_node.runtime.request_identity import RequestSigner
from restate_node.runtime.services import EndpointAddress, Exchange, RequestHead, ServiceTransport
from restate_node.runtime.tasks import TaskKind
from restate_node.types.decoding import UNDECODABLE
from restate_node.types.embedding import APPLICATION_URI, Joining
from restate_node.types.execution.schema import Deployment

logger = structlog.get_logger(__name__)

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
    found: Deployment
    code: Code

    @property
    def services(self) -> set[str]:
        return set(self.found.services)


@dataclass(frozen=True, slots=True)
class _Check:
    """Replays open invocations in one process, while all attempts wait."""

    link: LinkConnection
    task: asyncio.Task[None]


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
        self._check: _Check | None = None
        self._choosing = asyncio.Lock()

    @property
    def is_checking(self) -> bool:
        """Whether a check runs, which may pause or resume invocations."""
        return self._check is not None

    async def add(self, link: LinkConnection, joining: Joining) -> None:
        """Let a process run handlers, unless newer code does. Raises OtherApplication, StoreError,
        and what `SchemaRegistry.register` raises.
        """
        found = await discover(LinkTransport(self._signer, [link]), ADDRESS)
        code = Code(xxh3_64_hexdigest(repr(found).encode()), joining.sources)
        offer = _Offer(link, joining.began_ns, found, code)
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
            if self._check is not None and self._check.link is link:
                self._forget_registered()
            self._use_registered()
            await self._choose()

    async def _choose(self) -> None:
        async with self._choosing:
            while (newest := self._newest()) is not None and not self._is_registered(newest.code):
                self._forget_registered()
                await self._register(newest)
            self._use_registered()

    def _newest(self) -> _Offer | None:
        linked = (offer for offer in self._offers.values() if offer.link.is_open)
        return max(linked, key=lambda offer: offer.began_ns, default=None)

    def _deployment(self) -> Deployment | None:
        return deployment_at(self._node.cache.schema.value, APPLICATION_URI)

    def _is_registered(self, code: Code) -> bool:
        registered = self._deployment() and self._registered
        return registered is not None and registered.agrees_with(code)

    def _use_registered(self) -> None:
        offers = () if self.is_checking else self._offers.values()
        self._attempts.use([offer.link for offer in offers if self._is_registered(offer.code)])

    def _forget_registered(self) -> None:
        if self._check is not None:
            self._check.task.cancel()
        self._registered = self._check = None
        self._use_registered()

    async def _register(self, offer: _Offer) -> None:
        """Asks the process nothing, so one that is blocked or killed holds up no other. It does not
        wait for the check either: that may be long, and runs its handlers.
        """
        node, former = self._node, self._deployment()
        node.ports.disk.write_file(CODE_FILE, b"")
        rng = node.ports.stream()
        registry = SchemaRegistry(node.cache, node.client, self._attempts, node.clock, rng)
        await registry.store(offer.found, Registration(address=ADDRESS, force=True))
        if offer.link in self._offers:
            task = node.tasks.spawn(TaskKind.BACKGROUND, "check", self._admit(offer, former))
            self._registered, self._check = offer.code, _Check(offer.link, task)

    async def _admit(self, offer: _Offer, former: Deployment | None) -> None:
        """Check open invocations, and then let attempts go on. The file is written last, so a start
        after a crash repeats registration and check.
        """
        direct = LinkTransport(self._signer, [offer.link])
        program = shlex.join(["restatectl", "--data-dir", self._node.options.base_dir])
        try:
            if former is not None:
                for line in await pause_misfits(self._node, former.id, direct, program):
                    logger.warning("the code has changed", result=line)
            self._node.ports.disk.write_file(CODE_FILE, msgspec.json.encode(offer.code))
        except (CheckRefused, StoreError) as error:
            logger.warning("changed code is checked again at the next start", reason=str(error))
        finally:
            if self._check is not None and self._check.task is asyncio.current_task():
                self._check = None
                self._use_registered()

    def _read_registered(self) -> Code | None:
        try:
            return msgspec.json.decode(self._node.ports.disk.read_file(CODE_FILE) or b"", type=Code)
        except UNDECODABLE:
            return None
