"""Which processes of an embedded application get attempts, with the real SDK in virtual time."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import count

import pytest
import restate
from structlog.testing import capture_logs

from restate_node.client.errors import EmbeddingError
from restate_node.cluster.metadata.errors import MetadataError
from restate_node.node.embedded.links import NodeComponents, _LocalRegistrar
from restate_node.node.embedded.version_manager import CODE_FILE, VersionManager, read_code_file
from restate_node.node.worker_gateway.session import LinkSession
from restate_node.protocol.versions.application import VERSION_KEY
from restate_node.protocol.versions.availability import EMBEDDED
from restate_node.roles.admin.registry import SchemaRegistry
from restate_node.runtime.ports import StoreFull
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.hosts import CrashKind
from restate_node.types.workers.embedding import APPLICATION_URI, LocalJoinRequest
from tests.waiting import until
from tests.workers.test_kept_releases import Shop
from tests.workers.worker_world import WorkerProcess, WorkerWorld, run


@pytest.fixture(autouse=True)
def embedded_sessions(monkeypatch) -> None:
    use_embedded_sessions(monkeypatch)


def use_embedded_sessions(monkeypatch) -> None:
    """The simulated network has no unix socket, so the workers' port stands in for it."""
    components, pids = {}, count()

    def session(link, apis, _, tasks, *__):
        if apis.node not in components:
            apis.node.workers.schemes += (APPLICATION_URI,)
            components[apis.node] = NodeComponents(apis, VersionManager(apis.node), bool)
        registrar = _LocalRegistrar(components[apis.node], LocalJoinRequest("", pid=next(pids)))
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


async def restart_without(world: WorkerWorld, late: WorkerProcess) -> None:
    world.network.cut(late.life.host, "node-1")
    world.kill("node-1")
    await world.cluster()
    await asyncio.sleep(2 * EMBEDDED.left_s)


def reports(handler: str, name: str = "Reports", **options) -> restate.Service:
    service = restate.Service(name, **options)

    @service.handler(handler)
    async def answer(_: restate.Context, incident: dict | None = None) -> str:
        return handler

    return service


def registered_version(world: WorkerWorld) -> str:
    (deployment,) = world.nodes["node-1"].cache.schema.value.deployments.values()
    return deployment.metadata[VERSION_KEY]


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


def test_changed_code_pauses_the_calls_that_it_breaks() -> None:
    """Goal: the log names a waiting order before it wakes. How: rename its step, and undo that."""

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        old = await shop.release("v1")
        order = await shop.begin("waits", waits=True)
        await old.stop()
        with capture_logs() as lines:
            changed = await shop.release("v2", step="renamed")
            assert await serving(shop) == "v2"
        (said,) = [line["result"] for line in lines if line["event"] == "the code has changed"]
        assert order in said and await shop.paused() == {order}
        await changed.stop()
        await shop.release("v3")
        await shop.approve("waits")
        await until(lambda: shop.shipped.get("waits") == "v3")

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

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        await shop.release("v1", more=[reports("daily")])
        await shop.release("v1", more=[reports("weekly")])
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
        async with asyncio.timeout(EMBEDDED.left_s + 1):
            assert await shop.serving() == "v1"
            await until(lambda: stored_version(world) == "v1")

    run(story)


def test_a_release_is_undone_if_its_promotion_is_not_stored(failing, monkeypatch) -> None:
    """Goal: absent programs and operators' settings stay. How: the last write fails."""
    change = SchemaRegistry.change

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        await shop.release("v1")
        await (await shop.release("v1", more=[reports("daily")])).stop()
        await shop.admin("PATCH /services/Reports", {"public": False})
        monkeypatch.setattr(SchemaRegistry, "change", lambda *a: failing.add("file") or change(*a))
        with pytest.raises(EmbeddingError, match="no space left"):
            await shop.release("v2", more=[reports("daily", "Jobs")])
        assert await serving(shop) == registered_version(world) == "v1"
        assert (await shop.admin("GET /services/Reports"))["public"] is False

    run(story)


@pytest.mark.parametrize("write", [1, 2])
def test_a_process_that_dies_during_its_release_retires_no_other(monkeypatch, write) -> None:
    """Goal: the old one serves. How: kill the new one during each write of the file."""

    async def story(world: WorkerWorld) -> None:
        shop, writes, lives = await Shop.open(world), [], []
        await shop.release("v1")

        async def slowly(work):
            if CODE_FILE in getattr(work, "args", ()):
                writes.append(work)
                await asyncio.sleep(1)
            return work()

        boot = world.loop.boot
        monkeypatch.setattr(world.loop, "boot", lambda host: lives.append(boot(host)) or lives[-1])
        monkeypatch.setattr(world.nodes["node-1"].ports.disk, "in_thread", slowly)
        starting = asyncio.create_task(shop.release("v2"))
        await until(lambda: len(writes) == write)
        world.loop.kill(lives[0], CrashKind.KILLED)
        await asyncio.sleep(3)
        assert await serving(shop) == registered_version(world) == stored_version(world) == "v1"
        starting.cancel()

    run(story)


def test_code_that_cannot_be_registered_holds_up_no_other() -> None:
    """Goal: neither a start nor a rollback. How: v2 has a wrong hook, and waits beside v1."""
    wrong = [reports("daily", metadata={"on-failure": "Alerts/missing"})]

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        await shop.release("v1")
        starts = [shop.release(name, more=wrong * (name == "v2")) for name in ("v2", "v1") * 3]
        started = await asyncio.gather(*starts, return_exceptions=True)
        assert [isinstance(one, EmbeddingError) for one in started] == [True, False] * 3
        newest = await shop.release("v3")
        await shop.release("v2", more=wrong)
        await shop.release("v1")
        await newest.stop()
        assert await serving(shop, EMBEDDED.left_s + 1) == "v1"

    run(story)


def test_a_rollback_registers_a_hook_before_the_program_that_needs_it() -> None:
    """Goal: both programs serve. How: v2 has renamed the hook, and v1 starts in the wrong order."""

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        await (await shop.release("v1")).stop()
        new = await shop.release("v2", more=[reports("renamed")])
        jobs = reports("daily", "Jobs", metadata={"on-failure": "Reports/failed"})
        await shop.release("v1", more=[jobs])
        await shop.release("v1", more=[reports("failed")])
        await new.stop()
        assert await serving(shop, EMBEDDED.left_s + 1) == "v1"
        assert await asyncio.wait_for(shop.request("/Jobs/daily"), 1) == "daily"

    run(story)


def test_a_script_that_reconnects_first_is_no_release() -> None:
    """Goal: the site serves again. How: it is slow after a node restart, and the script ends."""

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        site = await shop.release("v1", sources={"app.py": "a"})
        script = await shop.release("v2", sources={"app.py": "a", "script.py": "b"})
        await restart_without(world, site)
        await script.stop()
        world.network.heal()
        assert await serving(shop, 20) == "v1"

    run(story)


def test_a_reconnecting_process_joins_the_release_of_its_own_tree() -> None:
    """Goal: it is not retired. How: it had joined v1, and returns while a script releases v2."""

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        await (await shop.release("v1")).stop()
        world.volume("node-1").slow_seconds = 0.3
        script = asyncio.create_task(shop.release("v2"))
        await until(lambda: b"v2" in world.volume("node-1").files[CODE_FILE])
        await shop.release("v2", since=1, assigned="v1")
        world.volume("node-1").slow_seconds = 0.0
        await (await script).stop()
        assert await serving(shop) == "v2"

    run(story)


def test_a_refused_release_keeps_its_name_and_place() -> None:
    """Goal: its restarts and its correction retire nobody wrongly. How: v2 has a wrong hook."""
    wrong = [reports("daily", metadata={"on-failure": "Alerts/missing"})]

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        with pytest.raises(EmbeddingError, match="missing"):
            await shop.release("v2", more=wrong)
        await shop.release("v2", more=[reports("daily")])
        for more in ([reports("daily")], wrong):
            await (await shop.release("v2", more=more)).stop()
            assert (await serving(shop), stored_version(world)) == ("v2", "v2#2")

    run(story)


def test_older_code_serves_until_the_return_of_a_release_is_stored(failing) -> None:
    """Goal: no call waits. How: v2 reconnects after a rollback, while the file is not writable."""

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)
        await (await shop.release("v1")).stop()
        new = await shop.release("v2")
        await shop.release("v1")
        await restart_without(world, new)
        failing.add("file")
        world.network.heal()
        await asyncio.sleep(20)
        assert await serving(shop) == "v1"
        failing.clear()
        await asyncio.sleep(EMBEDDED.left_s + 1)
        assert await serving(shop) == "v2"

    run(story)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["full", "hung"])
@pytest.mark.parametrize("begins", ["before", "at the registration"])
def test_the_registry_has_the_code_that_runs_after_a_disk_fault(monkeypatch, fault, begins) -> None:
    """Goal: also if a write lands after its timeout. How: a release meets a fault of 100 s."""
    change = SchemaRegistry.change

    async def story(world: WorkerWorld) -> None:
        shop = await Shop.open(world)

        def begin() -> None:
            monkeypatch.setattr(SchemaRegistry, "change", change)
            world.fail_disk("node-1", fault, 100)

        await shop.release("v1")
        monkeypatch.setattr(SchemaRegistry, "change", lambda *given: begin() or change(*given))
        if begins == "before":
            begin()
        with suppress(EmbeddingError):
            await shop.release("v2")
        await asyncio.sleep(130)
        assert await serving(shop) == registered_version(world) == stored_version(world)

    run(story)
