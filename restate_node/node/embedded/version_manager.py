"""Gives the attempts to the processes with the current code, and registers that code.

    a process joins or leaves ─▶ choose the version ─▶ register it ─▶ `CompatibilityChecker`

There is one deployment, whose code changes under its open invocations.

Invariant: a release retires the older processes only when it is registered, `CODE_FILE` has its
promotion, and one of its processes is still linked. Otherwise the former deployment is restored.

Drives `protocol.versions.availability`, with the policy `EMBEDDED`.
"""

from __future__ import annotations

import asyncio
import shlex
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import count
from math import inf
from typing import Final

import msgspec
import structlog
from xxhash import xxh3_64_hexdigest

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.node.node import Node
from restate_node.node.worker_gateway.compatibility_check import CompatibilityChecker
from restate_node.node.worker_gateway.direct_transport import discover_worker
from restate_node.node.worker_gateway.session import AdmissionError
from restate_node.protocol.limits.declarations import redeclare, without_declarations
from restate_node.protocol.schema_registration import deployment_at, register
from restate_node.protocol.settings.changes import with_declared
from restate_node.protocol.versions.application import VERSION_KEY
from restate_node.protocol.versions.availability import (
    ANY,
    EMBEDDED,
    Availability,
    Reports,
    VersionHistory,
    agree,
    choose,
)
from restate_node.protocol.versions.releases import replace_code
from restate_node.roles.admin.registry import RegistryError, SchemaRegistry
from restate_node.runtime.ports import StoreError
from restate_node.runtime.task_center import TaskKind
from restate_node.types.execution.schema import Deployment, Service
from restate_node.types.messages.workers import WorkerState
from restate_node.types.texts.decoding import UNDECODABLE
from restate_node.types.workers.embedding import APPLICATION_URI
from restate_node.types.workers.link import REFUSED, ServeRequest, ServeResponse
from restate_node.worker_pool.worker import PreemptionReason, Worker, WorkerConnection, WorkerInfo

logger = structlog.get_logger(__name__)

CODE_FILE: Final = ".versions"
NOT_REGISTERED: Final = (RegistryError, MetadataError, StoreError)


class _CodeFile(msgspec.Struct):
    """The content of `CODE_FILE`."""

    history: VersionHistory = msgspec.field(default_factory=VersionHistory)
    manifests: dict[str, dict[str, str]] = {}
    """A digest of each service of each version."""

    def replace_digest(self, service: str, former: str, digest: str) -> None:
        """Replace a service's digest in the form of format 10 by the current form.

        The old digest also covered the task declarations, so the file may list several
        versions of the same code. Only the first of these versions gets the new digest.
        """
        named = ((name.partition("#")[0], digests) for name, digests in self.manifests.items())
        have_it = {base for base, digests in named if digests.get(service) == digest}
        for name, digests in self.manifests.items():
            if digests.get(service) == former and name.partition("#")[0] not in have_it:
                digests[service] = digest


def _digest(service: Service, found: Deployment) -> str:
    return xxh3_64_hexdigest(repr((service, found.sdk_version)).encode())


def read_code_file(content: bytes) -> _CodeFile:
    """Decode `CODE_FILE`. A corrupted file counts as empty. A file of format 5 gives only its
    named versions, in their order.
    """
    try:
        stored = msgspec.json.decode(content, type=_CodeFile)
        former = msgspec.json.decode(content)["history"].get("versions", ())
        named = {one["code"]["label"]: one["current_at"] for one in former if one["code"]["label"]}
    except (*UNDECODABLE, KeyError, TypeError):
        return _CodeFile()
    promotions = {name: epoch for name, epoch in named.items() if epoch}
    return _CodeFile(VersionHistory(tuple(named), promotions)) if named else stored


@dataclass(slots=True)
class _Process:
    """A process that runs handlers. `ServeRequest` describes the fields that are copied from it."""

    version: str
    program: str
    sources: dict[str, str]
    since: int
    found: Deployment
    digest: str
    host_and_pid: str
    own_version: str
    """The version of the process's source tree. The process may have joined another version: see
    `_identify`."""
    refusal: str | None = None
    """Why the process's code cannot be registered."""


class VersionManager:
    """Chooses and registers the version of the application that runs.

    Use it once the node is ready.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._registry = SchemaRegistry(
            node.cache, node.client, node.workers, node.clock, node.ports.stream()
        )
        self.checks = CompatibilityChecker(
            node, shlex.join(["restatectl", "--data-dir", node.options.base_dir])
        )
        self._processes: dict[Worker, _Process] = {}
        self._availability = Availability()
        self._choosing = asyncio.Lock()
        self._choices = 0
        self._stored = read_code_file(node.ports.disk.read_file(CODE_FILE) or b"")
        self._written = msgspec.json.encode(self._stored)
        self._former: Deployment | None = None
        """The deployment to restore if the change of version in progress fails."""
        node.tasks.spawn(TaskKind.BACKGROUND, "watch registry", self._watch_registry())

    async def add(
        self, connection: WorkerConnection, offer: ServeRequest, origin: WorkerInfo
    ) -> tuple[Worker, ServeResponse]:
        """Let a process run handlers, if it has the code for that. Raises AdmissionError."""
        found = await discover_worker(connection, APPLICATION_URI)
        served = {name for worker in self._processes for name in worker.services}
        if served and self._is_other_application(offer, origin, found, served):
            raise AdmissionError(
                REFUSED,
                f"another application ({', '.join(sorted(served))}) uses "
                f"{self._node.options.base_dir}: give each application its own directory",
            )
        own_version, version = self._identify(offer, found)
        epoch = self._stored.history.epoch
        since = epoch if offer.since is None else min(offer.since, epoch)
        worker = Worker(connection, APPLICATION_URI, frozenset(found.services), offer.slots, origin)
        process = _Process(
            version,
            offer.program,
            offer.sources,
            since,
            found,
            offer.digest,
            origin.name,
            own_version,
        )
        for other in self._processes.values():
            # A pool without changes has joined the running version, which this release retires.
            if other.own_version == version:
                other.version = version
        self._processes[worker] = process
        is_starting = offer.since is None
        await self._choose(at_once=is_starting, starting=worker if is_starting else None)
        if reason := process.refusal:
            self.remove(worker)
            raise AdmissionError(REFUSED, f"the application cannot be registered: {reason}")
        history = self._stored.history
        if is_starting and history.is_older(version, history.current):
            logger.warning("a process with older code gets no attempts", version=version)
        elif is_starting and version != history.current and served - worker.services:
            logger.warning(
                "a process with other code lacks services, and gets attempts only when it is alone",
                services=", ".join(sorted(served - worker.services)),
                remedy="give a release a version=, and a script embedded(None, …)",
            )
        return worker, ServeResponse(since, assigned=version)

    def remove(self, worker: Worker) -> None:
        """Give the process no further attempts."""
        self._withdraw(worker)
        if self._processes.pop(worker, None) is not None:
            self._node.tasks.spawn(TaskKind.BACKGROUND, "choose code", self._choose())

    def _withdraw(self, worker: Worker) -> None:
        self.checks.cancel(worker)
        self._node.workers.local.remove(worker)

    def _is_other_application(
        self, offer: ServeRequest, origin: WorkerInfo, found: Deployment, served: set[str]
    ) -> bool:
        """Whether the offer comes from another application: its services and its source tree are
        both unknown.

        The pools of one application share a source tree. During a deploy they have two trees, but
        then their services are registered already.
        """
        known = deployment_at(self._registry.schema, APPLICATION_URI)
        is_new = served.union(known.services if known else ()).isdisjoint(found.services)
        others = (one for one in self._processes.values() if one.host_and_pid != origin.name)
        return is_new and not (offer.digest and any(one.digest == offer.digest for one in others))

    def _identify(self, offer: ServeRequest, found: Deployment) -> tuple[str, str]:
        """Return two versions: that of the process's source tree, and the one that it joins.

        If handlers or options have changed under a known version name, they form a new version.
        Changed limits and schedules of tasks do not.

        If the process has the code that runs now, it joins the running version, whatever else has
        changed in the source tree. It stays in that version when it reconnects, unless another
        process has released its source tree.
        """
        stored = self._stored
        digests = {
            name: _digest(without_declarations(service), found)
            for name, service in found.services.items()
        }
        for name, service in found.services.items():
            stored.replace_digest(name, _digest(service, found), digests[name])
        current = stored.history.current
        base = f"{offer.version}"
        if offer.assigned in stored.history.order and not (base == current or self._linked(base)):
            base = offer.assigned
        names = (f"{base}#{at}" if at > 1 else base for at in count(1))
        known = stored.manifests
        own = version = next(one for one in names if agree(digests, known.get(one, {})))
        stored.history = stored.history.seen(version, EMBEDDED, is_old=offer.is_outdated)
        stored.manifests = {name: known.get(name, {}) for name in stored.history.order}
        if self._runs_already(offer.sources) and agree(digests, stored.manifests[current]):
            version = current
        stored.manifests[version] |= digests
        # After a reconnection, `base` may be the version that the process had joined.
        return (own if own.startswith(f"{offer.version}") else f"{offer.version}"), version

    def _runs_already(self, sources: dict[str, str]) -> bool:
        first = next(iter(self._usable(self._stored.history.current).values()), None)
        running = first.sources if first else {}
        return not running.keys().isdisjoint(sources) and agree(sources, running)

    async def _choose(self, *, at_once: bool = False, starting: Worker | None = None) -> bool:
        """Choose the best version, and run it. With `at_once`, wait for no absent version.

        If a write fails, return False and choose again later. If the failed write was for the
        version of the `starting` process, that process is refused.
        """
        async with self._choosing:
            self._choices += 1
            version = self._best(at_once=at_once)
            try:
                while not await self._run(version):
                    version = self._best(at_once=at_once)
            except NOT_REGISTERED as error:
                logger.error("version not registered", version=version, reason=str(error))
                if starting and (process := self._usable(version).get(starting)):
                    process.refusal = str(error)
                if version != self._stored.history.current:
                    with suppress(*NOT_REGISTERED):
                        await self._run(self._stored.history.current)
                self._choose_later()
                return False
        if self._is_unserved and not at_once:
            self._choose_later()
        return True

    def _best(self, *, at_once: bool) -> str:
        history = self._stored.history
        now_s = asyncio.get_running_loop().time()
        states: Reports = {(None, (name, ANY)): self._state(name) for name in history.order}
        self._availability.observe((key for _, key in states), states, now_s)
        statuses = {name: one for (name, _), one in self._availability.statuses.items()}
        return choose(history, history.current, statuses, EMBEDDED, inf if at_once else now_s)

    def _choose_later(self) -> None:
        """Choose the version again after a pause, to retry a write or to let older code run.

        If another choice is made during the pause, this choice is dropped.
        """

        async def later(choice: int) -> None:
            await asyncio.sleep(EMBEDDED.left_s)
            if choice == self._choices and await self._choose(at_once=True) and self._is_unserved:
                logger.warning(
                    "no process runs handlers: the linked ones have code that was replaced",
                    remedy="restart the application",
                )

        self._node.tasks.spawn(TaskKind.BACKGROUND, "choose code", later(self._choices))

    async def _watch_registry(self) -> None:
        """Register the running code again whenever the registry has other code.

        That happens if a registration is stored after its timeout, when its process was already
        refused.
        """
        schema = self._node.cache.schema
        while True:
            revision = schema.revision
            if self._has_other_code_registered:
                await self._choose()
            await schema.changed(revision)

    @property
    def _has_other_code_registered(self) -> bool:
        known = deployment_at(self._registry.schema, APPLICATION_URI)
        current = self._stored.history.current
        return known is not None and known.metadata.get(VERSION_KEY, current) != current

    @property
    def _is_unserved(self) -> bool:
        return bool(self._processes) and not self._usable(self._stored.history.current)

    def _usable(self, version: str) -> dict[Worker, _Process]:
        return {worker: one for worker, one in self._linked(version).items() if not one.refusal}

    def _linked(self, version: str) -> dict[Worker, _Process]:
        is_retired = self._stored.history.is_retired
        return {
            worker: one
            for worker, one in self._processes.items()
            if one.version == version and not is_retired(version, one.since, EMBEDDED)
            if worker.process is None or worker.process.link.is_open
        }

    def _state(self, version: str) -> WorkerState:
        """CONNECTED if the version has processes and may run, otherwise LEFT.

        A version may lack some of the services that are now served. It may then run only if it was
        given a name, or if one of its programs also serves in the current version.
        """
        new = self._usable(version)
        serving = self._usable(self._stored.history.current)
        programs = {"", *(one.program for one in serving.values())}
        is_release = any(one.program in programs for one in new.values())
        offered = {name for worker in new for name in worker.services}
        may_run = is_release or all(worker.services <= offered for worker in serving)
        return WorkerState.CONNECTED if new and may_run else WorkerState.LEFT

    async def _run(self, version: str) -> bool:
        """Make this version the one that runs. Attempts on other code suspend after their running
        steps, and continue in this version.

        Returns False if the version's processes have ended or were refused. Raises NOT_REGISTERED.
        """
        stored, chosen = self._stored, self._linked(version)
        former = stored.history.current
        is_release = stored.history.is_older(former, version)

        def remaining() -> list[Worker]:
            return [worker for worker in self._usable(version) if worker in chosen]

        if is_release:  # On a full disk, it fails before it has disturbed the running version.
            await self._store(stored.history)
        for worker in [worker for worker in self._processes if worker not in chosen]:
            self._withdraw(worker)
            worker.ask_all(PreemptionReason.UNLESS_JOB)
        if self._former and self._has_other_code_registered:
            undo = partial(register, discovered=self._former, force=True, breaking=True)
            with suppress(RegistryError):  # A hook is gone. That must not block the next release.
                await self._registry.change(undo)
        if version != former and not self._has_other_code_registered:
            self._former = deployment_at(self._registry.schema, APPLICATION_URI)
        processes = [one for at, one in self._linked(version).items() if at in chosen]
        await self._register(processes)
        await self._declare([one for one in processes if not one.refusal])
        if remaining() or version == former:
            await self._store(stored.history.promoted(version), may_retry=not is_release)
        if version != former:
            if not remaining():
                return False
            if not is_release and former:
                logger.warning("older code runs again", version=version, instead_of=former)
            stored.history, self._former = stored.history.promoted(version), None
        for worker in remaining():
            self.checks.add(worker)
        return True

    async def _register(self, processes: list[_Process]) -> None:
        """Register the programs of the processes. A refused program is tried again after the
        others, which may have the hook that it needs. Raises MetadataError.
        """
        for process in processes:
            found = self._registry.identified(process.found)
            decide = partial(replace_code, found=found, version=process.version)
            try:
                if not self._registry.has(decide):
                    await self._registry.change(decide)
                process.refusal = None
            except RegistryError as error:
                logger.error("program not registered", version=process.version, reason=str(error))
                process.refusal = str(error)
        if len(refused := [one for one in processes if one.refusal]) < len(processes):
            await self._register(refused)

    async def _declare(self, processes: list[_Process]) -> None:
        """Register the limits and schedules of each service. Raises MetadataError.

        If several processes serve a service, the process that has joined last wins.
        """
        found = {name: one for process in processes for name, one in process.found.services.items()}
        learn = partial(with_declared, uri=APPLICATION_URI, found=found)
        if learn(self._registry.schema) is not self._registry.schema:
            await self._registry.edit(learn)
        decide = partial(redeclare, uri=APPLICATION_URI, found=found)
        if found and not self._registry.has(decide):
            await self._registry.change(decide)

    async def _store(self, history: VersionHistory, *, may_retry: bool = False) -> None:
        """Write `CODE_FILE`. Raises StoreError, unless a later choice `may_retry` the write."""
        disk = self._node.ports.disk
        content = msgspec.json.encode(_CodeFile(history, self._stored.manifests))
        try:
            if content != self._written:
                await disk.in_thread(partial(disk.write_file, CODE_FILE, content))
                self._written = content
        except StoreError as error:
            self._written = b""  # The file has the old or the new content.
            if not may_retry:
                raise
            logger.warning("versions not stored yet", reason=str(error))
            self._choose_later()
