"""Agents that stream words, each with a reader. It runs as a process, and prints its figures.

    python -m benchmarks.calls.streaming_application AGENTS SECONDS FORM ARGUMENT…

A word is the time at which it was written, so its reader knows its delay.
"""

from __future__ import annotations

import asyncio
import json
import resource
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from importlib import import_module
from statistics import median, quantiles
from time import perf_counter, process_time
from typing import Any, Final

import psutil
import uvloop

from benchmarks.calls.http_caller import HOST
from benchmarks.common.measurement import MEGABYTE
from benchmarks.common.processes import free_ports

WORDS_PER_S: Final = 50
FIRST_WORDS: Final = 20
READER_S: Final = 0.05
"""An agent waits so long for its reader."""
WAITING_PER_AGENT: Final = 25


@dataclass(frozen=True, slots=True)
class _Agents:
    ask: Callable[[int], AsyncIterator[float]]
    """Starts an agent with so many words, and reads them."""
    server: Sequence[int]
    """The process of the node or of the database, if it is known."""
    waiting_mb: Callable[[int], Awaitable[float]] | None = None


async def _speak(words: int, write: Callable[[float], Awaitable[None]]) -> None:
    began_s = perf_counter() + READER_S
    for number in range(words):
        await asyncio.sleep(began_s + number / WORDS_PER_S - perf_counter())
        await write(perf_counter())


@asynccontextmanager
async def _embedded(directory: str) -> AsyncIterator[_Agents]:
    import restate

    import restate_node

    service, (port,) = restate.Service("Agent"), free_ports(1)

    @service.handler()
    async def answer(ctx: Any, words: int) -> None:
        async def speak() -> None:
            async with restate_node.stream(ctx, "answer") as out:
                await _speak(words, out.write)

        await ctx.run_typed("speak", speak)

    async def ask(words: int) -> AsyncIterator[float]:
        sent = await node.client.service_send(answer, words)
        async for event in node.stream(sent.invocation_id):
            if event.kind == "chunk":
                yield event.data

    async def waiting_mb(count: int) -> float:
        process, readers = psutil.Process(node.pid), list[asyncio.StreamWriter]()
        before_bytes = process.memory_info().rss
        for _ in range(count):
            later = await node.request("POST", "/Agent/answer/send?delay=1h", 0)
            reader, writer = await asyncio.open_connection(HOST, port)
            path = f"/restate/invocation/{later['invocationId']}/stream"
            writer.write(f"GET {path} HTTP/1.1\r\nhost: {HOST}\r\n\r\n".encode())
            assert b" 200 " in await reader.readuntil(b"retry:"), "the node takes each reader"
            readers.append(writer)
        await asyncio.sleep(1)
        grown_bytes = process.memory_info().rss - before_bytes
        for writer in readers:
            writer.close()
        return grown_bytes / MEGABYTE

    async with restate_node.embedded(restate.app([service]), directory, ingress=port) as node:
        yield _Agents(ask, [node.pid], waiting_mb)


@asynccontextmanager
async def _dbos(url: str, schema: str, *server: str) -> AsyncIterator[_Agents]:
    dbos = import_module("dbos").DBOS  # an extra, which type checks do not have
    settings = {"system_database_url": url, "dbos_system_schema": schema, "log_level": "ERROR"}
    dbos(config={"name": "benchmark", **settings})

    @dbos.step()
    async def speak(words: int) -> None:
        await _speak(words, lambda word: dbos.write_stream_async("answer", word))

    @dbos.workflow()
    async def answer(words: int) -> None:
        await speak(words)
        await dbos.close_stream_async("answer")

    async def ask(words: int) -> AsyncIterator[float]:
        started = await dbos.start_workflow_async(answer, words)
        async for word in dbos.read_stream_async(started.workflow_id, "answer"):
            yield word

    dbos.launch()
    yield _Agents(ask, [int(one) for one in server])
    dbos.destroy()


FORMS: Final[dict[str, Callable[..., AbstractAsyncContextManager[_Agents]]]] = {
    "embedded": _embedded,
    "dbos": _dbos,
}


def _processor_s(process_ids: Sequence[int]) -> float:
    roots = [psutil.Process(one) for one in process_ids]
    return sum(sum(one.cpu_times()[:4]) for root in roots for one in (root, *root.children()))


async def _measure(agents: _Agents, count: int, seconds: float) -> dict[str, float]:
    async def delays_ms(words: int) -> list[float]:
        found = [(perf_counter() - word) * 1000 async for word in agents.ask(words)]
        assert len(found) == words, "a reader gets each word once"
        return found

    first = [(await delays_ms(1))[0] for _ in range(FIRST_WORDS)]
    words = max(2, int(seconds * WORDS_PER_S))
    began_s, own_s, server_s = perf_counter(), process_time(), _processor_s(agents.server)
    each = await asyncio.gather(*(delays_ms(words) for _ in range(count)))
    took_s, delays = perf_counter() - began_s, [delay for some in each for delay in some]
    figures = {
        "first_ms": median(first),
        "p50_ms": median(delays),
        "p99_ms": quantiles(delays, n=100, method="inclusive")[-1],
        "words_per_s": len(delays) / took_s,
        "own_cores": (process_time() - own_s) / took_s,
    }
    if agents.server:
        figures["server_cores"] = (_processor_s(agents.server) - server_s) / took_s
    if agents.waiting_mb is not None:
        figures["waiting_mb"] = await agents.waiting_mb(count * WAITING_PER_AGENT)
    return figures


async def _main(count: str, seconds: str, form: str, *arguments: str) -> None:
    answers, sys.stdout = sys.stdout, sys.stderr  # libraries print too
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(files_max, 65_536), files_max))
    async with FORMS[form](*arguments) as agents:
        figures = await _measure(agents, int(count), float(seconds))
    print(json.dumps(figures), file=answers, flush=True)


if __name__ == "__main__":
    uvloop.run(_main(*sys.argv[1:]))
