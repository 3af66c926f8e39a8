"""The world of `--vs etcd`: three members, which sync each write on two of them.

A log is a prefix of keys, an append is a gRPC `Put` of the next key, and a trim deletes a range and
compacts the history. All but `Put` go through etcd's JSON gateway.

etcd has one Raft group, and a `Put` also updates a B-tree. Its quota is 8 GiB.
"""

from __future__ import annotations

import asyncio
import json
import struct
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any, Final

from benchmarks.append.cluster_files import HOST
from benchmarks.append.peer_connection import (
    NODES,
    POLL_S,
    READY_WITHIN_S,
    PeerConnection,
    running,
    version_of,
)
from benchmarks.append.world import WorldFailed
from benchmarks.calls import duplex_service as http2
from benchmarks.calls.duplex_service import FRAME_HEAD, frame
from benchmarks.calls.http_caller import Caller
from benchmarks.common import processes
from restate_node.bifrost.appender import OnCommitted
from restate_node.bifrost.errors import AppendFailed
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.records import RecordBatch

PROGRAM: Final = "etcd"
QUOTA_BYTES: Final = 8 * 1024**3
READ_KEYS_MAX: Final = 1000
READ_BYTES_MAX: Final = 2 * 1024 * 1024
"""The gateway of etcd 3.4 refuses to return more than 4 MiB."""
BATCH_BYTES_MAX: Final = 40_000
"""A request is sent whole, so it must fit the windows of HTTP/2."""
_KEY: Final = struct.Struct(">HQ")
_GRPC_HEAD: Final = struct.Struct(">BI")
_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_FIRST_HEADERS: Final = (
    b"\x83\x86\x44\x14/etcdserverpb.KV/Put\x41\x09localhost"
    b"\x5f\x10application/grpc\x40\x02te\x08trailers"
)
"""In HPACK: POST, http, and four fields that go into the dynamic table."""
_LATER_HEADERS: Final = b"\x83\x86\xc1\xc0\xbf\xbe"


class _Puts(PeerConnection):
    """As much of gRPC as `Put` needs. A call has failed if it ends without a message."""

    def __init__(self) -> None:
        super().__init__()
        self._stream = -1
        self._window = http2.FIRST_WINDOW_BYTES
        self._unread = b""
        self._blocked = deque[tuple[int, bytes]]()
        self._waiting: dict[int, tuple[Lsn, OnCommitted]] = {}

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        window = frame(http2.WINDOW_UPDATE, 0, 0, http2.WINDOW_BYTES.to_bytes(4))
        self.send(_PREFACE, frame(http2.SETTINGS, 0, 0, b""), window)

    def put(self, log: int, position: Lsn, value: bytes, on_committed: OnCommitted) -> None:
        message = b"\x0a\x0a%b\x12%b%b" % (_KEY.pack(log, position), _varint(len(value)), value)
        self._stream += 2
        self._waiting[self._stream] = position, on_committed
        self._blocked.append((self._stream, _GRPC_HEAD.pack(0, len(message)) + message))
        self._send_blocked()

    def data_received(self, data: bytes) -> None:
        data, start = self._unread + data, 0
        while start + FRAME_HEAD.size <= len(data):
            sized, flags, stream = FRAME_HEAD.unpack_from(data, start)
            if (end := start + FRAME_HEAD.size + (sized >> 8)) > len(data):
                break
            self._take(sized & 0xFF, flags, stream, data[start + FRAME_HEAD.size : end])
            start = end
        self._unread = data[start:]
        self._send_blocked()

    def _take(self, kind: int, flags: int, stream: int, payload: bytes) -> None:
        if stream in self._waiting:
            if kind == http2.DATA:
                position, on_committed = self._waiting.pop(stream)
                on_committed(position)
            elif kind == http2.RESET or flags & http2.END_STREAM:
                self._waiting.pop(stream)[1](AppendFailed("etcd refused it", maybe_written=True))
        elif kind == http2.WINDOW_UPDATE and stream == 0:
            self._window += int.from_bytes(payload)
        elif kind in (http2.SETTINGS, http2.PING) and not flags & http2.ACK:
            self.send(frame(kind, http2.ACK, 0, payload if kind == http2.PING else b""))

    def _send_blocked(self) -> None:
        while self._blocked and len(self._blocked[0][1]) <= self._window:
            stream, data = self._blocked.popleft()
            self._window -= len(data)
            headers = _FIRST_HEADERS if stream == 1 else _LATER_HEADERS
            self.send(frame(http2.HEADERS, http2.END_HEADERS, stream, headers))
            while len(data) > http2.FRAME_BYTES_MAX:
                self.send(frame(http2.DATA, 0, stream, data[: http2.FRAME_BYTES_MAX]))
                data = data[http2.FRAME_BYTES_MAX :]
            self.send(frame(http2.DATA, http2.END_STREAM, stream, data))


class _Prefix:
    """Implements `world.Log`."""

    def __init__(self, number: int, port: int, puts: _Puts) -> None:
        self._number = number
        self._port = port
        self._puts = puts
        self._last = 0
        self._value_bytes_max = 1

    def submit(self, batch: RecordBatch, on_committed: OnCommitted) -> None:
        self._last += 1
        if len(batch.body) > self._value_bytes_max:
            self._value_bytes_max = len(batch.body)
        self._puts.put(self._number, Lsn(self._last), batch.body, on_committed)

    async def read(self, first: int) -> AsyncIterator[bytes]:
        keys = min(READ_KEYS_MAX, READ_BYTES_MAX // self._value_bytes_max)
        for start in range(first, self._last + 1, keys):
            page = await _post(self._port, "kv/range", self._range(start, start + keys))
            yield b"".join(b64decode(row["value"]) for row in page.get("kvs", ()))

    async def trim(self, before: int) -> None:
        done = await _post(self._port, "kv/deleterange", self._range(0, before))
        if self._number == 0 and "deleted" in done:  # One compaction serves all logs.
            await _post(self._port, "kv/compaction", {"revision": done["header"]["revision"]})

    def _range(self, *bounds: int) -> dict[str, str]:
        start, end = (b64encode(_KEY.pack(self._number, bound)).decode() for bound in bounds)
        return {"key": start, "range_end": end}


class EtcdWorld:
    """Implements `world.World`."""

    directory = None

    def __init__(self, process_ids: list[int], port: int, puts: _Puts) -> None:
        self.description = f"etcd {version_of(PROGRAM)}"
        self.process_ids = process_ids
        self._port = port
        self._puts = puts
        self._logs: list[_Prefix] = []

    async def logs(self, count: int) -> list[_Prefix]:
        self._logs += [_Prefix(n, self._port, self._puts) for n in range(len(self._logs), count)]
        return self._logs[:count]


@asynccontextmanager
async def etcd_world(directory: Path) -> AsyncIterator[EtcdWorld]:
    """Three members for as long as the context lasts."""
    ports = processes.free_ports(2 * NODES)
    async with running([_command(directory, n, ports) for n in range(NODES)], directory) as ids:
        leader = await asyncio.wait_for(_find_leader(ports[:NODES]), READY_WITHIN_S)
        _, puts = await asyncio.get_running_loop().create_connection(_Puts, HOST, leader)
        with closing(puts):
            yield EtcdWorld(ids, leader, puts)


def _command(directory: Path, number: int, ports: list[int]) -> list[str]:
    urls = [f"http://{HOST}:{port}" for port in ports]
    options = {
        "name": number,
        "data-dir": directory / f"node-{number}",
        "listen-client-urls": urls[number],
        "advertise-client-urls": urls[number],
        "listen-peer-urls": urls[NODES + number],
        "initial-advertise-peer-urls": urls[NODES + number],
        "initial-cluster": ",".join(f"{n}={url}" for n, url in enumerate(urls[NODES:])),
        "quota-backend-bytes": QUOTA_BYTES,
        "logger": "zap",
        "log-level": "error",
    }
    return [PROGRAM, *(f"--{name}={value}" for name, value in options.items())]


async def _find_leader(ports: list[int]) -> int:
    while True:
        await asyncio.sleep(POLL_S)
        for port in ports:
            with suppress(OSError, EOFError, WorldFailed):
                status = await _post(port, "maintenance/status", {})
                if status.get("leader") == status["header"]["member_id"]:
                    return port


async def _post(port: int, method: str, request: dict[str, str]) -> dict[str, Any]:
    with closing(Caller(port)) as caller:
        status, answer = await caller.post(f"/v3/{method}", json.dumps(request).encode())
    if status != 200:
        raise WorldFailed(f"etcd answers {method} with {status}: {answer[:200]!r}")
    return json.loads(answer)


def _varint(number: int) -> bytes:
    return bytes((number,)) if number < 128 else bytes((number & 127 | 128,)) + _varint(number >> 7)
