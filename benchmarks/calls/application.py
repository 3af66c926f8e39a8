"""An application with a handler of three steps, which calls it itself. It runs as a process.

    python -m benchmarks.calls.application FORM ARGUMENT…

After its first call it prints the ids of its processes. For each line `IN_FLIGHT SECONDS` of its
input it then makes calls, and prints their latencies. Its start and its memory are measured, so
each form imports only what it needs.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, suppress
from importlib import import_module
from itertools import count
from time import perf_counter
from typing import Any, Final, TypeAlias

import uvloop

from benchmarks.calls.http_caller import HOST, Caller

STEPS: Final = 3
THREADS_MAX: Final = 256
PAUSE_S: Final = 0.01

Call: TypeAlias = Callable[[int], Awaitable[int]]
Started: TypeAlias = tuple[Call, list[int]]
"""How to call the handler, and the ids of the processes that the application has started."""


async def _add_one(value: int) -> int:
    return value + 1


def restate_application() -> tuple[Any, Any]:
    import restate

    service = restate.Service("Benchmark")

    @service.handler()
    async def steps(ctx: Any, value: int) -> int:
        for _ in range(STEPS):
            value = await ctx.run_typed("add", _add_one, value=value)
        return value

    return restate.app([service]), steps


@asynccontextmanager
async def _embedded(directory: str) -> AsyncIterator[Started]:
    import restate_node

    application, steps = restate_application()
    async with restate_node.embedded(application, directory) as node:
        yield lambda value: node.client.service_call(steps, value), [node.pid]


@asynccontextmanager
async def _connected(url: str) -> AsyncIterator[Started]:
    import restate_node

    application, steps = restate_application()
    async with restate_node.connect(application, url, name="benchmark", version="v1") as node:
        yield lambda value: node.client.service_call(steps, value), []


@asynccontextmanager
async def _served(port: str, admin_port: str, ingress_port: str) -> AsyncIterator[Started]:
    import restate

    application, steps = restate_application()
    serving = asyncio.create_task(restate.serve(application, host=HOST, port=int(port)))
    deployment = json.dumps({"uri": f"http://{HOST}:{port}"}).encode()
    while True:
        with closing(Caller(int(admin_port))) as admin, suppress(OSError, EOFError):
            if (await admin.post("/deployments", deployment))[0] in (200, 201):
                break
        await asyncio.sleep(PAUSE_S)
    async with restate.create_client(f"http://{HOST}:{ingress_port}") as client:
        yield lambda value: client.service_call(steps, value), []
    serving.cancel()


def _dbos(url: str, schema: str) -> Any:
    dbos = import_module("dbos").DBOS  # an extra, which type checks do not have
    settings = {"system_database_url": url, "dbos_system_schema": schema, "log_level": "ERROR"}
    dbos(config={"name": "benchmark", **settings})
    return dbos


@asynccontextmanager
async def _dbos_async(url: str, schema: str) -> AsyncIterator[Started]:
    dbos = _dbos(url, schema)
    add_one = dbos.step()(_add_one)

    @dbos.workflow()
    async def steps(value: int) -> int:
        for _ in range(STEPS):
            value = await add_one(value)
        return value

    dbos.launch()
    yield steps, []
    dbos.destroy()


@asynccontextmanager
async def _dbos_threads(url: str, schema: str) -> AsyncIterator[Started]:
    dbos = _dbos(url, schema)

    @dbos.step()
    def add_one(value: int) -> int:
        return value + 1

    @dbos.workflow()
    def steps(value: int) -> int:
        for _ in range(STEPS):
            value = add_one(value)
        return value

    dbos.launch()
    with ThreadPoolExecutor(THREADS_MAX) as threads:
        yield lambda value: asyncio.wrap_future(threads.submit(steps, value)), []
    dbos.destroy()


FORMS: Final[dict[str, Callable[..., AbstractAsyncContextManager[Started]]]] = {
    "embedded": _embedded,
    "served": _served,
    "connected": _connected,
    "dbos-async": _dbos_async,
    "dbos-threads": _dbos_threads,
}


async def _call_for(seconds: float, call: Call, in_flight: int) -> list[float]:
    latencies_ms, values, due_s = list[float](), count(), perf_counter() + seconds

    async def work() -> None:
        while (sent_s := perf_counter()) < due_s or not latencies_ms:
            value = next(values)
            assert await call(value) == value + STEPS, "each step adds one"
            latencies_ms.append((perf_counter() - sent_s) * 1000)

    await asyncio.gather(*(work() for _ in range(in_flight)))
    return latencies_ms


async def _main(form: str, *arguments: str) -> None:
    answers, sys.stdout = sys.stdout, sys.stderr  # libraries print too
    async with FORMS[form](*arguments) as (call, process_ids):
        await _call_for(0, call, 1)
        print(json.dumps([os.getpid(), *process_ids]), file=answers, flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            in_flight, seconds = line.split()
            latencies_ms = await _call_for(float(seconds), call, int(in_flight))
            print(json.dumps(latencies_ms), file=answers, flush=True)


if __name__ == "__main__":
    uvloop.run(_main(*sys.argv[1:]))
