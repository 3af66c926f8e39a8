"""The front: which protocol gets a connection, and what happens to those that show none."""

import asyncio
import errno
import http.client
import resource
import socket
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import grpc
import pytest
import structlog
import uvloop
from google.protobuf.empty_pb2 import Empty

from restate_node.runtime.real.control_plane.handlers import HttpReply, UnaryHandler
from restate_node.runtime.real.control_plane.server import ControlPlane
from restate_node.runtime.real.sockets import listener
from restate_node.runtime.real.sockets.listen_address import BindError, ListenAddress, free_port
from restate_node.runtime.real.sockets.port_multiplexer import (
    FRAME_MAGIC,
    MultiplexerOptions,
    PortMultiplexer,
)
from restate_node.wire.pb import node_ctl_svc_pb2
from restate_node.wire.pb.methods import NodeCtlSvc
from tests.waiting import WAIT_S_MAX, until

LOCAL = ListenAddress("127.0.0.1", 0)
NODE = "restate.node_ctl_svc.NodeCtlSvc"


class Echo(asyncio.Protocol):
    """A data plane that sends back what it gets, in capitals."""

    def __init__(self, transport: asyncio.Transport, head: bytes) -> None:
        self.transport = transport
        self.data_received(head)

    def data_received(self, data: bytes) -> None:
        self.transport.write(data.upper())


@pytest.fixture(params=[asyncio.new_event_loop, uvloop.new_event_loop], ids=["asyncio", "uvloop"])
def runner(request: pytest.FixtureRequest) -> Iterator[asyncio.Runner]:
    """Both loops that a node may run on."""
    with asyncio.Runner(loop_factory=request.param) as made:
        yield made


@asynccontextmanager
async def running(*services: PortMultiplexer | ControlPlane) -> AsyncIterator[None]:
    tasks = [asyncio.create_task(service.run()) for service in services]
    try:
        for service in services:
            await service.started.wait()
        yield
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


async def connect(
    multiplexer: PortMultiplexer,
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    return await asyncio.open_connection(multiplexer.bound.host, multiplexer.bound.port)


async def read_all(reader: asyncio.StreamReader) -> bytes:
    """Read until the peer closes or resets the connection."""
    with suppress(ConnectionResetError):
        return await asyncio.wait_for(reader.read(), WAIT_S_MAX)
    return b""


def control_plane(path: Path) -> ControlPlane:
    async def ident(_: Empty) -> node_ctl_svc_pb2.IdentResponse:
        return node_ctl_svc_pb2.IdentResponse(cluster_name="test")

    async def health() -> HttpReply:
        return HttpReply(200, "application/json", b"{}")

    return ControlPlane([UnaryHandler(NodeCtlSvc.GetIdent, ident)], {"/health": health}, path)


def test_frames_go_to_the_data_plane(runner: asyncio.Runner) -> None:
    """Goal: no byte is lost or doubled in the switch. How: the magic whole and in parts."""

    async def scenario() -> None:
        multiplexer = PortMultiplexer(LOCAL, Echo, Echo)
        async with running(multiplexer):
            for parts in ([FRAME_MAGIC + b"hello"], [b"R", b"S", b"TNhel", b"lo"]):
                reader, writer = await connect(multiplexer)
                for part in parts:
                    writer.write(part)
                    await asyncio.sleep(0)
                assert await asyncio.wait_for(reader.readexactly(9), WAIT_S_MAX) == b"RSTNHELLO"
                writer.write(b" again")
                assert await asyncio.wait_for(reader.readexactly(6), WAIT_S_MAX) == b" AGAIN"
                writer.close()
                await writer.wait_closed()
            assert multiplexer.unidentified_count == 0

    runner.run(scenario())


def test_http_goes_to_the_control_plane(runner: asyncio.Runner, tmp_path: Path) -> None:
    """Goal: HTTP/1.1 and gRPC on the node's port. How: http.client and grpcio at once."""

    def get_health(port: int) -> tuple[int, bytes]:
        client = http.client.HTTPConnection("127.0.0.1", port, timeout=WAIT_S_MAX)
        client.request("GET", "/health")
        response = client.getresponse()
        answer = (response.status, response.read())
        client.close()
        return answer

    async def scenario() -> None:
        pages = control_plane(tmp_path / "fabric.sock")
        multiplexer = PortMultiplexer(LOCAL, Echo, pages.accept)
        async with running(pages, multiplexer):
            answers = await asyncio.gather(
                *(asyncio.to_thread(get_health, multiplexer.bound.port) for _ in range(3))
            )
            assert answers == [(200, b"{}")] * 3

    runner.run(scenario())


async def test_grpc_goes_to_the_control_plane(tmp_path: Path) -> None:
    """Goal: as above. How: grpcio's client on the node's port."""
    services = control_plane(tmp_path / "fabric.sock")
    multiplexer = PortMultiplexer(LOCAL, Echo, services.accept)
    async with running(services, multiplexer):
        async with grpc.aio.insecure_channel(str(multiplexer.bound)) as channel:
            answer = await channel.unary_unary(f"/{NODE}/GetIdent")(b"", timeout=WAIT_S_MAX)
            assert services.connection_count == 1
        assert node_ctl_svc_pb2.IdentResponse.FromString(answer).cluster_name == "test"


def test_those_who_come_at_once_are_let_in_at_once(runner: asyncio.Runner) -> None:
    """Goal: a loaded node, whose turns take long, lets a crowd in. How: count turns."""

    async def scenario() -> None:
        multiplexer = PortMultiplexer(LOCAL, Echo, Echo)
        async with running(multiplexer):
            address = (multiplexer.bound.host, multiplexer.bound.port)
            crowd = [socket.create_connection(address, timeout=WAIT_S_MAX) for _ in range(100)]
            turns = 0
            while multiplexer.unidentified_count < len(crowd):
                await asyncio.sleep(0)
                turns += 1
                assert turns < 20
            for connection in crowd:
                connection.close()

    runner.run(scenario())


def test_out_of_descriptors(runner: asyncio.Runner, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: excess clients wait, and the loop does not spin. How: a limit of open files."""

    async def scenario() -> None:
        monkeypatch.setattr(listener, "PAUSE_S", 0.01)
        multiplexer = PortMultiplexer(LOCAL, Echo, Echo)
        async with running(multiplexer):
            soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
            late = socket.socket()
            resource.setrlimit(resource.RLIMIT_NOFILE, (late.fileno() + 1, hard))
            try:
                with structlog.testing.capture_logs() as logs:
                    late.connect((multiplexer.bound.host, multiplexer.bound.port))
                    await until(lambda: len(logs) > 0)
                assert "ulimit -n" in logs[0]["event"]
                assert multiplexer.unidentified_count == 0
            finally:
                resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
            await until(lambda: multiplexer.unidentified_count == 1)
            late.close()

    runner.run(scenario())


def test_silent_connections_are_closed(runner: asyncio.Runner) -> None:
    """Goal: a half-open connection costs nothing for long. How: send nothing, or 3 bytes."""

    async def scenario() -> None:
        options = MultiplexerOptions(identify_timeout_ms=20)
        multiplexer = PortMultiplexer(LOCAL, Echo, Echo, options)
        async with running(multiplexer):
            for part in (b"", b"RST"):
                reader, writer = await connect(multiplexer)
                writer.write(part)
                assert await read_all(reader) == b""
                writer.close()
            assert multiplexer.unidentified_count == 0

    runner.run(scenario())


def test_silent_connections_give_their_places(runner: asyncio.Runner) -> None:
    """Goal: silent connections are limited, and block no others. How: two places, three silent
    peers; the first is closed, the last is served.
    """

    async def scenario() -> None:
        multiplexer = PortMultiplexer(LOCAL, Echo, Echo, MultiplexerOptions(unidentified_max=2))
        async with running(multiplexer):
            peers = [await connect(multiplexer) for _ in range(3)]
            assert await read_all(peers[0][0]) == b""
            assert multiplexer.unidentified_count == 2
            for reader, writer in peers[1:]:
                writer.write(FRAME_MAGIC)
                assert await asyncio.wait_for(reader.readexactly(4), WAIT_S_MAX) == FRAME_MAGIC
            for _, writer in peers:
                writer.close()

    runner.run(scenario())


async def test_an_acceptor_that_fails_costs_one_connection() -> None:
    """Goal: the front survives a bug behind it. How: an acceptor that raises."""

    def refuse(_transport: asyncio.Transport, _head: bytes) -> asyncio.BaseProtocol:
        raise RuntimeError("a mistake")

    multiplexer = PortMultiplexer(LOCAL, Echo, refuse)
    async with running(multiplexer):
        with structlog.testing.capture_logs() as logs:
            reader, writer = await connect(multiplexer)
            writer.write(b"GET / HTTP/1.1\r\n\r\n")
            assert await read_all(reader) == b""
            writer.close()
        assert [log["log_level"] for log in logs] == ["error"]
        reader, writer = await connect(multiplexer)
        writer.write(FRAME_MAGIC)
        assert await asyncio.wait_for(reader.readexactly(4), WAIT_S_MAX) == FRAME_MAGIC
        writer.close()


def test_a_used_port_is_explained(runner: asyncio.Runner) -> None:
    """Goal: the operator knows which address and what to do. How: bind twice."""

    async def scenario() -> None:
        with socket.socket() as taken:
            taken.bind(("127.0.0.1", 0))
            taken.listen()
            port = taken.getsockname()[1]
            multiplexer = PortMultiplexer(ListenAddress("127.0.0.1", port), Echo, Echo)
            with pytest.raises(BindError) as caught:
                await multiplexer.run()
        text = str(caught.value)
        assert f"127.0.0.1:{port}" in text
        assert "set another bind-address or bind-port" in text
        assert "\n" not in text
        assert isinstance(caught.value.__cause__, OSError)
        assert caught.value.__cause__.errno == errno.EADDRINUSE

    runner.run(scenario())


@pytest.mark.parametrize(
    ("address", "text"),
    [
        (ListenAddress("0.0.0.0", 5122), "0.0.0.0:5122"),
        (ListenAddress("::1", 5122), "[::1]:5122"),
    ],
)
def test_addresses_as_text(address: ListenAddress, text: str) -> None:
    """Goal: addresses read as operators write them. How: table."""
    assert str(address) == text


def test_free_ports_differ_and_can_be_bound() -> None:
    """Goal: two listeners never get the same port. How: so many ports that the system would
    repeat some if they were not reserved."""
    ports = [free_port("127.0.0.1") for _ in range(500)]
    assert len(set(ports)) == len(ports)
    socket.create_server(("127.0.0.1", ports[0])).close()
