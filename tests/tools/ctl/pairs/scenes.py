"""The clusters on which pairs of commands run, and the state that is compared afterwards."""

from __future__ import annotations

import asyncio
import json
import select
from contextlib import asynccontextmanager
from dataclasses import replace
from datetime import timedelta
from unittest.mock import patch

import msgspec
import restate

from restate_node.node.admin_services.schedules import schedule_control
from restate_node.node.serving.admin_api import _registry
from restate_node.protocol.versions import releases
from restate_node.roles.admin.sql.query_process import QUERY_PROGRAM, QUERY_VARIABLES
from restate_node.runtime.real.processes import RealCoprocess
from restate_node.runtime.simulated.objects import SimBucket
from restate_node.testing import bootstrap, machines
from restate_node.testing.cluster_handle import Cluster, ClusterOptions
from restate_node.types.execution.schedule_models import definition_in
from restate_node.types.execution.schema import CONNECTED
from restate_node.types.ids import Version
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import Role
from restate_node.types.options.backup import BackupOptions
from restate_node.types.options.node import NodeOptions
from restate_node.wire.logs import decode_logs
from restate_node.wire.metadata_keys import (
    LOGS_KEY,
    NODES_CONFIGURATION_KEY,
    PARTITION_TABLE_KEY,
    epoch_metadata_key,
)
from restate_node.wire.nodes import decode_nodes_configuration
from restate_node.wire.partitions import decode_epoch_metadata, decode_partition_table
from tests.tools.ctl.pairs.terminal import Run, Terminal
from tests.waiting import until

BUCKET = "s3://simulated/data"
SETTLE_S = 1.0
"""Virtual time in which the cluster applies what the commands have written."""


class Scene:
    """A running cluster. `names` has the values for the placeholders of command lines."""

    def __init__(self, cluster):
        self.cluster, self.machines = cluster, cluster._machines
        self.terminal, self.names = Terminal(self.machines), {}

    @property
    def node(self):
        return self.machines.by_name["n1"].node

    def start(self, line, **holds):
        """Begin a command. Returns its `Run` and its task."""
        for name, value in self.names.items():
            line = line.replace(f"<{name}>", value)
        run = Run(line, **holds)
        return run, asyncio.create_task(self.terminal.execute(run))

    async def do(self, *lines):
        for line in lines:
            run = await self.start(line)[1]
            assert run.error is None, f"{run.line}: {run.error}"

    async def stored(self, key, decode):
        return decode((await self.node.client.get(key)).data)

    async def epoch(self):
        return await self.stored(epoch_metadata_key(0), decode_epoch_metadata)

    async def placed(self):
        """Wait until the partition has moved."""

        async def has_moved():
            return (await self.epoch()).next is None

        await until(has_moved)

    async def state(self):
        """What the commands decide. It leaves out what the cluster changes by itself."""
        await asyncio.sleep(SETTLE_S)
        return await self.facts()


class Nodes(Scene):
    """N1 to N3 have all roles and keep two copies, so one of them may go. N4 may be removed: it is
    a drained worker and a metadata server without a vote.
    """

    ROLES = (*[tuple(Role)] * 3, (Role.WORKER, Role.METADATA_SERVER))

    async def prepare(self):
        nodes = await self.stored(NODES_CONFIGURATION_KEY, decode_nodes_configuration)
        self.names = {f"N{node.name[1]}": f"N{node.id}" for node in nodes.all_nodes()}
        await until(lambda: len(self.node.metadata_server.status().voters) == len(self.ROLES))
        await self.do(
            "metadata-server remove-node <N4>",
            "nodes set-worker-state --node <N4> --worker-state draining",
            "partitions placement set 0 --replicas <N1>,<N2>",
        )
        await self.placed()

    async def facts(self):
        nodes = await self.stored(NODES_CONFIGURATION_KEY, decode_nodes_configuration)
        logs = await self.stored(LOGS_KEY, decode_logs)
        table = await self.stored(PARTITION_TABLE_KEY, decode_partition_table)
        epoch = await self.epoch()
        is_frozen = epoch.placement_policy.is_frozen
        return {
            **{
                node.name: (node.storage_state.value, node.worker_state.value, str(node.location))
                for node in nodes.all_nodes()
            },
            "voters": sorted(self.node.metadata_server.status().voters),
            "hold": nodes.held_since_ms is not None,
            "logs": logs.configuration,
            "partitions": table.replication,
            "frozen on": is_frozen and sorted((epoch.next or epoch.current).replica_set),
            "leadership": epoch.leadership_policy,
        }


shop = restate.Service("Shop", idempotency_retention=timedelta(days=1))
cart = restate.VirtualObject("Cart")


@shop.handler()
async def order(ctx, item: str = ""):
    if item == "late":
        await ctx.awakeable()[1]


@cart.handler()
async def add(ctx):
    ctx.set("items", 1)


class Services(Scene):
    """Two admin nodes, two deployments, two versions of workers, a schedule, a rule, the state of
    an object, and an open, a paused and a completed invocation.
    """

    ROLES = (tuple(Role), (Role.ADMIN,))

    async def prepare(self):
        placed = await self.cluster.register(restate.app([shop, cart]))
        self.names = await self._invocations() | {"free": "http://app-3/"}
        for uri in ("http://app-2/", "http://app-3/"):
            self.cluster._parts.services.serve(uri, placed._service)
        await self.do('POST /deployments {"uri": "http://app-2/"}')
        self.names["old"], self.names["new"] = self.node.cache.schema.value.deployments
        await self.do(
            "schedules create nightly Shop/order --cron '0 3 * * *' --overlap allow",
            'PUT /limits/rules [{"pattern": "a", "limits": {"concurrency": 1}}]',
        )
        await _registry(self.node).edit(_with_versions)
        self.names["nightly"] = msgspec.json.encode((await self._schedules())[0]).decode()
        await asyncio.sleep(1)

    async def _invocations(self):
        items = {"open": "late", "paused": "late", "done": "early"}
        sent = {
            name: await self.cluster.send("Shop/order", item, idempotency_key=name)
            for name, item in items.items()
        }
        await self.cluster.call("Cart/a/add")
        await sent["paused"].pause()
        return {name: one.id for name, one in sent.items()}

    async def _schedules(self):
        page = await schedule_control(self.node, self.node.ports.stream()).page()
        return msgspec.to_builtins(page.schedules)

    async def facts(self):
        schema, names = self.node.cache.schema.value, {id: n for n, id in self.names.items()}
        columns = "id, status, completion_failure, pinned_deployment_id"
        rows = await self._query(f"select {columns} from sys_invocation")
        return {
            "deployments": sorted(
                (one.uri, sorted(one.additional_headers.items()))
                for one in schema.deployments.values()
            ),
            "services": {
                name: repr(replace(schema.service(name), revision=0))
                for name in schema.service_names()
            },
            "versions": [(a.current, a.history.is_pinned) for a in releases.applications(schema)],
            "schedules": [(definition_in(one), one["status"]) for one in await self._schedules()],
            "rules": await self._query("select pattern, concurrency from sys_rules order by 1"),
            "state": await self.cluster.state("Cart", "a"),
            "invocations": sorted(
                (
                    names.get(row["id"], "another"),
                    "open" if row["status"] in ("running", "suspended") else row["status"],
                    row.get("completion_failure") or "",
                    names.get(row.get("pinned_deployment_id"), "") if row["id"] in names else "",
                )
                for row in rows
            ),
        }

    async def _query(self, text):
        run = await self.start(f"POST /query {json.dumps({'query': text})}")[1]
        assert run.error is None, run.error
        return json.loads(run.document)["rows"]


def _with_versions(schema):
    """The registry with the versions v1 and v2 of an application, which has no services."""
    model, added = next(iter(schema.deployments.values())), {}
    for number in (1, 2):
        metadata = {
            releases.APPLICATION_KEY: "jobs",
            releases.VERSION_KEY: f"v{number}",
            releases.PROMOTION_KEY: str(number),
        }
        id = f"{model.id[:-2]}v{number}"
        uri = f"{CONNECTED}jobs/v{number}"
        added[id] = replace(model, id=id, uri=uri, metadata=metadata, services={})
    deployments = {**schema.deployments, **added}
    return replace(schema, version=Version(schema.version + 1), deployments=deployments)


class Stores(Scene):
    """Three nodes and one partition, with a log with records, snapshots and a backup."""

    ROLES = (tuple(Role),) * 3

    async def prepare(self):
        await self.cluster.register(restate.app([cart]))
        await self.cluster.call("Cart/a/add")
        await self.do("partitions placement set 0 --replicas N1,N2 --freeze test", "backup create")
        await self.placed()
        await self.cluster.settled()
        found = await self.node.running.log.bifrost.find_tail(0)
        self.names = {"tail": str(found.tail.lsn)}

    async def facts(self):
        """Nothing that these commands do may change the data."""
        await self.cluster.call("Cart/b/add")
        return {key: await self.cluster.state("Cart", key) for key in "ab"}


class _QueryProcess(RealCoprocess):
    """The real SQL engine, which the copies of a scene share. Virtual time waits for it."""

    is_alive = True

    def __init__(self):
        super().__init__(QUERY_PROGRAM, QUERY_VARIABLES)
        self._socket.setblocking(True)

    async def send(self, data):
        self._socket.sendall(data)

    async def receive(self, count):
        data = b""
        while len(data) < count:
            while not select.select([self._socket], [], [], 0.01)[0]:  # noqa: ASYNC110
                await asyncio.sleep(0)
            part = self._socket.recv(count - len(data))
            assert part, "the query process has ended"
            data += part
        return data

    async def close(self):
        """It ends with its standard input."""


@asynccontextmanager
async def running(kind):
    """A prepared scene of that class, on the simulator's loop."""
    loop = asyncio.get_running_loop()
    bucket = SimBucket(loop.streams.stream("objects"))

    def options(_nodes, partitions, changes):
        found = machines.node_options(len(kind.ROLES), partitions, changes)
        if kind is Services:
            single = ReplicationProperty.of_nodes(1)
            found = [replace(one, default_replication=single) for one in found]
        # The nodes start one after another, so the founder must not wait for the others.
        alone = replace(found[0].metadata_client, addresses=(found[0].advertised_address,))
        found[0] = replace(found[0], metadata_client=alone)
        return [replace(one, roles=roles) for one, roles in zip(found, kind.ROLES, strict=True)]

    def ports(self, machine, incarnation, options):
        objects = bucket.mount(incarnation)
        return replace(
            plain_ports(self, machine, incarnation, options),
            objects=objects if kind is Stores else None,
            open_backup=lambda _: (objects, "backup"),
            start_query_process=_QueryProcess,
        )

    async def start_all(cluster):
        for name in cluster.nodes:
            cluster._machines.start(name)
            await until(lambda name=name: cluster._machines.find(name).is_ready)
        await until(lambda: cluster._machines.leader_of(0) is not None)

    plain_ports, changes = machines.Machines._ports, NodeOptions()
    if kind is Stores:
        snapshots = replace(changes.worker.snapshots, destination=BUCKET)
        worker = replace(changes.worker, snapshots=snapshots)
        changes = replace(changes, worker=worker, backup=BackupOptions(destination=BUCKET))
    with (
        patch.object(bootstrap, "node_options", options),
        patch.object(machines.Machines, "_ports", ports),
        patch.object(Cluster, "start_all", start_all),
        patch.object(bootstrap.VirtualTime, "run", _never),
    ):
        async with bootstrap.started((), ClusterOptions(1, 1, changes), 0) as cluster:
            scene = kind(cluster)
            with scene.terminal.installed():
                await scene.prepare()
                yield scene


async def _never(*_):
    """In place of the fixture's jumps in time, which would skip a command's pauses."""
