"""Tunnels in virtual time. `test_real_tunnels` has the real SDKs."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.settings import SettingCodes, Settings

from restate_node.node.reloading.live_settings import Settings as NodeSettings
from restate_node.node.worker_gateway.tunnel_handler import TunnelContext, TunnelHandler
from restate_node.roles.http_ingress.submission import CallRequest, InvocationClient
from restate_node.runtime.real.services.identity import Ed25519Signer
from restate_node.runtime.services import EndpointAddress, FailureCause, RequestHead, ServiceError
from restate_node.types.execution.invocations import Success
from restate_node.types.execution.journal import MessageType
from restate_node.types.options.auth import AuthOptions
from restate_node.types.options.workers import WorkersOptions
from restate_node.wire.pb import service_protocol_pb2 as pb
from tests.access.guarded_node import entry, token
from tests.protocol.invocation.test_session import frame
from tests.waiting import until
from tests.workers.shop_app import Steps
from tests.workers.worker_world import WorkerWorld, run

MANIFEST = b"""{"protocolMode": "BIDI_STREAM", "minProtocolVersion": 5, "maxProtocolVersion": 5,
"services": [{"name": "Shop", "ty": "SERVICE", "handlers": [{"name": "work"}]}]}"""
MANIFEST_TYPE = ("content-type", "application/vnd.restate.endpointmanifest.v1+json")
INVOCATION_TYPE = ("content-type", "application/vnd.restate.invocation.v5")
ADDRESS, ATTEMPT = EndpointAddress("connect://shop-v1"), RequestHead("POST", "/invoke/Shop/work")
ENTRIES = (
    entry("shop", "serve"),
    entry("mail", "serve", services=("Mail",)),
    entry("caller", "invoke"),
)


class ScriptedWorker:
    """The transport of a tunnel. It answers handshake and discovery, and a test does the rest."""

    def __init__(self, tunnels: TunnelContext, streams_max: int = 100, **said: str) -> None:
        usual = {"authorization": f"Bearer {token('shop')}", "environment-id": "env_shop"}
        self._said = usual | {"tunnel-name": "shop-v1"} | said
        self.server = H2Connection(H2Configuration(client_side=False, header_encoding="utf-8"))
        self.server.local_settings = Settings(
            False, {SettingCodes.MAX_CONCURRENT_STREAMS: streams_max}
        )
        self.verdict: str | None = None
        self.attempts: list[int] = []
        self.is_silent = False
        self.is_draining = False
        self.tunnel = TunnelHandler(tunnels, "10.0.0.1").tunnel
        self.tunnel.connection_made(self)
        self.server.initiate_connection()
        self.flush()

    def write(self, data: bytes) -> None:
        for event in () if self.is_silent else self.server.receive_data(data):
            if isinstance(event, events.TrailersReceived):
                self.verdict = dict(event.headers)["tunnel-status"]
            elif isinstance(event, events.RequestReceived):
                self._answer(event.stream_id, dict(event.headers)[":path"])
        self.flush()

    def flush(self) -> None:
        if data := self.server.data_to_send():
            asyncio.get_running_loop().call_soon(self.tunnel.data_received, data)

    def respond(
        self, stream: int, status: int, *headers: tuple[str, str], body: bytes = b""
    ) -> None:
        self.server.send_headers(stream, [(":status", str(status)), *headers])
        self.server.send_data(stream, body, end_stream=True)
        self.flush()

    def _answer(self, stream: int, path: str) -> None:
        if path == "/_/start-tunnel":
            self.respond(stream, 200, *self._said.items())
        elif path == "/http/in-process/9080/discover":
            self.respond(stream, 200, MANIFEST_TYPE, body=MANIFEST)
        elif path == "/_/drain-tunnel":
            self.is_draining = True
        else:
            self.attempts.append(stream)

    def get_write_buffer_size(self) -> int:
        return 0

    def abort(self, *_: object) -> None:
        pass

    close = set_write_buffer_limits = abort


def with_tunnels(story: Any, timeout_s: float = 60) -> None:
    """Tell the story inside a node with tokens and a signing key."""

    async def outside(world: WorkerWorld) -> None:
        await world.cluster()
        node: Any = world.nodes["node-1"]
        guarded = {"workers": WorkersOptions(bind_port=1), "auth": AuthOptions(tokens_file="t")}
        node.live.apply(NodeSettings(replace(node.options, **guarded), ENTRIES))
        signer = Ed25519Signer(Ed25519PrivateKey.from_private_bytes(bytes(32)), node.clock)
        node.ports = replace(node.ports, signer=signer)
        steps = story(world, TunnelContext(world.ports["node-1"]))
        await world.run("node-1", asyncio.wait_for(steps, timeout_s))

    run(outside)


async def cause_of(exchange: Any) -> FailureCause:
    with pytest.raises(ServiceError) as caught:
        await exchange.receive()
    exchange.abort()
    return caught.value.cause


def test_verdicts() -> None:
    """Goal: only a final refusal ends a worker's retries, and one that follows the discovery is
    sent, too. How: a table of introductions, each for two handshakes.
    """

    async def story(world: WorkerWorld, tunnels: TunnelContext) -> None:
        await world.connect(Steps().app("link"), token=token("shop"))
        for said, *expected in (
            ({}, "ok", "ok"),
            ({"authorization": "Bearer wrong"}, "unauthorized", "unauthorized"),
            ({"authorization": f"Bearer {token('late')}"}, "the token cannot be verified now"),
            ({"authorization": f"Bearer {token('caller')}"}, "unauthorized"),
            ({"tunnel-name": "shop/v1"}, "bad-tunnel-name", "bad-tunnel-name"),
            ({"environment-id": "env_"}, "bad-tunnel-name", "bad-tunnel-name"),
            ({"authorization": f"Bearer {token('mail')}"}, "ok", "unauthorized"),
            ({"environment-id": "env_other"}, "ok", "connect://shop-v1 belongs to the application"),
        ):
            for verdict in expected:
                worker = ScriptedWorker(tunnels, **said)
                await asyncio.sleep(1)
                assert worker.verdict.startswith(verdict), said
        await asyncio.sleep(7)
        assert not worker.tunnel.is_open
        assert tunnels.port.node.workers.worker_counts()[ADDRESS.uri] == 2

    with_tunnels(story)


def test_the_limit_of_streams_is_the_capacity() -> None:
    """Goal: it holds while a released stream is still open, and follows new settings. A request
    that the worker has not begun uses no retry. How: one stream, which h2 enforces.
    """

    async def story(_: WorkerWorld, tunnels: TunnelContext) -> None:
        worker, pool = ScriptedWorker(tunnels, streams_max=1), tunnels.port.node.workers
        await until(pool.worker_counts)
        first = await pool.open(ADDRESS, ATTEMPT)
        second = asyncio.ensure_future(pool.open(ADDRESS, ATTEMPT))
        await asyncio.sleep(0.1)
        assert not second.done()
        third = asyncio.ensure_future(pool.open(ADDRESS, ATTEMPT))
        first.release()
        (await second).send(b"waits for a stream")
        await asyncio.sleep(0.1)
        assert len(worker.attempts) == 1
        worker.respond(worker.attempts[0], 200)
        await until(lambda: len(worker.attempts) == 2, 0.1)
        worker.server.update_settings({SettingCodes.MAX_CONCURRENT_STREAMS: 2})
        worker.flush()
        await until(lambda: len(worker.attempts) == 3, 0.1)

        worker.respond(worker.attempts[1], 503, ("x-restate-tunnel-draining", "true"))
        worker.server.close_connection(last_stream_id=worker.attempts[1])
        worker.is_silent = True
        worker.flush()
        assert {await cause_of(await one) for one in (second, third)} == {FailureCause.LEFT}
        assert not pool.worker_counts()
        await until(lambda: not worker.tunnel.is_open, 0.1)

    with_tunnels(story)


def test_silence() -> None:
    """Goal: an idle worker stays, and a silent one is noticed within 15 s. Until then it gets no
    further attempts. How: it stops reading.
    """

    async def story(_: WorkerWorld, tunnels: TunnelContext) -> None:
        worker, pool = ScriptedWorker(tunnels), tunnels.port.node.workers
        await asyncio.sleep(20)
        worker.is_silent = True
        async with asyncio.timeout(15):
            exchange = await pool.open(ADDRESS, ATTEMPT)
            await asyncio.sleep(2.5)
            assert [one.has_room for one in pool.local] == [False]
            assert await cause_of(exchange) is FailureCause.TIMEOUT
        assert not pool.worker_counts()

    with_tunnels(story)


def test_strangers_are_closed() -> None:
    """Goal: without a token, a tunnel gets little time and memory. How: one never answers, and
    one sends pings without end.
    """

    async def story(_: WorkerWorld, tunnels: TunnelContext) -> None:
        silent, talking = ScriptedWorker(tunnels), ScriptedWorker(tunnels)
        silent.is_silent = talking.is_silent = True
        for _ in range(4000):
            talking.server.ping(bytes(8))
        talking.flush()
        await until(lambda: not talking.tunnel.is_open, 0.1)
        await until(lambda: not silent.tunnel.is_open, 7)

    with_tunnels(story)


def test_an_attempt_on_a_tunnel_outlives_its_term() -> None:
    """Goal: a tunnel has no leases, so the next leader takes the result of its attempt. How: the
    leader steps down and is elected again, and only then does the handler end.
    """

    async def story(world: WorkerWorld, tunnels: TunnelContext) -> None:
        node, worker = tunnels.port.node, ScriptedWorker(tunnels)
        await until(lambda: node.cache.schema.value.service_count)
        handler = node.cache.schema.value.handler("Shop", "work")
        client = InvocationClient(node.parts.calls, node.clock, node.ports.stream())
        made = client.invocation(CallRequest(handler, None, b"", (), "key"))
        call = asyncio.ensure_future(client.submit(made, wait=True))
        await until(lambda: worker.attempts)
        await asyncio.sleep(0.1)
        node.partitions.step_down()
        await until(lambda: world.leads("node-1") == 2)
        await asyncio.sleep(0.5)
        output = pb.OutputCommandMessage(value=pb.Value(content=b"1"))
        body = frame(MessageType.OUTPUT_COMMAND, output) + frame(MessageType.END, pb.EndMessage())
        worker.respond(worker.attempts[0], 200, INVOCATION_TYPE, body=body)
        assert (await call).outcome == Success(b"1") and len(worker.attempts) == 1

    with_tunnels(story)


@pytest.mark.parametrize("step_ends", [True, False])
def test_a_tunnel_drains_before_its_token_expires(step_ends: bool) -> None:
    """Goal: running steps end in order, but none outlasts the token. How: a token for 30 s."""

    async def story(world: WorkerWorld, tunnels: TunnelContext) -> None:
        node = tunnels.port.node
        expiry_ms = node.clock.unix_ms() + 30_000
        guarded = {"workers": WorkersOptions(bind_port=1), "auth": AuthOptions(tokens_file="t")}
        entries = (entry("shop", "serve", expires_at_ms=expiry_ms),)
        node.live.apply(NodeSettings(replace(node.options, **guarded), entries))
        worker = ScriptedWorker(tunnels)
        await until(node.workers.worker_counts)
        exchange = await node.workers.open(ADDRESS, ATTEMPT)
        await until(lambda: worker.is_draining, 20)
        await asyncio.sleep(5)
        assert worker.tunnel.is_open and not node.workers.worker_counts().get(ADDRESS.uri)
        if step_ends:
            exchange.abort()
        await until(lambda: not worker.tunnel.is_open, 20)
        assert (node.clock.unix_ms() < expiry_ms) == step_ends
        exchange.abort()

    with_tunnels(story)
