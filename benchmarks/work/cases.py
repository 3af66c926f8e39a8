"""The cases of `benchmarks.work`. Each runs on a new node, and ends its process afterwards."""

from __future__ import annotations

import asyncio
import gc
import json
import os
import socket
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final, TypeAlias

import restate_node
from benchmarks.append.cluster_files import places, write_configuration
from benchmarks.append.world import WorldFailed
from benchmarks.calls.application import restate_application
from benchmarks.calls.duplex_service import duplex_service
from benchmarks.calls.http_caller import Caller
from benchmarks.calls.workloads import KEYS, WORKLOADS
from benchmarks.common.processes import free_ports
from benchmarks.work.counter import WorkCounter
from benchmarks.work.machine import Machine
from restate_node.client.connection import local_dialer
from restate_node.node.config.loading import load_config
from restate_node.node.config.sources import read_text
from restate_node.node.embedded.process import run_embedded
from restate_node.node.process import main as process
from restate_node.node.process import serve
from restate_node.node.process.log_setup import configure_log
from restate_node.node.serving import admin_api as admin_api  # once for all cases
from restate_node.roles.worker.replica.partition_store import PartitionStore
from restate_node.runtime.simulated.patching import patched, replaced

EMBEDDED: Final = "embedded"
NAMES: Final = ("steps", "object", "workflow", "delayed", EMBEDDED)
INSTRUCTIONS: Final = "instructions"
CALLS_MIN: Final = 48
CALLS_OF_CALLER: Final = 8
WARM_UP_IN_FLIGHT: Final = 64
SETTLED_S: Final = 2.0
PAUSE_S: Final = 0.05

Call: TypeAlias = Callable[[int, int], Awaitable[object]]
"""Gets the number of its caller, and its own."""


@dataclass(frozen=True, slots=True)
class Case:
    workload: str
    in_flight: int
    partitions: int

    def __str__(self) -> str:
        return f"{self.workload}, {self.in_flight} in flight, {self.partitions} partitions"


@dataclass(frozen=True, slots=True)
class Work:
    """What one call takes on average."""

    counts: dict[str, float]
    by_function: Counter[str]


def measure(case: Case, directory: Path) -> Work:
    """Count the work. The node is left running, so the process MUST end afterwards."""
    counter, numbers, stack = WorkCounter(), count(), AsyncExitStack()
    machine = Machine(counter, has_link=case.workload == EMBEDDED)
    calls = max(CALLS_MIN, case.in_flight * (2 if case.workload == EMBEDDED else CALLS_OF_CALLER))

    async def make_calls(total: int, in_flight: int) -> None:
        left = iter(range(total))

        async def work(caller: int) -> None:
            for _ in left:
                await call(caller, next(numbers))

        await asyncio.gather(*map(work, range(in_flight)))

    no_imports = replaced(serve, "import_late_parts", lambda *_, **__: asyncio.sleep(0))
    gc.disable()  # It only takes time.
    with patched([*machine.patches(), no_imports]):
        start = _start_embedded if case.workload == EMBEDDED else _start_served
        call = machine.run(start(case, directory, machine, stack))
        machine.run(asyncio.sleep(SETTLED_S))
        warm_up = KEYS if case.workload == "object" else 2 * WARM_UP_IN_FLIGHT
        machine.run(make_calls(warm_up, WARM_UP_IN_FLIGHT))
        stores = [one for one in gc.get_objects() if type(one) is PartitionStore]
        _write(stores)
        with counter.counting():
            machine.run(make_calls(calls, case.in_flight))
            _write(stores)
    _LEFT_RUNNING.append((machine, stack))
    counts = {INSTRUCTIONS: counter.instructions, **counter.calls}
    return Work(
        {name: round(total / calls, 2) for name, total in counts.items()},
        Counter({name: round(total / calls) for name, total in counter.by_function().items()}),
    )


_LEFT_RUNNING: Final[list[object]] = []
"""Collecting them would run the `finally` of their tasks, without a loop."""


def _write(stores: list[PartitionStore]) -> None:
    """Buffered rows belong to the calls that have changed them."""
    for store in sorted(stores, key=lambda store: store.partition):
        store.write()


async def _start_served(
    case: Case, directory: Path, machine: Machine, stack: AsyncExitStack
) -> Call:
    service_port, *ports = free_ports(4)
    (place,) = places(ports)
    file = write_configuration(directory, place, [place], 1, case.partitions)
    flags = [f"--config-file={file}", "--log-filter=error"]
    options = load_config(flags, {"RESTATE_HUGE_PAGES": "false"}, read_text).options
    configure_log(options)
    _LEFT_RUNNING.append(machine.node.create_task(process.run_process(options)))
    uri = await stack.enter_async_context(duplex_service(service_port))
    admin, status = Caller(place.admin_port), 0
    while status != 201:
        await asyncio.sleep(PAUSE_S)
        with suppress(OSError):
            status, _ = await admin.post("/deployments", json.dumps({"uri": uri}).encode())
    admin.close()
    workload = WORKLOADS[case.workload]
    callers = [Caller(place.ingress_port) for _ in range(max(case.in_flight, WARM_UP_IN_FLIGHT))]

    async def call(caller: int, number: int) -> None:
        path = workload.path.format(key=number % KEYS, new=number)
        status, answer = await callers[caller].post(path, workload.next_body())
        if status not in (200, 202):
            raise WorldFailed(f"a call got the status {status}: {answer[:200]!r}")

    return call


async def _start_embedded(
    case: Case, directory: Path, machine: Machine, stack: AsyncExitStack
) -> Call:
    def start_node(home: Path, lock: int) -> tuple[socket.socket, Any]:
        near, far = socket.socketpair()
        os.dup2(far.fileno(), 0)
        _LEFT_RUNNING.append(machine.node.create_task(run_embedded(home, os.dup(lock))))
        return near, SimpleNamespace(wait=lambda: 0)

    application, steps = restate_application()
    config = {"default-num-partitions": case.partitions, "huge-pages": False}
    with patched([replaced(local_dialer, "_start_node", start_node)]):
        embedding = restate_node.embedded(application, directory, config=config, version="1")
        node = await stack.enter_async_context(embedding)
    return lambda _, number: node.client.service_call(steps, number)
