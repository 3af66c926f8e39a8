"""Finding a cluster: newest metadata, dead addresses, other services, one call on many nodes."""

from __future__ import annotations

import asyncio
import random
import threading
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import grpc
import pytest
from google.protobuf.empty_pb2 import Empty

from restate_node.tools.ctl.client import connection
from restate_node.tools.ctl.client.address import parse_address, parse_addresses
from restate_node.tools.ctl.client.connection import NOT_PROVISIONED, ClusterClient
from restate_node.tools.ctl.client.failures import CallsFailed
from restate_node.tools.ctl.client.node_client import NOT_A_NODE, Timeouts
from restate_node.tools.ctl.errors import CallFailed, CtlError, NotProvisioned
from restate_node.types.ids import PlainNodeId
from restate_node.types.nodes import Role
from restate_node.wire.pb import common_pb2
from restate_node.wire.pb.metadata_proxy_svc_pb2 import GetRequest, GetResponse
from restate_node.wire.pb.methods import MetadataProxySvc, NodeCtlSvc
from tests.ports import free_ports
from tests.tools.ctl.ctl_fake_node import FakeNode, Refusal, members, one_log
from tests.waiting import WAIT_S_MAX, until

PATIENT = Timeouts(connect_ms=30_000, request_ms=30_000)


def dead_address() -> str:
    """An address that refuses connections."""
    return f"http://127.0.0.1:{free_ports(1)[0]}/"


def cluster(*addresses: str, single: bool = False, timeouts: Timeouts = PATIENT) -> ClusterClient:
    """A cluster with a fixed order of choices."""
    return ClusterClient(
        parse_addresses(list(addresses)), timeouts, single=single, rng=random.Random(0)
    )


@asynccontextmanager
async def raw_server(reply: bytes | None) -> AsyncIterator[str]:
    """A server that is not gRPC: it answers anything with `reply`, or says nothing at all."""
    open_connections: list[asyncio.StreamWriter] = []

    async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        open_connections.append(writer)
        if reply is not None and await reader.read(1):
            writer.write(reply)
            await writer.drain()
            writer.close()

    server = await asyncio.start_server(handle, "127.0.0.1", 0)
    try:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
    finally:
        server.close()
        for writer in open_connections:
            writer.close()


async def test_the_newest_nodes_configuration_wins_and_dead_addresses_do_no_harm() -> None:
    """Goal: any list of addresses leads to the newest nodes. How: dead, old and new together."""
    async with FakeNode(1) as old, FakeNode(2) as new:
        old.knows(members(3, old.address))
        new.knows(members(5, old.address, new.address))
        async with cluster(dead_address(), old.address, new.address) as found:
            configuration = await found.nodes_configuration()
            again = await found.nodes_configuration()
    assert configuration.version == 5
    assert again is configuration
    assert old.calls == {"GetIdent": 1}
    assert new.calls == {"GetIdent": 1, "GetMetadata": 1}


async def test_an_older_copy_is_better_than_none() -> None:
    """Goal: a node that cannot serve its object does not stop us. How: the newest one fails."""
    async with FakeNode(1) as old, FakeNode(2) as broken:
        old.knows(members(3, old.address, broken.address))
        broken.knows()
        broken.ident.nodes_config_version = 9
        async with cluster(old.address, broken.address) as found:
            assert (await found.nodes_configuration()).version == 3


async def test_nobody_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: each address with its reason. How: two dead addresses, and a clock that leaps."""
    monkeypatch.setattr(connection, "time", SimpleNamespace(monotonic=count(step=20).__next__))
    first, second = dead_address(), dead_address()
    async with cluster(first, second) as found:
        with pytest.raises(CtlError) as caught:
            await found.nodes_configuration()
    message = str(caught.value)
    assert f"{first}: unavailable: connection refused" in message
    assert f"{second}: unavailable: connection refused" in message
    assert "\n" not in message


async def test_a_node_that_does_not_listen_yet_is_asked_again() -> None:
    """Goal: a command may follow the start of a node at once. How: the node starts after the first
    attempt was refused.
    """
    address = dead_address()
    async with cluster(address) as found:
        with pytest.raises(CallFailed, match="connection refused"):
            await found.call(found.node_client(found.addresses[0]), NodeCtlSvc.GetIdent, Empty())
        async with FakeNode(1, listen=address.removeprefix("http://").rstrip("/")) as node:
            node.knows(members(3, address))
            assert (await found.nodes_configuration()).version == 3


async def test_a_node_that_has_just_started_is_asked_again() -> None:
    """Goal: as above, for a node that listens but has not joined. How: it joins when asked."""
    async with FakeNode(1) as node, cluster(node.address) as found:
        node.ident.age_s = 0
        asked = asyncio.create_task(found.nodes_configuration())
        await until(lambda: node.calls["GetIdent"])
        node.knows(members(3, node.address))
        assert (await asked).version == 3


async def test_not_provisioned_yet() -> None:
    """Goal: the error suggests provisioning and names the node. How: a node without a cluster."""
    async with FakeNode(None) as fresh, cluster(fresh.address) as found:
        with pytest.raises(NotProvisioned, match="restatectl provision") as caught:
            await found.nodes_configuration()
        assert str(caught.value) == NOT_PROVISIONED
        assert [str(a.node_client.address) for a in found.direct_answers()] == [fresh.address]


async def test_nodes_that_are_not_alive_are_passed_over() -> None:
    """Goal: a node that is not alive may have stale metadata. How: ask one that shuts down."""
    async with FakeNode(1) as starting, cluster(starting.address) as found:
        starting.knows(members(3, starting.address))
        starting.ident.status = common_pb2.SHUTTING_DOWN
        with pytest.raises(NotProvisioned, match="is shutting down"):
            await found.nodes_configuration()
    assert starting.calls == {"GetIdent": 1}


async def test_logs_come_from_the_nodes_not_from_the_address() -> None:
    """Goal: the newest logs of a majority. How: N1 is given and old, N2 is new, N3 is dead."""
    async with FakeNode(1) as first, FakeNode(2) as second:
        nodes = members(3, first.address, second.address, dead_address())
        first.knows(nodes, one_log(4))
        second.knows(nodes, one_log(7))
        async with cluster(first.address) as found:
            assert (await found.logs()).version == 7
        async with cluster(first.address, single=True) as alone:
            assert (await alone.logs()).version == 4
    assert second.calls == {"GetIdent": 1, "GetMetadata": 1}


async def test_a_silent_node_does_not_hold_up_the_majority(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Goal: one black hole of three costs little. How: it would last a minute, we give it 20 ms."""
    monkeypatch.setattr(connection, "STRAGGLER_TIMEOUT_MS", 20)
    async with FakeNode(1) as first, FakeNode(2) as second, raw_server(None) as silent:
        nodes = members(3, first.address, second.address, silent)
        first.knows(nodes, one_log(4))
        second.knows(nodes, one_log(5))
        async with cluster(first.address, timeouts=Timeouts(60_000, 60_000)) as found:
            async with asyncio.timeout(30):
                assert (await found.logs()).version == 5


async def test_unreadable_metadata_names_the_node() -> None:
    """Goal: garbage is an error of that node, not a trace. How: an unknown codec byte."""
    async with FakeNode(1) as node, cluster(node.address) as found:
        node.knows(members(3, node.address))
        node.blobs[common_pb2.NODES_CONFIGURATION] = b"\x09nonsense"
        with pytest.raises(CtlError, match=r"sent an unreadable object: .*codec 9"):
            await found.nodes_configuration()


async def test_an_address_that_worked_is_used_for_its_node() -> None:
    """Goal: operators behind a port mapping. How: N1 advertises an address without a listener."""
    async with FakeNode(1) as node, cluster(node.address) as found:
        node.knows(members(3, dead_address()), one_log(2))
        assert (await found.logs()).version == 2
        member = (await found.nodes_configuration()).node(PlainNodeId(1))
        assert member is not None
        assert str(found.client_for(member).address) == node.address


async def test_unix_sockets(tmp_path: Path) -> None:
    """Goal: `-s unix:<path>`. How: a node that listens on a socket only."""
    listen = f"unix:{tmp_path}/fabric.sock"
    async with FakeNode(1, listen=listen) as node, cluster(listen) as found:
        node.knows(members(3, dead_address()))
        assert (await found.nodes_configuration()).version == 3


@pytest.mark.parametrize(
    ("reply", "reason"),
    [
        (b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n", NOT_A_NODE),
        (None, "unavailable: no connection within 150 ms"),
    ],
)
async def test_other_servers_are_recognised(reply: bytes | None, reason: str) -> None:
    """Goal: a wrong port says so. How: a web server, and a server that never speaks."""
    timeouts = PATIENT if reply else Timeouts(connect_ms=150)
    async with raw_server(reply) as address, cluster(address, timeouts=timeouts) as found:
        with pytest.raises(CtlError) as caught:
            await found.nodes_configuration()
    assert f"{address}: {reason}" in str(caught.value)


async def test_another_grpc_service_is_recognised() -> None:
    """Goal: gRPC alone does not make a node. How: a server without our methods."""
    server = grpc.server(ThreadPoolExecutor(max_workers=1))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    async with cluster(f"127.0.0.1:{port}") as found:
        with pytest.raises(CtlError, match="no Restate node answers there"):
            await found.nodes_configuration()
    server.stop(grace=0).wait()


async def test_slow_nodes_run_into_the_request_timeout() -> None:
    """Goal: nothing hangs. How: a call that never ends, with 50 ms for it."""
    over = threading.Event()

    def wait(_request: GetRequest) -> GetResponse:
        over.wait(timeout=WAIT_S_MAX)
        return GetResponse()

    node = FakeNode(1)
    node.on(MetadataProxySvc.Get, wait)
    async with node, cluster(node.address, timeouts=Timeouts(30_000, 50)) as found:
        node_client = found.node_client(parse_address(node.address))
        with pytest.raises(CallFailed, match="no answer within 50 ms") as caught:
            await found.call(node_client, MetadataProxySvc.Get, GetRequest(key="x"))
        assert caught.value.unreachable
        over.set()


def keyed_nodes(*refusals: grpc.StatusCode | None) -> list[FakeNode]:
    """Nodes whose Get answers, or fails with a status."""
    nodes: list[FakeNode] = []
    for number, refusal in enumerate(refusals, start=1):

        def answer(_request: GetRequest, code: grpc.StatusCode | None = refusal):
            if code is not None:
                raise Refusal(code, "said no")
            return GetResponse(value={"version": {"value": 7}})

        node = FakeNode(number)
        node.on(MetadataProxySvc.Get, answer)
        nodes.append(node)
    return nodes


@pytest.mark.parametrize(
    ("refusals", "asked", "succeeds"),
    [
        ((None, None), (1, 0), True),
        ((grpc.StatusCode.INTERNAL, None), (1, 1), True),
        ((grpc.StatusCode.UNAVAILABLE, None), (1, 1), True),
        ((grpc.StatusCode.FAILED_PRECONDITION, None), (1, 0), False),
        ((grpc.StatusCode.OUT_OF_RANGE, None), (1, 0), False),
        ((grpc.StatusCode.INTERNAL, grpc.StatusCode.INTERNAL), (1, 1), False),
    ],
)
async def test_one_node_after_the_other_is_tried(
    refusals: tuple[grpc.StatusCode | None, ...], asked: tuple[int, ...], succeeds: bool
) -> None:
    """Goal: the next node helps out unless asking it is pointless. How: statuses by node."""
    first, second = keyed_nodes(*refusals)
    async with first, second, cluster(first.address) as found:
        first.knows(members(3, first.address, second.address))
        if succeeds:
            response = await found.try_each(MetadataProxySvc.Get, GetRequest(key="x"))
            assert response.value.version.value == 7
        else:
            with pytest.raises(CallsFailed, match="said no") as caught:
                await found.try_each(MetadataProxySvc.Get, GetRequest(key="x"))
            assert len(caught.value.failures) == sum(asked)
    assert (first.calls["Get"], second.calls["Get"]) == asked


async def test_the_same_answer_is_reported_once() -> None:
    """Goal: identical errors of three nodes make one line, which does not claim that no node
    answered. How: two identical refusals, then two unreachable nodes."""
    internal, away = grpc.StatusCode.INTERNAL, grpc.StatusCode.UNAVAILABLE
    for statuses, beginning in (((internal,) * 2, "internal: "), ((away,) * 2, "no node could")):
        first, second = keyed_nodes(*statuses)
        async with first, second, cluster(first.address) as found:
            first.knows(members(3, first.address, second.address))
            with pytest.raises(CallsFailed) as caught:
                await found.try_each(MetadataProxySvc.Get, GetRequest(key="x"))
        text = str(caught.value)
        assert text.startswith(beginning)
        assert text.count("said no") == 1
        assert f"({first.address}, {second.address})" in text


async def test_an_unreachable_node_is_asked_once() -> None:
    """Goal: many calls do not wait many times. How: two calls, the first node unavailable."""
    first, second = keyed_nodes(grpc.StatusCode.UNAVAILABLE, None)
    async with first, second, cluster(first.address) as found:
        first.knows(members(3, first.address, second.address))
        for _ in range(2):
            await found.try_each(MetadataProxySvc.Get, GetRequest(key="x"))
    assert (first.calls["Get"], second.calls["Get"]) == (1, 2)


async def test_roles_choose_the_nodes() -> None:
    """Goal: admin calls go to admins. How: N2 is the only one; then there is none; then -S."""
    first, second = keyed_nodes(None, None)
    async with first, second:
        first.knows(members(3, first.address, second.address, admins=(2,)))
        async with cluster(first.address) as found:
            await found.try_each(MetadataProxySvc.Get, GetRequest(key="x"), Role.ADMIN)
        assert (first.calls["Get"], second.calls["Get"]) == (0, 1)
        async with cluster(first.address) as found:
            with pytest.raises(CtlError, match="no node with the role http-ingress"):
                await found.try_each(MetadataProxySvc.Get, GetRequest(key="x"), Role.HTTP_INGRESS)
        del first.ident.roles[:]
        async with cluster(first.address, single=True) as alone:
            with pytest.raises(CtlError, match="does not have the role admin"):
                await alone.try_each(MetadataProxySvc.Get, GetRequest(key="x"), Role.ADMIN)
            await alone.try_each(MetadataProxySvc.Get, GetRequest(key="x"))
    assert first.calls["Get"] == 1


async def test_each_keeps_results_and_errors_in_order() -> None:
    """Goal: one failure does not spoil the rest. How: a live and a dead node at once."""
    async with FakeNode(1) as node, cluster(node.address) as found:
        addresses = parse_addresses([dead_address(), node.address])
        answers = await found.each(
            addresses,
            lambda address: found.call(
                found.node_client(address), NodeCtlSvc.GetIdent, NodeCtlSvc.GetIdent.request()
            ),
        )
    assert isinstance(answers[0], CallFailed)
    assert not isinstance(answers[1], CtlError)
