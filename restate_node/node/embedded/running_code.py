"""Gives the attempts to the processes with the current code, and registers that code.

    a process joins or leaves ─▶ choose the version ─▶ is it registered, with these services?
                                   no: hold attempts ─▶ register ─▶ check open invocations
                              ─▶ its processes are the workers of the pool

There is one deployment, whose code changes under its open invocations.

Invariant: no attempt reaches code before that is registered and checked.

Drives `protocol.workers.code_versions`.
"""

from __future__ import annotations

import asyncio
import shlex
from dataclasses import dataclass, replace
from typing import Final

import msgspec
import structlog
from xxhash import xxh3_64_hexdigest

from restate_node.cluster.metadata_errors import MetadataError
from restate_node.node.linking.discovering import DirectTransport, discover_worker
from restate_node.node.linking.session import NotAdmitted
from restate_node.node.node import Node
from restate_node.node.replays import pause_misfits
from restate_node.protocol.schema_registration import deployment_at
from restate_node.protocol.workers.code_versions import Code, CodeHistory, CodeVersion, Process
from restate_node.roles.admin.discovery import address_of_deployment
from restate_node.roles.admin.registry import Registration, RegistryRefused, SchemaRegistry
from restate_node.roles.admin.replay.checks import CheckRefused
from restate_node.runtime.ports import StoreError
from restate_node.runtime.tasks import TaskKind
from restate_node.types.execution.schema import Deployment
from restate_node.types.texts.decoding import UNDECODABLE
from restate_node.types.workers.embedding import APPLICATION_URI
from restate_node.types.workers.link import OUTDATED, REFUSED, Accepted, Offer
from restate_node.workers.worker import GiveWay, Worker, WorkerConnection, WorkerOrigin

logger = structlog.get_logger(__name__)

CODE_FILE: Final = ".versions"
ROLLBACK_S: Final = 5.0
"""Older code that was linked already waits so long for the newer: that may only be restarting."""
NOT_REGISTERED: Final = (RegistryRefused, MetadataError, StoreError)


class _CodeFile(msgspec.Struct):
    """The content of `CODE_FILE`."""

    history: CodeHistory = msgspec.field(default_factory=CodeHistory)
    checked: list[str] = []
    """The services of the current version that are registered and checked."""


@dataclass(frozen=True, slots=True)
class _Offer:
    """A process that can run handlers."""

    process: Process
    found: Deployment


@dataclass(frozen=True, slots=True)
class _Check:
    """Replays open invocations in these processes, while all attempts wait."""

    workers: list[Worker]
    task: asyncio.Task[None]


class RunningCode:
    """The code of the application's deployment. Use it once the node is ready."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._offers: dict[Worker, _Offer] = {}
        self._stored = self._read_stored()
        self._history = self._stored.history
        self._registered = set(self._stored.checked)
        self._check: _Check | None = None
        self._choices = 0
        self._choosing = asyncio.Lock()

    @property
    def is_checking(self) -> bool:
        """Whether a check runs, which may pause or resume invocations."""
        return self._check is not None

    async def add(
        self, connection: WorkerConnection, offer: Offer, origin: WorkerOrigin
    ) -> tuple[Worker, Accepted]:
        """Let a process run handlers, if it has the code for that. Raises NotAdmitted."""
        found = await discover_worker(connection, APPLICATION_URI)
        self._refuse_other_application(found)
        digests = {
            name: xxh3_64_hexdigest(repr((service, found.sdk_version)).encode())
            for name, service in found.services.items()
        }
        label = None if offer.program else offer.version
        digest = OUTDATED * offer.is_outdated + str(offer.version)
        code = Code(label, {"": digest}, offer.program, digests)
        process = self._history.identify(code, offer.since)
        worker = Worker(connection, APPLICATION_URI, frozenset(digests), offer.slots, origin)
        self._offers[worker] = _Offer(process, found)
        try:
            await self._choose(may_go_back=offer.since is None)
        except NOT_REGISTERED as error:
            self.remove(worker)
            raise NotAdmitted(REFUSED, f"the application cannot be registered: {error}") from None
        if offer.since is None and process.version is not self._history.current:
            self._explain_wait(process)
        return worker, Accepted(process.since)

    def remove(self, worker: Worker) -> None:
        """Give the process no further attempts."""
        self._node.workers.local.remove(worker)
        if self._offers.pop(worker, None) is not None:
            if self._check is not None and worker in self._check.workers:
                self._hold_attempts()
            self._node.tasks.spawn(TaskKind.BACKGROUND, "choose code", self._choose_again())

    def _refuse_other_application(self, found: Deployment) -> None:
        served = {name for worker in self._offers for name in worker.services}
        if served and served.isdisjoint(found.services):
            raise NotAdmitted(
                REFUSED,
                f"another application ({', '.join(sorted(served))}) uses "
                f"{self._node.options.base_dir}: give each application its own directory",
            )

    def _explain_wait(self, process: Process) -> None:
        current, version = self._history.current, process.version
        if current is not None and version.number < current.number:
            logger.warning("a process with older code gets no attempts", version=str(version))
        elif current is not None:
            logger.warning(
                "a process with other code lacks services, and gets attempts only when it is alone",
                services=", ".join(sorted(self._registered - process.code.services.keys())),
                remedy="give a release a version=, and a script embedded(None, …)",
            )

    # ------------------------------------------------------------ choosing

    async def _choose(self, *, may_go_back: bool) -> None:
        """Raises NOT_REGISTERED."""
        async with self._choosing:
            while (version := self._chosen(may_go_back)) and not self._is_registered(version):
                await self._register(version)
            self._use_current()
        self._choices += 1
        if self._has_only_other_code and not may_go_back:
            self._node.tasks.spawn(TaskKind.BACKGROUND, "go back", self._go_back(self._choices))

    async def _choose_again(self, *, may_go_back: bool = False) -> None:
        try:
            await self._choose(may_go_back=may_go_back)
        except NOT_REGISTERED as error:
            logger.error("remaining processes not registered", reason=str(error))

    async def _go_back(self, choice: int) -> None:
        """Let older code run, unless a later choice has overtaken this one."""
        await asyncio.sleep(ROLLBACK_S)
        if choice != self._choices:
            return
        await self._choose_again(may_go_back=True)
        if self._has_only_other_code:
            logger.warning(
                "no process runs handlers: the linked ones have code that was replaced",
                remedy="restart the application",
            )

    @property
    def _has_only_other_code(self) -> bool:
        return bool(self._offers) and not self._offers_of(self._history.current)

    def _chosen(self, may_go_back: bool) -> CodeVersion | None:
        current = self._history.current
        chosen = self._history.choose([offer.process for offer in self._offers.values()])
        is_older = chosen is not None and current is not None and chosen.number < current.number
        return None if is_older and not may_go_back else chosen

    def _offers_of(self, version: CodeVersion | None) -> dict[Worker, _Offer]:
        return {
            worker: offer
            for worker, offer in self._offers.items()
            if offer.process.version is version and not self._history.is_replaced(offer.process)
        }

    def _deployment(self) -> Deployment | None:
        return deployment_at(self._node.cache.schema.value, APPLICATION_URI)

    def _is_registered(self, version: CodeVersion) -> bool:
        offered = {name for worker in self._offers_of(version) for name in worker.services}
        is_current = version is self._history.current and self._deployment() is not None
        return is_current and offered <= self._registered

    def _use_current(self) -> None:
        """Attempts on other code suspend after their running steps, and go on in the current."""
        current = self._offers_of(self._history.current)
        for worker in self._offers:
            if worker in current and not self.is_checking and worker.services <= self._registered:
                self._node.workers.local.add(worker)
            else:
                self._node.workers.local.remove(worker)
            if worker not in current:
                worker.ask_all(GiveWay.NOW)

    def _hold_attempts(self) -> None:
        if self._check is not None:
            self._check.task.cancel()
        self._registered, self._check = set[str](), None
        self._use_current()

    # ------------------------------------------------------------ registering

    async def _register(self, version: CodeVersion) -> None:
        """Register the services of a version, and begin its check.

        It asks no process, so one that is blocked or killed holds up no other. It does not wait for
        the check either: that may be long, and runs their handlers.
        """
        node, former, current = self._node, self._deployment(), self._history.current
        offers = self._offers_of(version)
        services = dict(former.services) if former and version is current else {}
        for offer in offers.values():
            services |= offer.found.services
        found = replace(next(iter(offers.values())).found, services=services)
        self._hold_attempts()
        self._write_stored(checked=[])
        rng = node.ports.stream()
        registry = SchemaRegistry(node.cache, node.client, node.workers, node.clock, rng)
        await registry.store(found, Registration(address=address_of_deployment(found), force=True))
        if current is not None and version.number < current.number:
            logger.warning("older code runs again", version=str(version), instead_of=str(current))
        self._history.make_current(version)
        self._write_stored(checked=[])
        if offers.keys() <= self._offers.keys():
            workers = list(offers)
            task = node.tasks.spawn(TaskKind.BACKGROUND, "check", self._admit(workers, former))
            self._registered, self._check = set(services), _Check(workers, task)

    async def _admit(self, workers: list[Worker], former: Deployment | None) -> None:
        """Check open invocations, and then let attempts go on. The file is written last, so a start
        after a crash repeats registration and check.
        """
        served = {name for worker in workers for name in worker.services}
        try:
            for line in () if former is None else await self._pause_misfits(workers, former):
                logger.warning("the code has changed", result=line)
            self._write_stored(checked=sorted(served))
        except (CheckRefused, StoreError) as error:
            logger.warning("changed code is checked again at the next start", reason=str(error))
        finally:
            if self._check is not None and self._check.task is asyncio.current_task():
                self._check = None
                self._registered = served
                self._use_current()
                self._node.tasks.spawn(TaskKind.BACKGROUND, "choose code", self._choose_again())

    async def _pause_misfits(self, workers: list[Worker], deployment: Deployment) -> list[str]:
        """Each service is checked in one process that has it. Raises CheckRefused."""
        node, lines, checked = self._node, dict[str, None](), set[str]()
        program = shlex.join(["restatectl", "--data-dir", node.options.base_dir])
        for worker in workers:
            if worker is workers[0] or not worker.services <= checked:
                direct = DirectTransport(worker.connection)
                skip = sorted((self._registered - worker.services) | checked)
                found = await pause_misfits(node, deployment.id, direct, program, skip)
                lines |= dict.fromkeys(found)
                checked |= worker.services
        return list(lines)

    def _write_stored(self, checked: list[str]) -> None:
        self._stored.checked = checked
        self._node.ports.disk.write_file(CODE_FILE, msgspec.json.encode(self._stored))

    def _read_stored(self) -> _CodeFile:
        try:
            content = self._node.ports.disk.read_file(CODE_FILE)
            return msgspec.json.decode(content or b"", type=_CodeFile)
        except UNDECODABLE:
            return _CodeFile()
