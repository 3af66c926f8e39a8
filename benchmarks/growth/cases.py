"""Large pieces of work. Each function prepares one of a given size, and measures it."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from functools import partial
from typing import Final, NamedTuple

from benchmarks.calls.grown_stores import DAY_MS, HANDLER, completed_invocation
from benchmarks.calls.sleeping_service import HOST, SERVICE, VERSION
from benchmarks.growth.bench import Bench, Cost
from benchmarks.growth.service import GATES

READS: Final = 200
REGISTRATIONS: Final = 10
CREATORS: Final = 4
DELAY_S: Final = 1

_NAPS: Final = f"target_service_name = '{SERVICE}'"


async def _steps(bench: Bench, size: int) -> Cost:
    return await bench.measure(size, bench.call("/Grow/steps", size))


async def _fan_out(bench: Bench, size: int) -> Cost:
    return await bench.measure(size, bench.call("/Grow/fan_out", size))


async def _suspended_fan_out(bench: Bench, size: int) -> Cost:
    """Ends when the parent wakes: the Python SDK's `gather` then takes quadratic time."""
    await bench.call("/Idle/one/parent/send", size)
    await bench.until(1 + size, "target_service_name = 'Idle' and status = 'suspended'")

    async def end_children() -> None:
        for key in range(min(size, GATES)):
            await bench.call(f"/Idle/{key}/go")
        await bench.until(0, "target_service_name = 'Idle' and status = 'suspended'")

    return await bench.measure(size, end_children())


async def _replay(bench: Bench, size: int) -> Cost:
    await bench.call("/Long/one/run/send", size)
    await bench.until(1, "target_service_name = 'Long' and status = 'suspended'")

    async def replay() -> None:
        await bench.call("/Long/one/go")
        await bench.until(0, "target_service_name = 'Long' and status <> 'completed'")

    return await bench.measure(size, replay())


async def _large_object(bench: Bench, size: int) -> Cost:
    await bench.call("/Store/one/fill", size)

    async def read() -> None:
        for _ in range(READS):
            await bench.call("/Store/one/read_one")

    return await bench.measure(READS, read())


async def _timers(bench: Bench, size: int) -> Cost:
    await bench.hold()
    await bench.send_all(f"/{SERVICE}/nap/send?delay={DELAY_S}s", size)
    await asyncio.sleep(DELAY_S)
    return await _at_once(bench, size, f"{_NAPS} and status <> 'completed'")


async def _expiry(bench: Bench, size: int) -> Cost:
    await bench.hold()
    await bench.add_history(partial(completed_invocation, older_by_ms=DAY_MS), size)
    return await _at_once(bench, size, f"target_handler_name = '{HANDLER}'")


async def _at_once(bench: Bench, size: int, condition: str) -> Cost:
    """End the hold, so that the timers of these invocations fire together."""
    await bench.until(size, condition)
    work = asyncio.gather(bench.release(), bench.until(0, condition))
    return await bench.measure(size, work, is_held=True)


async def _schedules(bench: Bench, size: int) -> Cost:
    """Each is created, and has one run."""
    earlier = await bench.count(_NAPS)

    async def create_and_run(numbers: range) -> None:
        for number in numbers:
            schedule = {"name": f"s{number}", "target": f"{SERVICE}/nap", "every": "1d"}
            await bench.admin("POST", "/schedules", schedule)
            await bench.admin("POST", f"/schedules/s{number}/run-now", {})

    async def work() -> None:
        await asyncio.gather(*(create_and_run(range(n, size, CREATORS)) for n in range(CREATORS)))
        await bench.until(earlier + size, f"{_NAPS} and status = 'completed'")

    return await bench.measure(size, work())


async def _deployments(bench: Bench, size: int) -> Cost:
    """The cost of one more."""
    async with _manifests(1, 5) as uri:
        await _register(bench, uri, range(size))
        more = range(size, size + REGISTRATIONS)
        return await bench.measure(REGISTRATIONS, _register(bench, uri, more))


async def _services(bench: Bench, size: int) -> Cost:
    async with _manifests(size, 5) as uri:
        return await bench.measure(size, _register(bench, uri, range(1)))


async def _handlers(bench: Bench, size: int) -> Cost:
    async with _manifests(1, size) as uri:
        return await bench.measure(size, _register(bench, uri, range(1)))


async def _register(bench: Bench, uri: str, numbers: range) -> None:
    for number in numbers:
        await bench.admin("POST", "/deployments", {"uri": f"{uri}/{number}", "use_http_11": True})


@asynccontextmanager
async def _manifests(services: int, handlers: int) -> AsyncIterator[str]:
    """A server that answers each request with a manifest of that size."""
    named = [{"name": f"h{number}"} for number in range(handlers)]
    manifest = {
        "protocolMode": "REQUEST_RESPONSE",
        "minProtocolVersion": VERSION,
        "maxProtocolVersion": VERSION,
        "services": [
            {"name": f"S{number}", "ty": "SERVICE", "handlers": named} for number in range(services)
        ],
    }
    body = json.dumps(manifest)
    kind = "application/vnd.restate.endpointmanifest.v3+json"
    head = f"HTTP/1.1 200 OK\r\ncontent-type: {kind}\r\ncontent-length: {len(body)}\r\n"

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(f"{head}connection: close\r\n\r\n{body}".encode())
            await writer.drain()

    async with await asyncio.start_server(answer, HOST) as server:
        yield f"http://{HOST}:{server.sockets[0].getsockname()[1]}"


class Work(NamedTuple):
    """One case."""

    divisor: int
    """The large size is `--items` divided by this."""
    measure: Callable[[Bench, int], Awaitable[Cost]]


WORK: Final = {
    "steps": Work(10, _steps),
    "fan-out": Work(10, _fan_out),
    "suspended-fan-out": Work(100, _suspended_fan_out),
    "timers": Work(10, _timers),
    "replay": Work(10, _replay),
    "large-object": Work(10, _large_object),
    "expiry": Work(10, _expiry),
    "schedules": Work(100, _schedules),
    "deployments": Work(1000, _deployments),
    "services": Work(100, _services),
    "handlers": Work(100, _handlers),
}
