"""The contract of every service transport: over sockets, over links, and in the simulator."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from restate_node.runtime.services import (
    Exchange,
    ExchangeBroken,
    FailureCause,
    RequestHead,
    ServiceUnreachable,
    fetch,
)
from tests.runtime.contracts.service_sites import (
    CONNECTED_SITES,
    DUPLEX_SITES,
    PIECE,
    SITES,
    Site,
)
from tests.runtime.service_servers import limited
from tests.waiting import until


@pytest.fixture(params=SITES, ids=lambda opened: opened.__name__)
async def site(request: pytest.FixtureRequest) -> AsyncIterator[Site]:
    async with request.param() as opened:
        yield opened


@pytest.fixture(params=CONNECTED_SITES, ids=lambda opened: opened.__name__)
async def connected(request: pytest.FixtureRequest) -> AsyncIterator[Site]:
    async with request.param() as opened:
        yield opened


@pytest.fixture(params=DUPLEX_SITES, ids=lambda opened: opened.__name__)
async def duplex(request: pytest.FixtureRequest) -> AsyncIterator[Site]:
    async with request.param() as opened:
        yield opened


def post(path: str) -> RequestHead:
    return RequestHead("POST", path, (("content-type", "application/octet-stream"),))


async def received(exchange: Exchange, count: int) -> bytes:
    """Read at least this many bytes, or until the end."""
    data = b""
    while len(data) < count and (more := await exchange.receive()):
        data += more
    return data


@limited
async def test_request_and_response(site: Site) -> None:
    """Goal: the plain case. How: fetch an echo, look at status, header and body."""
    found = await fetch(site.transport, site.address, post("/echo"), b"hi", body_bytes_max=100)
    assert (found.head.status, found.body) == (200, b"hi")
    assert found.head.header("x-method") == "POST"
    assert found.head.header("x-none") is None


@limited
async def test_empty_bodies(site: Site) -> None:
    """Goal: empty bodies work. How: fetch without a body, from a service that returns none."""
    found = await fetch(site.transport, site.address, RequestHead("GET", "/none"), body_bytes_max=0)
    assert (found.head.status, found.body) == (404, b"")


@limited
async def test_error_status_is_an_answer(site: Site) -> None:
    """Goal: a 500 is a response, not an error of the transport. How: an HTML error page."""
    found = await fetch(site.transport, site.address, post("/html"), b"x", body_bytes_max=100)
    assert (found.head.status, found.body) == (500, b"<html>broken</html>")
    assert found.head.header("content-type") == "text/html"


@limited
async def test_many_pieces_make_one_body(site: Site) -> None:
    """Goal: the body arrives whole, in order. How: send pieces in turns of their own; count."""
    exchange = await site.transport.open(site.address, post("/whole"))
    for _ in range(50):
        exchange.send(b"x" * 1000)
        await asyncio.sleep(0)
    exchange.finish()
    exchange.finish()
    assert await received(exchange, 5) == b"50000"
    assert await exchange.receive() == b""
    assert await exchange.receive() == b""
    assert exchange.unsent_bytes == 0


@limited
async def test_exchanges_do_not_mix(site: Site) -> None:
    """Goal: concurrent exchanges share connections only. How: 40 at a time, own bodies."""

    async def one(number: int) -> None:
        body = str(number).encode() * 1000
        found = await fetch(
            site.transport, site.address, post("/echo"), body, body_bytes_max=10_000
        )
        assert found.body == body

    await asyncio.gather(*(one(number) for number in range(40)))


@limited
async def test_large_response_waits_for_its_reader(site: Site) -> None:
    """Goal: 16 MiB come whole through a bounded buffer. How: let it stall, then read it all."""
    exchange = await site.transport.open(site.address, post("/large"))
    exchange.send(b"256")
    exchange.finish()
    assert (await exchange.response()).status == 200
    await asyncio.sleep(0.05)
    pieces = [piece async for piece in _pieces(exchange)]
    assert b"".join(pieces) == PIECE * 256


async def _pieces(exchange: Exchange) -> AsyncIterator[bytes]:
    while piece := await exchange.receive():
        yield piece


@limited
async def test_large_request_waits_for_its_service(site: Site) -> None:
    """Goal: a sender can wait for its service. How: 8 MiB, `drained` after each piece."""
    exchange = await site.transport.open(site.address, post("/whole"))
    for _ in range(128):
        exchange.send(PIECE)
        await exchange.drained()
        assert exchange.unsent_bytes < 4 * 1024 * 1024
    exchange.finish()
    assert await received(exchange, 7) == str(128 * len(PIECE)).encode()


@limited
async def test_no_listener(connected: Site) -> None:
    """Goal: the error is safe to retry, and names the address in one line. How: no listener."""
    with pytest.raises(ServiceUnreachable, match="refused") as caught:
        await connected.transport.open(connected.absent, post("/echo"))
    assert str(caught.value).startswith(connected.absent.uri)
    assert caught.value.cause is FailureCause.REFUSED
    assert "\n" not in str(caught.value)


@limited
async def test_service_that_breaks_off(site: Site) -> None:
    """Goal: an unfinished response is an error, on every call. How: a service raises an
    exception.
    """
    exchange = await site.transport.open(site.address, post("/raises"))
    exchange.finish()
    with pytest.raises(ExchangeBroken):
        await received(exchange, 100)
    with pytest.raises(ExchangeBroken) as caught:
        await exchange.receive()
    assert caught.value.address == site.address
    exchange.abort()


@limited
async def test_too_large_for_fetch(site: Site) -> None:
    """Goal: discovery is limited, and cleans up. How: fetch more than allowed."""
    with pytest.raises(ExchangeBroken) as caught:
        await fetch(site.transport, site.address, post("/large"), b"2", body_bytes_max=1000)
    assert caught.value.cause is FailureCause.TOO_LARGE
    found = await fetch(site.transport, site.address, post("/echo"), b"ok", body_bytes_max=9)
    assert found.body == b"ok"


@limited
async def test_abort_ends_the_exchange(site: Site) -> None:
    """Goal: no wait outlives an abort. How: abort while waiting for a stalled service."""
    exchange = await site.transport.open(site.address, post("/stalled"))
    exchange.finish()
    waiting = asyncio.ensure_future(exchange.response())
    await asyncio.sleep(0)
    exchange.abort()
    exchange.abort()
    with pytest.raises(ExchangeBroken) as caught:
        await waiting
    assert caught.value.cause is FailureCause.ABORTED
    site.services.let_go.set()


@limited
async def test_release_ends_in_order(site: Site) -> None:
    """Goal: a caller that needs no more data ends without a reset, and the connection stays usable.
    How: release before, during and after the response, then run another exchange.
    """
    for path, count in (("/whole", 0), ("/large", 1), ("/echo", 2)):
        exchange = await site.transport.open(site.address, post(path))
        exchange.send(b"64")
        if count == 0:
            exchange.release()
        else:
            exchange.finish()
            await received(exchange, count)
        exchange.release()
        exchange.release()
    found = await fetch(site.transport, site.address, post("/echo"), b"ok", body_bytes_max=9)
    assert found.body == b"ok"


@limited
async def test_cancelled_waits_lose_nothing(site: Site) -> None:
    """Goal: response and receive can be retried. How: cancel each once, then continue."""
    exchange = await site.transport.open(site.address, post("/stalled"))
    exchange.send(b"four")
    exchange.finish()
    for wait in (exchange.response, exchange.receive):
        waiting = asyncio.ensure_future(wait())
        await asyncio.sleep(0.01)
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)
    site.services.let_go.set()
    assert (await exchange.response()).status == 200
    assert await received(exchange, 1) == b"4"


@limited
async def test_close_breaks_what_runs(site: Site) -> None:
    """Goal: a stopping node does not wait for exchanges. How: close during an exchange."""
    exchange = await site.transport.open(site.address, post("/stalled"))
    exchange.finish()
    await site.transport.close()
    with pytest.raises(ExchangeBroken):
        await exchange.response()
    with pytest.raises(ServiceUnreachable):
        await site.transport.open(site.address, post("/echo"))
    site.services.let_go.set()


@limited
async def test_both_directions_at_once(duplex: Site) -> None:
    """Goal: full duplex. How: ping-pong on one exchange before the request is finished."""
    exchange = await duplex.transport.open(duplex.address, post("/echo"))
    assert (await exchange.response()).status == 200
    for number in range(10):
        exchange.send(f"ping {number}".encode())
        assert await received(exchange, 6) == f"ping {number}".encode()
    exchange.finish()
    assert await exchange.receive() == b""


@limited
async def test_service_learns_of_an_abort(duplex: Site) -> None:
    """Goal: a service can stop working. How: abort an open echo, which records the reset."""
    exchange = await duplex.transport.open(duplex.address, post("/echo"))
    exchange.send(b"x")
    assert await exchange.receive() == b"x"
    exchange.abort()
    await duplex.services.gone.wait()


@limited
async def test_stalled_service_holds_the_sender(duplex: Site) -> None:
    """Goal: the sender limits its memory. How: 8 MiB to a service that does not read: `drained`
    waits. Once the service reads, it returns.
    """
    exchange = await duplex.transport.open(duplex.address, post("/stalled"))
    exchange.send(bytes(8 * 1024 * 1024))
    draining = asyncio.ensure_future(exchange.drained())
    await until(lambda: exchange.unsent_bytes < 8 * 1024 * 1024)
    done, _ = await asyncio.wait([draining], timeout=0.2)
    assert not done
    assert exchange.unsent_bytes > 1024 * 1024
    duplex.services.let_go.set()
    await draining
    exchange.finish()
    assert await received(exchange, 7) == str(8 * 1024 * 1024).encode()


@limited
async def test_one_unread_response_does_not_stop_others(duplex: Site) -> None:
    """Goal: no head-of-line blocking. How: several large responses unread, echo goes on."""
    unread = [await duplex.transport.open(duplex.address, post("/large")) for _ in range(5)]
    for exchange in unread:
        exchange.send(b"200")
        exchange.finish()
        await exchange.response()
    for _ in range(20):
        found = await fetch(
            duplex.transport, duplex.address, post("/echo"), b"ok" * 10_000, body_bytes_max=30_000
        )
        assert len(found.body) == 20_000
    for exchange in unread:
        exchange.abort()
