"""HTTP/2 to services: what peers do to connections, and what becomes of the exchanges on them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from h2.connection import H2Connection
from h2.settings import SettingCodes

from restate_node.roles.admin.discovery import DiscoveryFailed, _ask
from restate_node.runtime.memory_budget import MemoryBudget
from restate_node.runtime.real.http import http2_window
from restate_node.runtime.real.services.http2 import PING, Http2Connection
from restate_node.runtime.real.services.pool import ServicePool
from restate_node.runtime.real.services.stream import ServiceTransportOptions
from restate_node.runtime.real.services.transport import RealServiceTransport
from restate_node.runtime.services import (
    EndpointAddress,
    ExchangeBroken,
    FailureCause,
    RequestHead,
    ServiceUnreachable,
    fetch,
)
from restate_node.runtime.simulated.services import ServiceCall
from restate_node.types.options.invoker import InvokerOptions
from tests.runtime.contracts.service_sites import Services
from tests.runtime.service_servers import (
    Scripted,
    ServerPlan,
    http2_server,
    limited,
    scripted_server,
)
from tests.waiting import until

POST = RequestHead("POST", "/whole")
STALLED = RequestHead("POST", "/stalled")
SETTINGS = b"\0\0\0\4\0\0\0\0\0"
PONG = b"\0\0\x08\6\1\0\0\0\0" + PING
GOAWAY = b"\0\0\x08\7\0\0\0\0\0" + bytes(8)


def in_line(client: RealServiceTransport, address: EndpointAddress) -> int:
    """The number of exchanges that wait for a slot."""
    return len(client._pools[address]._line)


@asynccontextmanager
async def transport(
    options: ServiceTransportOptions | None = None,
) -> AsyncIterator[RealServiceTransport]:
    opened = RealServiceTransport(options)
    try:
        yield opened
    finally:
        await opened.close()


@limited
async def test_streams_fill_connections() -> None:
    """Goal: as many streams as the peer allows, then another connection, in line when there may
    be none. How: 2 streams each, 3 connections, 7 exchanges at a stalled service.
    """
    services = Services()
    plan = ServerPlan(services.serve, streams_max=2)
    async with (
        http2_server(plan) as uri,
        transport(ServiceTransportOptions(connections_max=3)) as client,
    ):
        address = EndpointAddress(uri)
        running = [
            asyncio.ensure_future(fetch(client, address, STALLED, b"12", body_bytes_max=9))
            for _ in range(7)
        ]
        await until(lambda: len(plan.paths) == 6 and in_line(client, address) == 1)
        assert len(plan.connections) == 3
        assert len(plan.paths) == 6
        services.let_go.set()
        found = await asyncio.gather(*running)
        assert [one.body for one in found] == [b"2"] * 7


@limited
async def test_a_server_may_begin_with_a_pause() -> None:
    """Goal: one connection waits for a server that takes no streams yet. How: a limit of 0 until
    three exchanges wait.
    """
    plan = ServerPlan(Services().serve, streams_max=0)
    async with http2_server(plan) as uri, transport() as client:
        address = EndpointAddress(uri)
        asked = [fetch(client, address, POST, b"abc", body_bytes_max=9) for _ in range(3)]
        answers = asyncio.gather(*asked)
        await until(lambda: bool(plan.connections))
        server = plan.connections[0]
        server.library.update_settings({SettingCodes.MAX_CONCURRENT_STREAMS: 9})
        server.write()
        assert [answer.body for answer in await answers] == [b"3"] * 3
        assert len(plan.connections) == 1


@limited
async def test_line_is_bounded_and_cancelled_places_are_passed_on() -> None:
    """Goal: the line is limited, and no slot is lost. How: one slot, a line of two: the next
    is refused; the first in line is cancelled, the second is served.
    """
    services = Services()
    options = ServiceTransportOptions(connections_max=1, streams_max=1, waiting_exchanges_max=2)
    async with http2_server(ServerPlan(services.serve)) as uri, transport(options) as client:
        address = EndpointAddress(uri)
        first = await client.open(address, STALLED)
        first.finish()
        line = [asyncio.ensure_future(client.open(address, POST)) for _ in range(2)]
        await until(lambda: in_line(client, address) == 2)
        with pytest.raises(ServiceUnreachable) as caught:
            await client.open(address, POST)
        assert caught.value.cause is FailureCause.OVERLOADED
        first.abort()
        line[0].cancel()
        exchange = await line[1]
        exchange.finish()
        assert await exchange.receive() == b"0"


@limited
async def test_a_cancelled_caller_leaves_the_line() -> None:
    """Goal: it does not count towards the limit. How: a line of one, cancelled three times."""
    options = ServiceTransportOptions(connections_max=1, streams_max=1, waiting_exchanges_max=1)
    async with http2_server(ServerPlan(Services().serve)) as uri, transport(options) as client:
        await client.open(EndpointAddress(uri), STALLED)
        for _ in range(3):
            waiting = asyncio.ensure_future(client.open(EndpointAddress(uri), POST))
            await asyncio.sleep(0)
            assert waiting.cancel()
            await asyncio.wait([waiting])


def test_the_line_has_room_for_all_running_invocations() -> None:
    """Goal: no attempt fails only because others wait for the same service."""
    assert (
        ServiceTransportOptions().waiting_exchanges_max
        > InvokerOptions().concurrent_invocations_limit
    )


@limited
async def test_connections_are_opened_a_few_at_a_time() -> None:
    """Goal: a burst does not flood a slow service with connections, and still gets all it needs.
    How: 700 exchanges at a service that never greets, and at one that does.
    """
    options = ServiceTransportOptions(connect_timeout_ms=200)
    silent, healthy = ServerPlan(Services().serve, greeted_max=0), ServerPlan(Services().serve)
    async with http2_server(silent) as uri, transport(options) as client:
        opening = [client.open(EndpointAddress(uri), STALLED) for _ in range(700)]
        errors = await asyncio.gather(*opening, return_exceptions=True)
        assert {error.cause for error in errors} == {FailureCause.TIMEOUT}
        assert len(silent.connections) <= 2
    async with http2_server(healthy) as uri, transport() as client:
        await asyncio.gather(*(client.open(EndpointAddress(uri), STALLED) for _ in range(700)))
        assert len(healthy.connections) >= 7


@pytest.mark.medium
@limited
async def test_callers_keep_waiting_for_a_service_that_is_only_slow() -> None:
    """Goal: a connect timeout fails no caller while other exchanges end. How: the service greets
    only one connection, with one place; a second caller opens another, and the first one ends.
    """
    plan = ServerPlan(Services().serve, streams_max=1, greeted_max=1)
    options = ServiceTransportOptions(connect_timeout_ms=1000)
    async with http2_server(plan) as uri, transport(options) as client:
        address = EndpointAddress(uri)
        first = await client.open(address, STALLED)
        second = asyncio.ensure_future(fetch(client, address, POST, b"abc", body_bytes_max=9))
        await asyncio.sleep(0)
        first.abort()
        assert (await second).body == b"3"


@limited
async def test_a_service_that_never_takes_a_stream_is_unreachable() -> None:
    """Goal: a greeting alone does not count as a slow service. How: a limit of 0 streams."""
    plan = ServerPlan(Services().serve, streams_max=0)
    options = ServiceTransportOptions(connect_timeout_ms=100)
    async with http2_server(plan) as uri, transport(options) as client:
        with pytest.raises(ServiceUnreachable, match="no answer within"):
            await client.open(EndpointAddress(uri), POST)


@limited
async def test_a_burst_gets_its_places_in_few_turns() -> None:
    """Goal: a busy loop, whose turns are long, does not delay it. How: count for 1,000 callers
    the turns in which some get a place.
    """
    async with http2_server(ServerPlan(Services().serve)) as uri, transport() as client:
        opening = (client.open(EndpointAddress(uri), STALLED) for _ in range(1000))
        waiting, turns = [asyncio.ensure_future(one) for one in opening], 0
        while waiting:
            await asyncio.sleep(0)
            left = [one for one in waiting if not one.done()]
            waiting, turns = left, turns + (len(left) < len(waiting))
        assert turns < 100


@limited
async def test_goaway_lets_streams_finish() -> None:
    """Goal: a leaving server finishes what it has, new exchanges go to a new connection. How:
    GOAWAY after the second stream, both of which answer later.
    """
    services = Services()
    plan = ServerPlan(services.serve, goaway_after=2)
    async with http2_server(plan) as uri, transport() as client:
        address = EndpointAddress(uri)
        old = [await client.open(address, STALLED) for _ in range(2)]
        for exchange in old:
            exchange.send(b"abc")
        await until(lambda: plan.connections[0].last_stream_id is not None)
        await until(lambda: not any(one.room for one in client.connections(address)))
        plan.goaway_after = 0
        found = await fetch(client, address, POST, b"12", body_bytes_max=9)
        assert found.body == b"2"
        assert len(plan.connections) == 2
        for exchange in old:
            exchange.send(b"def")
            exchange.finish()
        services.let_go.set()
        assert [await exchange.receive() for exchange in old] == [b"6", b"6"]
        await until(lambda: client.connection_count == 1)


@limited
async def test_goaway_of_a_server_that_forgets() -> None:
    """Goal: after GOAWAY, callers do not wait for a server that keeps the connection open and does
    not answer. How: GOAWAY of one that closes the connection when it gets another frame.
    """
    plan = ServerPlan(Services().serve, goaway_after=1, forgets=True)
    async with http2_server(plan) as uri, transport() as client:
        exchange = await client.open(EndpointAddress(uri), STALLED)
        exchange.finish()
        with pytest.raises(ExchangeBroken, match="leaving") as caught:
            await exchange.response()
        assert caught.value.cause is FailureCause.LEFT


@limited
async def test_streams_above_goaway_are_repeated() -> None:
    """Goal: streams that the server did not start are retried transparently. How: GOAWAY that
    names the first of three streams; all get their whole answer, two of them on a second
    connection."""
    services = Services()
    plan = ServerPlan(services.serve)
    async with http2_server(plan) as uri, transport() as client:
        address = EndpointAddress(uri)
        exchanges = [await client.open(address, STALLED) for _ in range(3)]
        for exchange in exchanges:
            exchange.send(b"abc")
        await until(lambda: len(plan.paths) == 3)
        plan.connections[0].goaway(1)
        answers = [asyncio.ensure_future(exchange.receive()) for exchange in exchanges]
        await until(lambda: len(plan.paths) == 5)
        for exchange in exchanges:
            exchange.send(b"defg")
            exchange.finish()
        services.let_go.set()
        assert await asyncio.gather(*answers) == [b"7", b"7", b"7"]
        assert [connection.opened for connection in plan.connections] == [3, 2]


@limited
async def test_refused_stream_is_repeated_once() -> None:
    """Goal: one refusal is unseen, a second is an error that is safe to retry. How: a server
    that refuses the first one, then the first two streams.
    """
    plan = ServerPlan(Services().serve, refuse_first=1)
    async with http2_server(plan) as uri, transport() as client:
        address = EndpointAddress(uri)
        assert (await fetch(client, address, POST, b"123", body_bytes_max=9)).body == b"3"
        plan.refuse_first = 2
        with pytest.raises(ServiceUnreachable, match="REFUSED_STREAM"):
            await fetch(client, address, POST, b"123", body_bytes_max=9)
        assert plan.refuse_first == 0


@limited
async def test_release_is_no_reset() -> None:
    """Goal: servers that count resets see none, and no place is lost. How: end each exchange as
    an invocation does, before the end of its response was seen; then abort one on purpose.
    """
    services = Services()
    plan = ServerPlan(services.serve)
    async with http2_server(plan) as uri, transport() as client:
        address = EndpointAddress(uri)
        for _ in range(10):
            exchange = await client.open(address, RequestHead("POST", "/echo"))
            exchange.send(b"x")
            assert await exchange.receive() == b"x"
            exchange.release()
            await fetch(client, address, POST, body_bytes_max=9)
        server = plan.connections[0]
        await until(lambda: not server.calls)
        assert server.reset_count == 0
        assert client.connections(address)[0].room == 100
        exchange = await client.open(address, STALLED)
        exchange.send(b"x")
        exchange.abort()
        await until(lambda: server.reset_count == 1)


@limited
async def test_release_of_an_endless_response() -> None:
    """Goal: a response without an end is reset. How: release a stalled exchange, wait."""
    plan = ServerPlan(Services().serve)
    options = ServiceTransportOptions(release_timeout_ms=30)
    async with http2_server(plan) as uri, transport(options) as client:
        exchange = await client.open(EndpointAddress(uri), STALLED)
        exchange.release()
        await until(lambda: plan.connections[0].reset_count == 1)


@limited
async def test_what_is_too_large_to_keep_is_not_repeated() -> None:
    """Goal: memory for repetitions is bounded. How: refuse a request above the limit."""
    plan = ServerPlan(Services().serve, refuse_first=1)
    options = ServiceTransportOptions(replay_bytes_max=10)
    async with http2_server(plan) as uri, transport(options) as client:
        with pytest.raises(ServiceUnreachable) as caught:
            await fetch(client, EndpointAddress(uri), POST, bytes(11), body_bytes_max=9)
        assert caught.value.cause is FailureCause.RESET


@limited
async def test_connections_are_given_up_in_time() -> None:
    """Goal: be gone before a server ends the connection. How: 3 exchanges per connection."""
    plan = ServerPlan(Services().serve)
    options = ServiceTransportOptions(exchanges_per_connection_max=3)
    async with http2_server(plan) as uri, transport(options) as client:
        for _ in range(7):
            await fetch(client, EndpointAddress(uri), POST, body_bytes_max=9)
        assert [connection.opened for connection in plan.connections] == [3, 3, 1]
        assert client.connection_count == 1


@pytest.mark.parametrize(
    "answer", [b"HTTP/1.1 400 Bad Request\r\n\r\n", b"\xff" * 100, b"SSH-2.0-OpenSSH_9\r\n"]
)
@limited
async def test_peer_that_speaks_something_else(answer: bytes) -> None:
    """Goal: the message names the fault. How: peers that answer with anything else."""
    async with scripted_server(answer, then="stay") as uri, transport() as client:
        with pytest.raises(ServiceUnreachable, match="does not speak HTTP/2") as caught:
            await client.open(EndpointAddress(uri), POST)
        assert caught.value.cause is FailureCause.PROTOCOL
        assert client.connection_count == 0


@pytest.mark.medium
@limited
async def test_peer_that_hangs_up_first() -> None:
    """Goal: only a discovery advises HTTP/1.1, because a service that drains does the same. How:
    a peer that closes instead of answering.
    """
    async with scripted_server(b"", then="close") as uri, transport() as client:
        with pytest.raises(ServiceUnreachable, match=r"before it spoke HTTP/2$") as caught:
            await client.open(EndpointAddress(uri), POST)
        assert caught.value.cause is FailureCause.CLOSED
        with pytest.raises(DiscoveryFailed, match="register it with use_http_11"):
            await _ask(client, EndpointAddress(uri), RequestHead("GET", "/discover"))


@limited
async def test_resets_retire_a_connection() -> None:
    """Goal: no connection reaches Netty's limit, and other exchanges go on. How: abort 320 in waves
    of 80, beside one that stays.
    """
    services = Services()
    plan = ServerPlan(services.serve, streams_max=1000)
    async with http2_server(plan) as uri, transport() as client:
        address = EndpointAddress(uri)
        lasting = await client.open(address, STALLED)
        lasting.send(b"")
        for wave in range(1, 5):
            exchanges = [await client.open(address, STALLED) for _ in range(80)]
            for exchange in exchanges:
                exchange.finish()
            await until(lambda wave=wave: len(plan.paths) == 80 * wave + 1)
            for exchange in exchanges:
                exchange.abort()
        await until(lambda: sum(one.reset_count for one in plan.connections) == 320)
        assert max(one.reset_count for one in plan.connections) <= 200
        lasting.finish()
        services.let_go.set()
        assert await lasting.receive() == b"0"


@limited
async def test_idle_connection_is_doubted_when_it_is_used() -> None:
    """Goal: an exchange does not wait for a connection that died unheard. How: a peer that
    answers once, then nothing: the ping leaves with the next request, and its limit counts.
    """
    options = ServiceTransportOptions(keep_alive_interval_ms=30, keep_alive_timeout_ms=60_000)
    async with scripted_server(SETTINGS, then="stay") as uri, transport(options) as client:
        first = await client.open(EndpointAddress(uri), POST)
        first.abort()
        connection = client.connections(EndpointAddress(uri))[0]
        assert isinstance(connection, Http2Connection)
        connection.data_received(PONG)  # On a slow machine, the first use has also sent a ping.
        # Its timer has run after a whole interval of silence, and is set for the next one.
        await until(lambda: connection._tick.when() - connection.last_heard > 2 * 0.030)
        assert not connection.is_asking
        (await client.open(EndpointAddress(uri), POST)).finish()
        assert connection.is_asking


@pytest.mark.parametrize(("drained", "failures"), [(1, 0), (2, 1), (5, 2)])
@limited
async def test_a_connection_that_ends_with_its_greeting(monkeypatch, drained, failures) -> None:
    """Goal: it takes no place in the pool, and a caller opens only one more. How: a draining server
    sends GOAWAY with its settings on the first connections.
    """
    greetings = [SETTINGS + GOAWAY] * drained + [SETTINGS]

    def greet(server: Scripted, socket: asyncio.Transport) -> None:
        server.transport = socket
        socket.write(greetings.pop(0))

    monkeypatch.setattr(Scripted, "connection_made", greet)
    async with scripted_server(then="stay") as uri, transport() as client:
        for _ in range(failures):
            with pytest.raises(ServiceUnreachable, match="is leaving") as caught:
                await client.open(EndpointAddress(uri), POST)
            assert caught.value.cause is FailureCause.GOAWAY
        await client.open(EndpointAddress(uri), POST)
        assert client.connection_count == 1 and not greetings


@limited
async def test_callers_of_a_draining_server_fail_together(monkeypatch) -> None:
    """Goal: they do not each connect. How: 700 callers, of which two open connections."""
    ended, wakes = [], []
    monkeypatch.setattr(ServicePool, "room_changed", lambda pool: wakes.append(pool))
    monkeypatch.setattr(ServicePool, "connection_closed", lambda _, one: ended.append(one))
    async with scripted_server(SETTINGS + GOAWAY, then="stay") as uri, transport() as client:
        opening = [client.open(EndpointAddress(uri), POST) for _ in range(700)]
        errors = await asyncio.gather(*opening, return_exceptions=True)
    assert {error.cause for error in errors} == {FailureCause.GOAWAY} and len(ended) == 4
    assert not wakes, "a woken caller could open a further connection"


@limited
async def test_garbage_in_an_exchange() -> None:
    """Goal: nonsense ends the exchange at once. How: good settings, then bytes of anything."""
    async with scripted_server(SETTINGS, b"\xff" * 100, then="stay") as uri, transport() as client:
        with pytest.raises(ExchangeBroken, match="violated HTTP/2") as caught:
            await fetch(client, EndpointAddress(uri), POST, body_bytes_max=9)
        assert caught.value.cause is FailureCause.PROTOCOL


@limited
async def test_silent_peers(caplog: pytest.LogCaptureFixture) -> None:
    """Goal: every wait has a timeout, and asyncio logs no traceback for it. How: one peer accepts
    and stays silent. Another is silent after its settings, and is pinged.
    """
    options = ServiceTransportOptions(connect_timeout_ms=100)
    async with scripted_server(b"", then="stay") as uri, transport(options) as client:
        with pytest.raises(ServiceUnreachable, match="100 ms") as unreachable:
            await client.open(EndpointAddress(uri), POST)
        assert unreachable.value.cause is FailureCause.TIMEOUT
    options = ServiceTransportOptions(keep_alive_interval_ms=50, keep_alive_timeout_ms=50)
    async with scripted_server(SETTINGS, then="stay") as uri, transport(options) as client:
        with pytest.raises(ExchangeBroken, match="ping") as broken:
            await fetch(client, EndpointAddress(uri), POST, body_bytes_max=9)
        assert broken.value.cause is FailureCause.TIMEOUT
    assert [record.message for record in caplog.records if record.name == "asyncio"] == []


@limited
async def test_pings_keep_a_slow_exchange() -> None:
    """Goal: slow is not dead. How: many keep-alive times pass before the service answers."""
    services = Services()
    options = ServiceTransportOptions(keep_alive_interval_ms=20, keep_alive_timeout_ms=500)
    async with http2_server(ServerPlan(services.serve)) as uri, transport(options) as client:
        exchange = await client.open(EndpointAddress(uri), STALLED)
        exchange.finish()
        await asyncio.sleep(0.3)
        services.let_go.set()
        assert await exchange.receive() == b"0"


@pytest.mark.medium
@limited
async def test_idle_connections_are_closed() -> None:
    """Goal: descriptors are for use. How: a short idle time, wait until none is open."""
    options = ServiceTransportOptions(idle_timeout_ms=1000)
    async with http2_server(ServerPlan(Services().serve)) as uri, transport(options) as client:
        exchange = await client.open(EndpointAddress(uri), POST)
        assert client.connection_count
        exchange.abort()
        await until(lambda: client.connection_count == 0)
        await fetch(client, EndpointAddress(uri), POST, body_bytes_max=9)
        await until(lambda: client.connection_count == 0)


async def _cut(call: ServiceCall, plan: ServerPlan) -> None:
    call.start(200)
    call.send(b"half")
    await call.receive()
    plan.connections[-1].transport.abort()


@limited
async def test_connection_lost_in_a_body() -> None:
    """Goal: a partial response fails. How: the server aborts its socket after some bytes."""
    plan = ServerPlan(lambda call: _cut(call, plan))
    async with http2_server(plan) as uri, transport() as client:
        exchange = await client.open(EndpointAddress(uri), POST)
        assert await exchange.receive() == b"half"
        exchange.send(b"go")
        with pytest.raises(ExchangeBroken) as caught:
            await exchange.receive()
        assert caught.value.cause is FailureCause.CLOSED


async def _boast(call: ServiceCall) -> None:
    call.start(200, tuple((f"x-{number}", "y" * 1000) for number in range(200)))


@limited
async def test_huge_head() -> None:
    """Goal: headers are bounded too. How: 200 kB of them."""
    async with http2_server(ServerPlan(_boast)) as uri, transport() as client:
        with pytest.raises(ExchangeBroken) as caught:
            await fetch(client, EndpointAddress(uri), POST, body_bytes_max=9)
        assert caught.value.cause is FailureCause.PROTOCOL
        assert client.connection_count == 0


@limited
async def test_exchanges_of_one_turn_leave_together(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: many small exchanges, few system calls. How: count what the server reads."""
    plan = ServerPlan(Services().serve)
    async with http2_server(plan) as uri, transport() as client:
        address = EndpointAddress(uri)
        await fetch(client, address, POST, body_bytes_max=9)
        server = plan.connections[0]
        reads: list[int] = []
        receive = H2Connection.receive_data

        def counted(library: H2Connection, data: bytes) -> list[object]:
            if library is server.library:
                reads.append(len(data))
            return receive(library, data)

        monkeypatch.setattr(H2Connection, "receive_data", counted)
        await asyncio.gather(
            *(fetch(client, address, POST, b"x" * 10, body_bytes_max=9) for _ in range(50))
        )
        assert len(reads) <= 5


@limited
async def test_a_window_borrows_and_repays(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a large response gets a larger window, and arrives whole. How: 8 MB from a service
    whose link counts as long.
    """
    monkeypatch.setattr(http2_window, "ROUND_TRIPS", 10**6)
    memory, loans, size = MemoryBudget(1 << 30), list[int](), 0

    async def serve(call: ServiceCall) -> None:
        call.start(200)
        call.send(bytes(8_000_000))

    async with http2_server(ServerPlan(serve)) as uri, transport() as client:
        client.borrow_from(memory)
        exchange = await client.open(EndpointAddress(uri), POST)
        exchange.finish()
        while data := await exchange.receive():
            size += len(data)
            loans.append(memory.taken_bytes)
        exchange.release()
    assert size == 8_000_000 and max(loans) > 8_000_000 and not memory.taken_bytes
