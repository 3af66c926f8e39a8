"""Which processes of an embedded application get attempts, with the real SDK in virtual time."""

from __future__ import annotations

import asyncio
from contextlib import suppress

import pytest
import restate
from structlog.testing import capture_logs

from restate_node.application.errors import EmbeddingError
from restate_node.cluster.metadata_errors import MetadataError
from restate_node.node.embedded.links import NodeComponents, _LocalRegistrar
from restate_node.node.embedded.version_manager import CODE_FILE, VersionManager, read_code_file
from restate_node.node.worker_gateway.session import LinkSession
from restate_node.protocol.workers.releases import VERSION_KEY
from restate_node.protocol.workers.versions import EMBEDDED
from restate_node.roles.admin.registry import SchemaRegistry
from restate_node.runtime.ports import StoreFull
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.types.workers.embedding import APPLICATION_URI, LocalJoinRequest
from tests.waiting import until
from tests.workers.test_kept_releases import Shop
from tests.workers.worker_world import WorkerWorld, run


@pytest.fixture(autouse=True)
def embedded_sessions(monkeypatch) -> None:
    """The simulated network has no unix socket, so the workers' port stands in for it."""
    components = {}

    def session(link, apis, _, tasks, *__):
        if apis.node not in components:
            apis.node.workers.schemes += (APPLICATION_URI,)
            components[apis.node] = NodeComponents(apis, VersionManager(apis.node), bool)
        registrar = _LocalRegistrar(components[apis.node], LocalJoinRequest(""))
        return LinkSession(link, apis, registrar, tasks)

    monkeypatch.setattr("restate_node.node.worker_gateway.link_handler.LinkSession", session)


@pytest.fixture
def failing(monkeypatch) -> set[str]:
    """The writes that fail: those of the "file" of versions, or of the "registry"."""
    failing = set()
    write_file, change = SimDisk.write_file, SchemaRegistry.change

    def write(disk, path, content):
        if path == CODE_FILE and "file" in failing:
            raise StoreFull("no space left")
        write_file(disk, path, content)

    async def register(registry, decide):
        if "registry" in failing:
            raise MetadataError("no space left")
        return await change(registry, decide)

    monkeypatch.setattr(SimDisk, "write_file", write)
    monkeypatch.setattr(SchemaRegistry, "change", register)
    return failing


async def serving(shop: Shop, within_s: float = 2) -> str:
    return await asyncio.wait_for(shop.serving(), within_s)


def stored_version(world: WorkerWorld) -> str:
    return read_code_file(world.volume("node-1").files[CODE_FILE]).history.current


def test_a_replaced_process_never_serves_again() -> None:
    """Goal: old code meets no new state, and the log says why calls wait. How: stop the release."""

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        await shop.release("v1")
        await (await shop.release("v2")).stop()
        with capture_logs() as lines:
            await shop.send("waits")
            await asyncio.sleep(30)
        assert sum(line["event"].startswith("no process runs handlers") for line in lines) == 1
        assert not shop.shipped
        await shop.release("v1")
        await until(lambda: shop.shipped == {"waits": "v1"}, 1)

    run(story)


def test_older_code_waits_for_the_return_of_the_release() -> None:
    """Goal: a restart is no rollback. How: the newer process is absent briefly, then for good."""

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        await (await shop.release("v1")).stop()
        new = await shop.release("v2")
        await shop.release("v1")
        for name in "ab":
            await new.stop()
            await shop.send(name)
            await asyncio.sleep(EMBEDDED.left_s - 1)
            new = await shop.release("v2")
        assert shop.shipped == {"a": "v2", "b": "v2"}
        await new.stop()
        assert await serving(shop, EMBEDDED.left_s + 1) == "v1"

    run(story)


def test_changed_handlers_under_a_known_name_are_a_release() -> None:
    """Goal: the node registers them. How: a second process of v1 has another handler."""

    def service(handler: str) -> restate.Service:
        async def answer(_: restate.Context) -> str:
            return handler

        made = restate.Service("Reports")
        made.handler(handler)(answer)
        return made

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        await shop.release("v1", more=[service("daily")])
        await shop.release("v1", more=[service("weekly")])
        assert await shop.request("/Reports/weekly") == "weekly"
        assert stored_version(world) == "v1#2"

    run(story)


@pytest.mark.parametrize("write", ["file", "registry"])
def test_the_old_processes_serve_after_a_release_that_was_not_stored(failing, write) -> None:
    """Goal: also while the fault lasts, and a second try succeeds. How: one write fails."""

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        await shop.release("v1")
        failing.add(write)
        with pytest.raises(EmbeddingError, match="no space left"):
            await shop.release("v2")
        assert await serving(shop) == stored_version(world) == "v1"
        failing.clear()
        await shop.release("v2")
        assert await serving(shop) == stored_version(world) == "v2"

    run(story)


@pytest.mark.parametrize("write", ["file", "registry"])
def test_a_rollback_is_retried_until_it_is_stored(failing, write) -> None:
    """Goal: no call waits beside the older process. How: a write fails for a minute."""

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        await (await shop.release("v1")).stop()
        new = await shop.release("v2")
        await shop.release("v1")
        failing.add(write)
        await new.stop()
        await asyncio.sleep(60)
        failing.clear()
        await asyncio.sleep(EMBEDDED.left_s + 1)
        assert await serving(shop) == stored_version(world) == "v1"

    run(story)


def test_a_registered_release_serves_although_its_last_write_fails(failing, monkeypatch) -> None:
    """Goal: the old processes are retired by then. How: the fault begins at the registration."""
    change = SchemaRegistry.change

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        await shop.release("v1")
        with monkeypatch.context() as patch:
            patch.setattr(SchemaRegistry, "change", lambda *a: failing.add("file") or change(*a))
            await shop.release("v2")
        assert (await serving(shop), stored_version(world)) == ("v2", "v1")
        failing.clear()
        await until(lambda: stored_version(world) == "v2", EMBEDDED.left_s + 1)

    run(story)


@pytest.mark.parametrize("fault", ["full", "hung"])
@pytest.mark.parametrize("begins", ["before", "at the registration"])
def test_the_registry_has_the_code_that_runs_after_a_disk_fault(monkeypatch, fault, begins) -> None:
    """Goal: also if a write lands after its timeout. How: a release meets a fault of 100 s."""
    change = SchemaRegistry.change

    async def story(world: WorkerWorld) -> None:
        shop, volume = await Shop.open(world), world.volume("node-1")

        def begin() -> None:
            monkeypatch.setattr(SchemaRegistry, "change", change)
            if fault == "hung":
                volume.stall(100)
            else:
                volume.capacity_bytes = 0
                world.loop.call_later(100, setattr, volume, "capacity_bytes", None)

        await shop.release("v1")
        monkeypatch.setattr(SchemaRegistry, "change", lambda *given: begin() or change(*given))
        if begins == "before":
            begin()
        with suppress(EmbeddingError):
            await shop.release("v2")
        await asyncio.sleep(130)
        (registered,) = world.nodes["node-1"].cache.schema.value.deployments.values()
        assert await serving(shop) == registered.metadata[VERSION_KEY] == stored_version(world)

    run(story)
