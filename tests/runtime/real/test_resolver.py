"""A slow host name delays only those who ask for it, and failing name servers stop nobody."""

from __future__ import annotations

import asyncio
import errno
import socket
import sys
import threading
from collections.abc import Iterator

import pytest

from restate_node.runtime.ports import NameNotResolved, Swimlane
from restate_node.runtime.real import resolver
from restate_node.runtime.real.aws_thread import AwsThread
from restate_node.runtime.real.resolver import getaddrinfo, open_connection
from restate_node.runtime.real.sockets import data_plane
from restate_node.runtime.real.sockets.data_plane import DataPlane
from tests.ports import free_ports
from tests.runtime.slow_names import SlowNames, slow_names
from tests.waiting import WAIT_S_MAX, until


@pytest.fixture
def names() -> Iterator[SlowNames]:
    with slow_names() as names:
        yield names


async def give_up_on(name: str) -> None:
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(getaddrinfo(name, 80, verifies_peer=True), 0.001)


async def test_slow_names_delay_no_other(names: SlowNames) -> None:
    """Goal: also in libraries. How: more slow names than any pool has threads."""

    async def as_a_library(name: str) -> object:
        return await asyncio.get_running_loop().getaddrinfo(name, 80)

    thread = AwsThread("test")
    waiting = [thread.start(as_a_library(f"slow-{number}.test")) for number in range(40)]
    await until(lambda: len(names.asked) == 40)
    async with asyncio.timeout(WAIT_S_MAX):
        assert await thread.run(as_a_library("fast.test"))
        assert await DataPlane().resolve("http://fast.test:5122/")
    names.answer.set()
    await asyncio.gather(*map(asyncio.wrap_future, waiting))
    await thread.close(lambda: asyncio.sleep(0))


async def test_retries_share_a_lookup(names: SlowNames) -> None:
    """Goal: one thread for a name, whose answer no timeout spoils. How: callers that give up."""
    patient = asyncio.create_task(getaddrinfo("slow.test", 80))
    for _ in range(5):
        await give_up_on("slow.test")
    names.answer.set()
    assert await patient
    assert names.asked == ["slow.test"]


async def address_of(name: str) -> str:
    return (await getaddrinfo(name, 80, verifies_peer=True))[0][-1][0]


async def test_a_changed_address_is_seen(names: SlowNames) -> None:
    """Goal: no answer is reused while the name servers work. How: ask twice."""
    assert await address_of("fast.test") == "127.0.0.1"
    names.addresses = ["127.0.0.2"]
    assert await address_of("fast.test") == "127.0.0.2"


async def test_a_retry_gets_an_answer_that_came_too_late(
    names: SlowNames, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: slow or silent name servers stop no connection. How: they answer once, late."""
    monkeypatch.setattr(resolver, "SLOW_S", 0.01)
    await give_up_on("slow.test")
    names.answer.set()
    await until(lambda: not any(one.name == "resolver" for one in threading.enumerate()))
    names.answer.clear()
    async with asyncio.timeout(WAIT_S_MAX):
        assert [await address_of("slow.test") for _ in range(3)] == ["127.0.0.1"] * 3
    assert len(names.asked) == 2


@pytest.mark.parametrize(
    "error", [socket.gaierror(socket.EAI_AGAIN, "try again"), OSError(errno.EMFILE, "no files")]
)
async def test_the_last_address_serves_until_the_name_is_gone(
    names: SlowNames, error: OSError
) -> None:
    """Goal: a failure keeps the answer, and NXDOMAIN deletes it. How: both in turn."""
    await address_of("fast.test")
    names.error = error
    assert await address_of("fast.test") == "127.0.0.1"
    for names.error in (socket.gaierror(socket.EAI_NONAME, "no such name"), error):
        with pytest.raises(OSError, match=names.error.args[1]):
            await address_of("fast.test")


async def test_known_names_are_bounded(names: SlowNames, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the name that was resolved longest ago goes first. How: a limit of two."""
    monkeypatch.setattr(resolver, "KNOWN_MAX", 2)
    for name in ("a.test", "b.test", "a.test", "c.test"):
        await address_of(name)
    names.error = socket.gaierror(socket.EAI_AGAIN, "try again")
    assert await address_of("a.test") and await address_of("c.test")
    with pytest.raises(socket.gaierror):
        await address_of("b.test")


@pytest.mark.parametrize("name", ["slow.test", "gone.test"])
async def test_a_connection_to_a_node_names_dns(
    names: SlowNames, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    """Goal: `doctor` can blame DNS. How: a name without an answer, and an unknown one."""
    monkeypatch.setattr(data_plane, "LOOKUP_TIMEOUT_S", 0.01)
    names.error = socket.gaierror(socket.EAI_NONAME, "no such name")
    with pytest.raises(NameNotResolved):
        await DataPlane().connect(f"http://{name}:5122/", Swimlane.GENERAL, None)


async def test_lookups_are_bounded(names: SlowNames, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: an error for a further name, but not for an IP address. How: a limit of one."""
    await give_up_on("slow.test")
    monkeypatch.setattr(resolver, "LOOKUPS_MAX", 1)
    with pytest.raises(socket.gaierror, match="have no answer yet"):
        await getaddrinfo("fast.test", 80)
    assert await getaddrinfo("127.0.0.1", 80)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux answers at 127.0.0.2")
async def test_each_address_is_tried(names: SlowNames) -> None:
    """Goal: a connection, or all reasons. How: only the second address listens, and then none."""
    names.addresses = ["127.0.0.2", "127.0.0.1"]
    (port,) = free_ports(1)
    with socket.create_server(("127.0.0.1", port)):
        _, writer = await open_connection("fast.test", port)
        writer.close()
        await writer.wait_closed()
    with pytest.raises(OSError, match=r"\[Errno 111\]"):
        await open_connection("fast.test", port)


@pytest.mark.parametrize(
    ("delays_s", "chosen"), [((60, 0), 1), ((60, 60, 0), 2), ((0.03, 60), 0), ((0.03, None), 0)]
)
async def test_a_silent_address_does_not_hide_the_others(
    names: SlowNames,
    monkeypatch: pytest.MonkeyPatch,
    delays_s: tuple[float | None, ...],
    chosen: int,
) -> None:
    """Goal: the one that works is found, also if it is slow. How: delays; None refuses."""
    monkeypatch.setattr(resolver, "FIRST_TURN_S", 0.01)
    names.addresses = [f"127.0.0.{number + 1}" for number in range(len(delays_s))]

    async def connect(ip: str, _: int) -> int:
        if (delay_s := delays_s[index := names.addresses.index(ip)]) is None:
            raise ConnectionRefusedError
        return await asyncio.sleep(delay_s, index)

    connecting = resolver.connect_to_host("fast.test", 80, connect, verifies_peer=False)
    assert await asyncio.wait_for(connecting, 30) == chosen
