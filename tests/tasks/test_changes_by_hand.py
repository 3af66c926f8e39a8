"""What an operator sets stays: each setting, with each event. Whole nodes, in virtual time."""

from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any

import pytest
import restate

from restate_node import Tasks
from restate_node.cluster.rule_store import RuleStore
from restate_node.roles.admin.releases.declarations import DeclarationWriter
from restate_node.runtime.simulated.objects import SimBucket
from restate_node.sim.restoring.site import BACKUP, URL
from restate_node.types.archives.backups import Progress
from restate_node.types.messages.backups import RestoreSpec
from restate_node.wire.metadata_keys import NODES_CONFIGURATION_KEY
from restate_node.wire.nodes import decode_nodes_configuration, encode_nodes_configuration
from tests.embedding.test_embedded_versions import use_embedded_sessions
from tests.node import node_world
from tests.waiting import until
from tests.workers.worker_world import WorkerProcess, WorkerWorld, run

pytestmark = pytest.mark.medium

# fmt: off
SETTINGS = {
    # service and setting:                 first code    operator       other code
    "Jobs lowered.concurrency":           ("8",          "1",           "4"),
    "Jobs raised.concurrency":            ("8",          "16",          "4"),
    "Jobs disabled.concurrency":          ("8",          None,          "4"),
    "Jobs deleted.concurrency":           ("8",          None,          "4"),
    "Jobs added.concurrency":             (None,         "2",           "4"),
    "Jobs slowed.rate":                   ("9/second",   "1/minute",    "5/second"),
    "Jobs moved.cron":                    ("0 3 * * *",  "0 4 * * *",   "0 5 * * *"),
    "Jobs removed.cron":                  ("0 3 * * *",  None,          "0 5 * * *"),
    "Jobs created.cron":                  (None,         "0 4 * * *",   "0 5 * * *"),
    "Jobs paused.paused":                 (None,         "true",        None),
    "Jobs spread.jitter":                 (None,         "5m",          None),
    "Flow public":                        (None,         "false",       "true"),
    "Inner public":                       ("false",      "true",        None),
    "Flow idempotency_retention":         ("2d",         "7d",          "3d"),
    "Flow journal_retention":             (None,         "0s",          "3d"),
    "Flow workflow_completion_retention": (None,         "9d",          None),
    "Flow inactivity_timeout":            ("2m",         "5m",          "3m"),
    "Flow abort_timeout":                 (None,         "1h",          "3m"),
}
# fmt: on
FIRST, OPERATOR, OTHER = ({name: row[at] for name, row in SETTINGS.items()} for at in range(3))
DEFAULTS = {"public": "true", "journal_retention": "1d", "workflow_completion_retention": "1d"}
DEFAULTS |= {"abort_timeout": "10m"}


def code(values: dict[str, str | None], neighbour: int = 1) -> Any:
    """An application that declares these values. `neighbour` changes other settings of tasks."""

    async def nothing() -> None: ...

    def of(service: str) -> dict[str, str]:
        own = ((*name.split(), value) for name, value in values.items() if value is not None)
        return {setting: value for name, setting, value in own if name == service}

    def options(service: str) -> dict[str, Any]:
        units, own = {"d": "days", "m": "minutes"}, of(service)
        private = {"ingress_private": own.pop("public") == "false"} if "public" in own else {}
        return private | {name: timedelta(**{units[t[-1]]: int(t[:-1])}) for name, t in own.items()}

    jobs = Tasks("Jobs")
    for name in (name.split()[1] for name in values if name.startswith("Jobs")):
        (task, _, setting), value = name.partition("."), of("Jobs").get(name)
        declared: dict[str, Any] = {"cron": f"{neighbour} 3 * * *"}
        if setting == "concurrency":
            declared = {"concurrency": value and int(value)}
        elif setting in ("rate", "cron"):
            declared = {setting: value, "concurrency": neighbour}
        jobs.task(name=task, **declared)(nothing)
    flow, inner = (
        restate.Workflow("Flow", **options("Flow")),
        restate.Service("Inner", **options("Inner")),
    )

    async def run(ctx: restate.WorkflowContext) -> None: ...

    flow.main()(run)
    inner.handler()(run)
    return restate.app([jobs.service, flow, inner, base()])


def base() -> restate.Service:
    """The service that each version has."""
    service = restate.Service("Base")

    @service.handler()
    async def ping(ctx: restate.Context) -> None: ...

    return service


@dataclass
class Shop:
    """An application in one of three forms, and its operator."""

    world: WorkerWorld
    form: str
    operator: WorkerProcess
    processes: list[WorkerProcess] = field(default_factory=list[WorkerProcess])

    async def admin(self, *request: Any) -> Any:
        return await self.operator.run(self.operator.node.admin(*request))

    async def start(self, app: Any, version: str) -> None:
        if self.form == "http":
            await self.world.serve_over_http(app)
        else:
            self.processes.append(await self.world.connect(app, version=version))
        await asyncio.sleep(1)

    async def deploy(self, app: Any, version: str) -> None:
        """Start a version, and end all others. The cluster removes those of workers."""
        former, self.processes = self.processes, []
        deployments = (await self.admin("GET", "/deployments"))["deployments"]
        await self.start(app, version)
        for process in former:
            await process.stop()
        for one in deployments if self.form == "http" else ():
            await self.admin("DELETE", f"/deployments/{one['id']}?force=true")
        await asyncio.sleep({"workers": 36, "embedded": 6, "http": 1}[self.form])

    async def set_by_hand(self) -> None:
        def rule(task: str, **limits: object) -> dict[str, object]:
            return {"pattern": f"Jobs.{task}", "limits": limits}

        rules = [
            rule(one, concurrency=n) for one, n in (("lowered", 1), ("raised", 16), ("added", 2))
        ]
        rules += [rule("disabled", concurrency=8) | {"disabled": True}]
        rules += [rule("slowed", concurrency=1, rate={"count": 1, "per": "minute"})]
        await self.admin("PUT", "/limits/rules", rules)
        await self.admin("POST", "/limits/rules/bulk-delete", [{"pattern": "Jobs.deleted"}])
        for task, change in (("moved", {"cron": "0 4 * * *"}), ("spread", {"jitter": "5m"})):
            path = f"/schedules/tasks.Jobs.{task}"
            await self.admin("PUT", path, await self.admin("GET", path) | change)
        await self.admin("DELETE", "/schedules/tasks.Jobs.removed")
        await self.admin("POST", "/schedules/tasks.Jobs.paused/pause")
        created = {"name": "tasks.Jobs.created", "target": "Jobs/created", "cron": "0 4 * * *"}
        await self.admin("POST", "/schedules", created | {"body": {}})
        for name, value in OPERATOR.items():
            service, setting = name.split()
            if service != "Jobs":
                given = json.loads(value) if setting == "public" else value
                await self.admin("PATCH", f"/services/{service}", {setting: given})

    async def schedules(self) -> dict[str, Any]:
        listed = (await self.admin("GET", "/schedules"))["schedules"]
        return {one["name"].removeprefix("tasks.Jobs."): one for one in listed}

    async def values(self) -> dict[str, str | None]:
        """What applies, read from the rules, the schedules and the services themselves."""
        book = await self.world.run("node-1", RuleStore(self.world.nodes["node-1"].client).read())
        found: dict[str, Any] = {}
        for rule in (rule for rule in book.rules if not rule.disabled):
            task, rate = rule.pattern.replace(".", " "), rule.limits.rate
            found[f"{task}.concurrency"] = rule.limits.concurrency and str(rule.limits.concurrency)
            found[f"{task}.rate"] = rate and f"{rate.count}/{rate.per}"
        for task, one in (await self.schedules()).items():
            found[f"Jobs {task}.cron"] = one["cron"]
            found[f"Jobs {task}.paused"] = "true" if one["status"] == "paused" else None
            found[f"Jobs {task}.jitter"] = None if one["jitter"] == "0s" else one["jitter"]
        for one in (await self.admin("GET", "/services"))["services"]:
            found |= {f"{one['name']} {key}": str(value).lower() for key, value in one.items()}
        return {name: found.get(name) for name in SETTINGS}

    async def by_hand(self) -> dict[str, tuple[str | None, str | None]]:
        """What the admin API shows as set by hand, with the code's value."""
        shown = {
            f"{service['name']} {name}": (one["value"], one["declared"])
            for service in (await self.admin("GET", "/services"))["services"]
            for name, one in service.get("set_by_hand", {}).items()
        }
        return {name: one for name, one in shown.items() if name != "Jobs created.body"}

    async def has(self, values: dict[str, str | None]) -> None:
        wanted = {name: one or DEFAULTS.get(name.split()[1]) for name, one in values.items()}
        assert await self.values() == wanted


async def worker_starts(shop: Shop) -> dict[str, str | None]:
    registry = shop.world.nodes["node-1"].cache.schema
    before = registry.value.version
    await shop.start(code(FIRST), "v1")
    assert shop.form == "http" or registry.value.version == before, "it writes nothing"
    return OPERATOR


async def deploy(shop: Shop) -> dict[str, str | None]:
    await shop.deploy(code(FIRST, neighbour=2), "v2")
    schedules = await shop.schedules()
    assert [schedules[task]["cron"] for task in ("paused", "spread")] == ["2 3 * * *"] * 2
    return OPERATOR


async def changed_declaration(shop: Shop) -> dict[str, str | None]:
    await shop.deploy(code(OTHER), "v2")
    assert (await shop.by_hand()).keys() == {name for name in OTHER if OTHER[name] is None}
    return {name: OTHER[name] or OPERATOR[name] for name in SETTINGS}


async def rollback(shop: Shop) -> dict[str, str | None]:
    await shop.deploy(code(dict.fromkeys(SETTINGS)), "v2")
    assert {"moved", "removed"}.isdisjoint(await shop.schedules()), "they end with `cron=`"
    await shop.deploy(code(FIRST), "v1")
    return OPERATOR


async def removal(shop: Shop) -> dict[str, str | None]:
    await shop.deploy(restate.app([base(), *without_tasks()]), "v2")
    names = [one["name"] for one in (await shop.admin("GET", "/services"))["services"]]
    assert "Flow" not in names and await shop.schedules() == {}
    await shop.deploy(code(FIRST), "v1" if shop.form == "workers" else "v3")
    return OPERATOR


def without_tasks() -> list[restate.Service]:
    """Workers keep a version while a schedule needs it, so `Jobs` only loses its tasks."""

    async def other() -> None: ...

    jobs = Tasks("Jobs")
    jobs.task(other)
    return [jobs.service]


async def restore(shop: Shop) -> dict[str, str | None]:
    world, node = shop.world, shop.world.nodes["node-1"]
    now_ms, status = node.clock.unix_ms(), node.parts.worker.backup
    await until(lambda: (status.status.restorable_ms or 0) > now_ms + 2000)
    for process in (*shop.processes, shop.operator):
        process.kill()
    world.kill("node-1")
    del world._media["node-1"]
    world.start("node-1", auto_provision=False)
    await asyncio.sleep(1)
    node = world.nodes["node-1"]
    await world.run("node-1", node.restorer.restore(RestoreSpec(URL), Progress()))
    await world.ready("node-1")

    def release(blob: bytes | None) -> bytes:
        return encode_nodes_configuration(decode_nodes_configuration(blob or b"").held(None))

    await world.run("node-1", node.client.update(NODES_CONFIGURATION_KEY, release))
    await world.run("node-1", world._open_port("node-1"))
    shop.operator, shop.processes = await world.connect(None), []
    await shop.deploy(code(FIRST), "v2")
    return OPERATOR


async def return_to_the_code(shop: Shop) -> dict[str, str | None]:
    for name in (*SETTINGS, "Jobs lowered.concurrency"):
        await shop.admin("DELETE", "/services/{}/settings/{}".format(*name.split()))
    assert await shop.by_hand() == {}
    return FIRST


EVENTS = [
    *(worker_starts, deploy, changed_declaration, rollback, removal, restore),
    return_to_the_code,
]


@pytest.mark.parametrize("event", EVENTS, ids=lambda event: event.__name__)
@pytest.mark.parametrize("form", ["workers", "embedded", "http"])
def test_each_setting_with_each_event(form, event, monkeypatch) -> None:
    """Goal: an operator's value stays until the code declares another. How: set all by hand."""
    if form == "embedded":
        use_embedded_sessions(monkeypatch)

    async def story(world: WorkerWorld) -> None:
        with_bucket(world, monkeypatch)
        await world.cluster(
            default_num_partitions=1, **{"backup": BACKUP} if event is restore else {}
        )
        shop = Shop(world, form, await world.connect(None))
        await shop.start(code(FIRST), "v1")
        await shop.has(FIRST)
        await shop.set_by_hand()
        assert await shop.by_hand() == {name: (OPERATOR[name], FIRST[name]) for name in SETTINGS}
        await shop.has(await event(shop))

    run(story)


def bank(days: int, **options: bool) -> Any:
    async def charge(ctx: restate.Context) -> None: ...

    service = restate.Service("Bank", idempotency_retention=timedelta(days), **options)
    service.handler()(charge)
    return restate.app([service])


@pytest.mark.parametrize("is_set_in_fallback", [False, True])
def test_a_fallback_changes_no_option_of_a_service(is_set_in_fallback: bool) -> None:
    """Goal: the older version's values count only after a rollback. How: v2 restarts beside v1."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster(default_num_partitions=1)
        shop = Shop(world, "workers", await world.connect(None))
        patch = "PATCH", "/services/Bank", {"public": False, "idempotency_retention": "7d"}
        wanted = {"Bank public": ("false", None), "Bank idempotency_retention": ("7d", "2d")}

        async def values() -> tuple[bool, str]:
            await asyncio.sleep(3)
            service = await shop.admin("GET", "/services/Bank")
            return service["public"], service["idempotency_retention"]

        await shop.start(bank(1, ingress_private=False), "v1")
        await shop.start(bank(2), "v2")
        if not is_set_in_fallback:
            await shop.admin(*patch)
        await shop.processes[1].stop()
        if is_set_in_fallback:
            assert await values() == (True, "1d")
            await shop.admin(*patch)
        assert (await values(), await shop.by_hand()) == ((False, "7d"), wanted)
        await shop.start(bank(2), "v2")
        assert (await values(), await shop.by_hand()) == ((False, "7d"), wanted)
        await shop.admin("POST", "/workers/use", {"application": "shop", "version": "v1"})
        assert (await values(), await shop.by_hand()) == ((True, "1d"), {})

    run(story)


@pytest.mark.parametrize("rollback", ["use", "pin", "redeploy"])
def test_a_fallback_before_the_first_call_changes_no_option_of_an_object(rollback: str) -> None:
    """Goal: only a rollback replaces the value. How: v2 stops before it owns the object."""

    def account(days: int) -> Any:
        async def charge(ctx: restate.ObjectContext) -> None: ...

        service = restate.VirtualObject("Bank", idempotency_retention=timedelta(days))
        service.handler()(charge)
        return restate.app([service])

    async def story(world: WorkerWorld) -> None:
        await world.cluster(default_num_partitions=1)
        shop = Shop(world, "workers", await world.connect(None))
        await shop.start(account(1), "v1")
        await shop.start(account(2), "v2")
        await shop.admin("PATCH", "/services/Bank", {"idempotency_retention": "7d"})
        await shop.processes[1].stop()
        await asyncio.sleep(40)
        await shop.start(account(2), "v2")
        assert await shop.by_hand() == {"Bank idempotency_retention": ("7d", "2d")}
        if rollback == "redeploy":
            await shop.operator.run(shop.operator.node.request("POST", "/Bank/ada/charge"))
            await shop.processes[2].stop()
            await shop.start(account(1), "v1")
            await asyncio.sleep(40)
        else:
            chosen = {"application": "shop", "version": "v1"}
            await shop.admin("POST", f"/workers/{rollback}", chosen)
        assert (await shop.admin("GET", "/services/Bank"))["idempotency_retention"] == "1d"

    run(story)


def test_a_value_that_is_set_after_the_removal_of_the_newer_version_stays() -> None:
    """Goal: its return with the same declaration changes nothing. How: remove v2 by hand."""

    async def story(world: WorkerWorld) -> None:
        await world.cluster(default_num_partitions=1)
        shop = Shop(world, "workers", await world.connect(None))
        await shop.start(bank(2), "v1")
        await shop.start(bank(2), "v2")
        newer = (await shop.admin("GET", "/services/Bank"))["deployment_id"]
        await shop.processes[1].stop()
        await asyncio.sleep(3)
        await shop.admin("DELETE", f"/deployments/{newer}?force=true")
        await shop.admin("PATCH", "/services/Bank", {"idempotency_retention": "7d"})
        await shop.start(bank(2), "v2")
        assert await shop.by_hand() == {"Bank idempotency_retention": ("7d", "2d")}

    run(story)


@pytest.mark.parametrize("cron", [None, "0 4 * * *"], ids=["deleted", "moved"])
def test_a_change_outlasts_a_simultaneous_write_of_its_schedule(cron, monkeypatch) -> None:
    """Goal: the operator's value applies. How: it comes between the controller's read and write."""

    def limited(concurrency: int | None) -> Any:
        async def nightly() -> None: ...

        jobs = Tasks("Jobs")
        jobs.task(cron="0 3 * * *", concurrency=concurrency)(nightly)
        return restate.app([jobs.service])

    write = DeclarationWriter._write

    async def late(*arguments: Any) -> Any:
        await asyncio.sleep(2)
        return await write(*arguments)

    async def story(world: WorkerWorld) -> None:
        await world.cluster(default_num_partitions=1)
        shop, path = Shop(world, "http", await world.connect(None)), "/schedules/tasks.Jobs.nightly"
        await shop.start(limited(None), "v1")
        monkeypatch.setattr(DeclarationWriter, "_write", late)
        await shop.start(limited(2), "v2")
        if cron is None:
            await shop.admin("DELETE", path)
        else:
            await shop.admin("PUT", path, await shop.admin("GET", path) | {"cron": cron})
        await asyncio.sleep(10)
        assert (await shop.schedules()).get("nightly", {}).get("cron") == cron

    run(story)


def with_bucket(world: WorkerWorld, monkeypatch) -> None:
    bucket, ports = SimBucket(world.loop.streams.stream("objects")), node_world.Ports

    def open_backup(url: str) -> Any:
        return bucket.mount(world._lives["node-1"]), url.rpartition("/")[2]

    monkeypatch.setattr(
        node_world, "Ports", lambda *a, **k: replace(ports(*a, **k), open_backup=open_backup)
    )
