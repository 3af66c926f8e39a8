"""The implementations for the contract tests.

Each port has a list of context managers, one per implementation. The parameter of a test names one
of them. A new implementation is one more line in the list.
"""

from __future__ import annotations

import asyncio
import os
import random
import shutil
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from copy import deepcopy
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Literal, TypeAlias, cast
from unittest.mock import patch

import pytest

from restate_node.runtime.ports import Clock, Disk, FrameLimits, ObjectStore, Transport
from restate_node.runtime.real.clock import RealClock
from restate_node.runtime.real.disk import RealDisk
from restate_node.runtime.real.objects.capability_probe import ProbingObjectStore
from restate_node.runtime.real.objects.clouds import open_cloud
from restate_node.runtime.real.objects.file import FileObjectStore
from restate_node.runtime.real.objects.s3 import S3ObjectStore
from restate_node.runtime.real.sockets.certificates import CertificateStore
from restate_node.runtime.real.sockets.data_plane import DataPlane, DataPlaneOptions
from restate_node.runtime.real.sockets.tls import ClientTls
from restate_node.runtime.simulated.disk import SimDisk
from restate_node.runtime.simulated.hosts import Incarnation, SimClock
from restate_node.runtime.simulated.network import SimNetwork
from restate_node.runtime.simulated.objects import ObjectOptions, ObjectStoreQuirks, SimBucket
from restate_node.runtime.simulated.volume import SimVolume
from restate_node.types.options.snapshots import SnapshotOptions
from restate_node.types.options.tls import TlsOptions
from tests.runtime.authority import Authority
from tests.runtime.contracts.cloud_services import azurite, create_container, google_service
from tests.runtime.contracts.habit_service import HabitService
from tests.runtime.contracts.s3_servers import SERVERS, s3_server
from tests.runtime.contracts.s3_service import OPTIONS, create_bucket, s3_service

ZEROS = 5000
"""Smaller than the data that a test writes after its last sync."""
FRAME_LIMITS = FrameLimits(frame_bytes_max=2 * 1024 * 1024, first_frame_bytes_max=1024)


@dataclass(frozen=True, slots=True)
class Link:
    """Two connected transports: `server` listens at `address`."""

    client: Transport
    server: Transport
    address: str
    absent: str
    """An address without a listener."""


@dataclass(frozen=True, slots=True)
class Machine:
    """A disk that can be opened again, as by a new process."""

    disk: Disk
    reopened: Callable[[], Disk]
    fail_power: Callable[[str, str], None]
    """Copy an open store to another path, in the state that a power failure would leave."""


class _Listener(asyncio.Protocol):
    """Works like the front listener, but without the choice of a protocol: the first bytes go to
    the connection.
    """

    def __init__(self, plane: DataPlane) -> None:
        self._plane = plane

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport

    def data_received(self, data: bytes) -> None:
        self._plane.accept_connection(self._transport, data)  # type: ignore[arg-type]


@asynccontextmanager
async def tcp_link(directory: Path) -> AsyncIterator[Link]:
    server = DataPlane(DataPlaneOptions(frames=FRAME_LIMITS))
    loop = asyncio.get_running_loop()
    listening = await loop.create_server(lambda: _Listener(server), "127.0.0.1", 0)
    port = listening.sockets[0].getsockname()[1]
    client = DataPlane(DataPlaneOptions(frames=FRAME_LIMITS))
    try:
        yield Link(client, server, f"http://127.0.0.1:{port}/", "127.0.0.1:1")
    finally:
        listening.close()


@asynccontextmanager
async def tls_link(directory: Path) -> AsyncIterator[Link]:
    authority = Authority(directory)
    certificate, key = authority.sign("node")
    found = CertificateStore(
        TlsOptions(cert_file=certificate, key_file=key, ca_files=(str(authority.file),))
    ).newest
    server = DataPlane(DataPlaneOptions(frames=FRAME_LIMITS))
    loop = asyncio.get_running_loop()
    listening = await loop.create_server(
        lambda: _Listener(server), "127.0.0.1", 0, ssl=found.for_nodes
    )
    port = listening.sockets[0].getsockname()[1]
    calls = ClientTls(lambda: found.calling, is_required=False, are_allowed=lambda _: True)
    client = DataPlane(DataPlaneOptions(frames=FRAME_LIMITS), calls)
    try:
        yield Link(client, server, f"https://127.0.0.1:{port}/", "https://127.0.0.1:1")
    finally:
        listening.close()


@asynccontextmanager
async def unix_link(directory: Path) -> AsyncIterator[Link]:
    server = DataPlane(DataPlaneOptions(frames=FRAME_LIMITS))
    path = directory / "s"
    loop = asyncio.get_running_loop()
    listening = await loop.create_unix_server(lambda: _Listener(server), path)
    client = DataPlane(DataPlaneOptions(frames=FRAME_LIMITS))
    try:
        yield Link(client, server, f"unix:{path}", f"unix:{directory}/none")
    finally:
        listening.close()


@asynccontextmanager
async def simulated_link(directory: Path) -> AsyncIterator[Link]:
    network = SimNetwork(asyncio.get_running_loop(), random.Random(1))
    address = "http://node-2:5122/"
    client = network.transport(Incarnation("node-1", 1), "http://node-1:5122/", FRAME_LIMITS)
    server = network.transport(Incarnation("node-2", 1), address, FRAME_LIMITS)
    yield Link(client, server, address, "http://absent:5122/")


@asynccontextmanager
async def real_machine(directory: Path) -> AsyncIterator[Machine]:
    base = directory / "node"

    def fail_power(path: str, left: str) -> None:
        """The end of the log is filled with zeros."""
        shutil.copytree(base / path, base / left)
        for log in (base / left).glob("*.log"):
            content = log.read_bytes()
            log.write_bytes(content[:-ZEROS] + bytes(min(ZEROS, len(content))))

    yield Machine(RealDisk(base), lambda: RealDisk(base), fail_power)


@asynccontextmanager
async def simulated_machine(directory: Path) -> AsyncIterator[Machine]:
    volume, process = SimVolume("node-1", random.Random(1)), Incarnation("node-1", 1)

    def fail_power(path: str, left: str) -> None:
        image = volume.stores[left] = deepcopy(replace(volume.stores[path], owner=None))
        volume.released(left, image)

    yield Machine(SimDisk(volume, process), lambda: SimDisk(volume, process), fail_power)


@asynccontextmanager
async def simulated_clock(directory: Path) -> AsyncIterator[Clock]:
    yield SimClock(asyncio.get_running_loop())


@asynccontextmanager
async def real_clock(directory: Path) -> AsyncIterator[Clock]:
    yield RealClock()


@dataclass(frozen=True, slots=True)
class Bucket:
    """One bucket, as two processes see it."""

    objects: ObjectStore
    others: ObjectStore


@asynccontextmanager
async def directory_bucket(directory: Path) -> AsyncIterator[Bucket]:
    objects, others = FileObjectStore(directory), FileObjectStore(directory)
    try:
        yield Bucket(objects, others)
    finally:
        await objects.close()
        await others.close()


@asynccontextmanager
async def s3_bucket(directory: Path) -> AsyncIterator[Bucket]:
    with s3_service() as options:
        name = "bucket"
        await create_bucket(name, options)
        objects, others = (S3ObjectStore(name, options, random.Random(n)) for n in (1, 2))
        try:
            yield Bucket(objects, others)
        finally:
            await objects.close()
            await others.close()


def cloud_bucket(scheme: str, name: str, config: dict[str, Any]) -> Bucket:
    with patch.dict(os.environ, AZURE_ALLOW_HTTP="true", GOOGLE_ALLOW_HTTP="true"):
        return Bucket(*(open_cloud(scheme, name, OPTIONS, **config) for _ in "ab"))


@asynccontextmanager
async def google_bucket(directory: Path) -> AsyncIterator[Bucket]:
    with google_service("contract") as config:
        yield cloud_bucket("gs", "contract", config)


@pytest.fixture(scope="session")
def azure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Any]]:
    with azurite(tmp_path_factory.mktemp("azurite")) as config:
        yield config


@asynccontextmanager
async def azure_bucket(config: dict[str, Any]) -> AsyncIterator[Bucket]:
    name = f"contract-{uuid.uuid4().hex}"
    await asyncio.to_thread(create_container, name, config)
    yield cloud_bucket("az", name, config)


@asynccontextmanager
async def simulated_bucket(directory: Path) -> AsyncIterator[Bucket]:
    bucket = SimBucket(random.Random(1), ObjectOptions(request_seconds_mean=0.0001))
    yield Bucket(*(bucket.mount(Incarnation(f"node-{n}", 1)) for n in (1, 2)))


Client: TypeAlias = Literal["simulated", "s3", "gs"]
QUIRKS = {
    "unordered": ObjectStoreQuirks(lists_unordered=True),
    "bare_etags": ObjectStoreQuirks(wants_bare_etags=True),
    "slow_link": ObjectStoreQuirks(link_bytes_per_second=200_000_000),
}
"""Those under which every promise holds. `test_object_habits` has the others."""


@asynccontextmanager
async def checked_bucket(objects: ObjectStore, others: ObjectStore) -> AsyncIterator[Bucket]:
    try:
        yield Bucket(ProbingObjectStore(objects, ""), ProbingObjectStore(others, ""))
    finally:
        await objects.close()
        await others.close()


@asynccontextmanager
async def habit_bucket(client: Client, service: HabitService) -> AsyncIterator[Bucket]:
    if client == "simulated":
        yield Bucket(*(service.bucket.mount(Incarnation(f"node-{n}", 1)) for n in (1, 2)))
        return
    async with service.serving() as url:
        if client == "s3":
            options = replace(OPTIONS, aws_endpoint_url=url)
            bare = Bucket(*(S3ObjectStore("b", options, random.Random(n)) for n in (1, 2)))
        else:
            bare = cloud_bucket("gs", "b", {"base_url": url, "bearer_token": "made-up"})
        async with checked_bucket(bare.objects, bare.others) as opened:
            yield opened


@pytest.fixture(scope="session")
def minio(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SnapshotOptions]:
    with s3_server("minio", tmp_path_factory.mktemp("minio")) as access:
        yield access


@pytest.fixture(scope="session")
def weed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SnapshotOptions]:
    with s3_server("weed", tmp_path_factory.mktemp("weed")) as access:
        yield access


@asynccontextmanager
async def server_bucket(access: SnapshotOptions) -> AsyncIterator[Bucket]:
    name = f"contract-{uuid.uuid4().hex}"
    await create_bucket(name, access)
    stores = (S3ObjectStore(name, access, random.Random(n)) for n in (1, 2))
    async with checked_bucket(*stores) as opened:
        yield opened


LINKS: list[Callable[[Path], AbstractAsyncContextManager[Link]]] = [
    tcp_link,
    tls_link,
    unix_link,
    simulated_link,
]
MACHINES: list[Callable[[Path], AbstractAsyncContextManager[Machine]]] = [
    real_machine,
    simulated_machine,
]
BUCKETS: list[Callable[[Path], AbstractAsyncContextManager[Bucket]]] = [
    directory_bucket,
    simulated_bucket,
]
CLOCKS: list[Callable[[Path], AbstractAsyncContextManager[Clock]]] = [real_clock, simulated_clock]


@pytest.fixture(params=LINKS, ids=lambda opened: opened.__name__)
async def link(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Link]:
    async with request.param(tmp_path) as opened:
        yield opened


@pytest.fixture(params=MACHINES, ids=lambda opened: opened.__name__)
async def machine(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Machine]:
    async with request.param(tmp_path) as opened:
        yield opened


@pytest.fixture(
    params=[
        *BUCKETS,
        # The service starts slowly: half a second per test.
        pytest.param(s3_bucket, marks=pytest.mark.slow),
        pytest.param(google_bucket, marks=pytest.mark.slow),
        pytest.param(azure_bucket, marks=pytest.mark.slow),
        *(f"simulated-{habit}" for habit in QUIRKS),
        *(
            pytest.param(name, marks=pytest.mark.slow)
            for name in (*SERVERS, *(f"{kind}-{one}" for kind in ("s3", "gs") for one in QUIRKS))
        ),
    ],
    ids=lambda opened: getattr(opened, "__name__", opened),
)
def opening(request: pytest.FixtureRequest, tmp_path: Path) -> AbstractAsyncContextManager[Bucket]:
    """Not asynchronous, because the fixtures that start servers block."""
    if request.param in SERVERS:
        return server_bucket(request.getfixturevalue(request.param))
    if isinstance(request.param, str):
        client, habit = request.param.split("-")
        service = HabitService()
        service.bucket.quirks = QUIRKS[habit]
        return habit_bucket(cast("Client", client), service)
    return request.param(
        request.getfixturevalue("azure") if request.param is azure_bucket else tmp_path
    )


@pytest.fixture
async def bucket(opening: AbstractAsyncContextManager[Bucket]) -> AsyncIterator[Bucket]:
    async with opening as opened:
        yield opened


@pytest.fixture(params=CLOCKS, ids=lambda opened: opened.__name__)
async def clock(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Clock]:
    async with request.param(tmp_path) as opened:
        yield opened
