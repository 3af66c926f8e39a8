"""What is particular to sockets: addresses, the preface, bytes that arrive in pieces."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import pytest

from restate_node.runtime.ports import FrameConnection, FrameLimits, Swimlane, Unreachable
from restate_node.runtime.real.sockets.data_plane import (
    LENGTH,
    DataPlane,
    DataPlaneOptions,
    Endpoint,
    _Connection,
    addresses_of,
    parse_address,
)
from tests.runtime.contracts.conftest import _Listener  # pyright: ignore[reportPrivateUsage]
from tests.waiting import WAIT_S_MAX


@pytest.mark.parametrize(
    ("address", "expected"),
    [
        ("http://127.0.0.1:5122/", Endpoint("127.0.0.1", 5122)),
        ("http://node-1", Endpoint("node-1", 5122)),
        ("node-1:80", Endpoint("node-1", 80)),
        ("http://[::1]:5122", Endpoint("::1", 5122)),
        ("unix:/run/node.sock", Endpoint(path="/run/node.sock")),
        ("https://node-1:6/", Endpoint("node-1", 6, is_secure=True)),
        ("unix:///run/node.sock", Endpoint(path="/run/node.sock")),
    ],
)
def test_addresses(address: str, expected: Endpoint) -> None:
    """Goal: all forms that users write. How: a table."""
    assert parse_address(address) == expected


@pytest.mark.parametrize("address", ["ftp://node-1:5122", "http://", "http://a:99999", ":80"])
def test_addresses_that_mean_nothing(address: str) -> None:
    """Goal: a clear refusal. How: a table."""
    with pytest.raises(ValueError):
        parse_address(address)


@pytest.mark.parametrize(
    ("hosts", "expected"),
    [
        (["10.0.0.1"], ("http://all:5122/",)),
        (["10.0.0.1", "10.0.0.1"], ("http://all:5122/",)),
        (["10.0.0.2", "10.0.0.1"], ("http://10.0.0.2:5122/", "http://10.0.0.1:5122/")),
        (["fd00::1", "10.0.0.1"], ("http://[fd00::1]:5122/", "http://10.0.0.1:5122/")),
    ],
)
def test_a_name_stands_for_all_its_hosts(hosts: list[str], expected: tuple[str, ...]) -> None:
    """Goal: each node behind a name can be asked. How: table."""
    assert addresses_of("http://all:5122/", hosts) == expected


async def test_a_name_that_cannot_be_is_unreachable() -> None:
    """Goal: one error for names that lead nowhere. How: a name with an empty part."""
    with pytest.raises(Unreachable, match=r"a\.\.b"):
        await DataPlane().resolve("http://a..b:5122/")


class Frames:
    """Remembers frames and each call that brought them."""

    def __init__(self) -> None:
        self.calls: list[list[bytes]] = []
        self.lost = asyncio.Event()

    def accept(self, connection: FrameConnection) -> Frames:
        return self

    def frames_received(self, frames: Sequence[bytes]) -> None:
        self.calls.append(list(frames))

    def connection_lost(self, reason: str) -> None:
        self.lost.set()


@asynccontextmanager
async def raw_client(
    plane: DataPlane,
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    loop = asyncio.get_running_loop()
    server = await loop.create_server(lambda: _Listener(plane), "127.0.0.1", 0)
    reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
    try:
        yield reader, writer
    finally:
        writer.close()
        server.close()


async def test_many_frames_of_one_read_come_in_one_call() -> None:
    """Goal: the cost is per read. How: preface and 100 frames in one write."""
    plane, frames = DataPlane(), Frames()
    plane.accept(frames.accept)
    async with raw_client(plane) as (_, writer):
        writer.write(b"RSTN\x01" + b"\x02\x00\x00\x00ab" * 100)
        writer.write_eof()
        await asyncio.wait_for(frames.lost.wait(), WAIT_S_MAX)
    assert frames.calls == [[b"ab"] * 100]


async def test_half_a_preface_is_no_connection() -> None:
    """Goal: the server closes a stalled connection. How: the magic alone, and a short limit."""
    plane = DataPlane(DataPlaneOptions(connect_timeout_ms=20))
    async with raw_client(plane) as (reader, writer):
        writer.write(b"RSTN")
        assert await asyncio.wait_for(reader.read(), WAIT_S_MAX) == b""


async def test_bytes_may_arrive_one_by_one() -> None:
    """Goal: edges of reads mean nothing. How: feed a connection byte by byte."""
    plane, frames = DataPlane(), Frames()
    plane.accept(frames.accept)
    async with raw_client(plane) as (_, writer):
        for byte in (
            b"RSTN\x01" + b"\x02\x00\x00\x00ab" + b"\x00\x00\x00\x00" + b"\x01\x00\x00\x00c"
        ):
            writer.write(bytes((byte,)))
            await asyncio.sleep(0.0005)
        writer.write_eof()
        await asyncio.wait_for(frames.lost.wait(), WAIT_S_MAX)
    assert [frame for call in frames.calls for frame in call] == [b"ab", b"", b"c"]


async def test_reads_may_end_anywhere() -> None:
    """Goal: frames are whole, and the limit of the first one applies to no other. How: feed a
    connection with reads of each size.
    """
    options = DataPlaneOptions(FrameLimits(first_frame_bytes_max=9))
    sent = [b"the first", b"", b"a longer second frame", b"c", b"the last"]
    stream = b"".join(LENGTH.pack(len(frame)) + frame for frame in sent)
    for step in range(1, len(stream) + 1):
        connection, frames = _Connection(options, "a peer"), Frames()
        connection.deliver_to(frames)
        for start in range(0, len(stream), step):
            connection.data_received(stream[start : start + step])
        assert [frame for call in frames.calls for frame in call] == sent, step


@pytest.mark.parametrize(
    "greeting", [b"RSTN\x02\x00\x00\x00\x00", b"GET / HTTP/1.1\r\n", b"RSTN\x01\xff\xff\xff\xff"]
)
async def test_strangers_are_hung_up_on(greeting: bytes) -> None:
    """Goal: wrong version, wrong protocol, absurd length. How: greet, read until the end."""
    plane, frames = DataPlane(), Frames()
    plane.accept(frames.accept)
    async with raw_client(plane) as (reader, writer):
        writer.write(greeting)
        assert await asyncio.wait_for(reader.read(), WAIT_S_MAX) == b""
    assert frames.calls == []


@pytest.mark.skipif(
    not hasattr(socket, "TCP_USER_TIMEOUT"), reason="only Linux has TCP_USER_TIMEOUT"
)
async def test_a_peer_that_takes_nothing_is_given_up() -> None:
    """Goal: a connection into the void ends. How: a peer that stops reading, as if it was gone;
    the kernel would repeat the data for a quarter of an hour.
    """
    options = DataPlaneOptions(keep_alive_interval_ms=50, keep_alive_timeout_ms=50)
    frames = Frames()
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"http://127.0.0.1:{server.getsockname()[1]}/"
        connection = await DataPlane(options).connect(address, Swimlane.GENERAL, frames)
        while connection.unsent_bytes == 0:
            connection.send(bytes(1024 * 1024))
            await asyncio.sleep(0)
        await asyncio.wait_for(frames.lost.wait(), WAIT_S_MAX)
