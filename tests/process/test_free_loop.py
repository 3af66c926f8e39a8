"""The event loop of a node stays free while large values and long journals pass through it."""

from __future__ import annotations

import hashlib
import json
import re
import resource
import sys
from collections.abc import Callable, Iterator
from concurrent import futures
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from random import Random
from string import ascii_letters
from typing import Final

import psutil
import pytest
import restate
from restate.serde import BytesSerde

from restate_node.types.partition_keys import partition_key_of_key
from restate_node.wire.pb import service_protocol_pb2 as pb
from tests.process import watched_node
from tests.process.node_processes import NodeProcess, end, eventually, http
from tests.process.sdk_services import serve_here
from tests.waiting import whole_lines

pytestmark = [pytest.mark.process, pytest.mark.medium]

VALUE: Final = Random(1).randbytes(30_000_000)
LIMIT_BYTES: Final = 2 * 1024**3
CALLS: Final = 1000
SERVICES: Final = 1000
KEYS: Final = 20_000
KEYS_PER_CALL: Final = 500
REPETITIONS_MAX: Final = 3
ANSWER_WITHIN_S: Final = 180.0

large = restate.Service("Large")
kept = restate.VirtualObject("Kept")
awakeables: SimpleQueue[str] = SimpleQueue()
failed: set[str] = set()


@large.handler()
async def nothing(ctx: restate.Context, _: int) -> None:
    pass


@large.handler(input_serde=BytesSerde())
async def take(ctx: restate.Context, value: bytes) -> bool:
    return value == VALUE


@large.handler(output_serde=BytesSerde())
async def give(ctx: restate.Context, _: int) -> bytes:
    return VALUE


@large.handler()
async def step(ctx: restate.Context, _: int) -> bool:
    options = restate.RunOptions[bytes](serde=BytesSerde())
    return await ctx.run_typed("large", lambda: VALUE, options) == VALUE


@large.handler()
async def wait(ctx: restate.Context, _: int) -> bool:
    name, resolved = ctx.awakeable(serde=BytesSerde())
    await ctx.run_typed("tell", lambda: awakeables.put(name))
    return await resolved == VALUE


@large.handler()
async def send(ctx: restate.Context, count: int) -> bool:
    """A journal of two entries for each call. The calls wait: together they would fill a turn."""
    for _ in range(count):
        ctx.service_send(nothing, 0, send_delay=timedelta(days=1))
    return True


@kept.handler(input_serde=BytesSerde(), output_serde=BytesSerde())
async def echo(ctx: restate.ObjectContext, value: bytes) -> bytes:
    return value


@kept.handler()
async def call(ctx: restate.ObjectContext, _: int) -> bool:
    """Calls an object of the other partition."""
    half = partition_key_of_key(ctx.key()) >> 63
    other = next(key for key in ascii_letters if partition_key_of_key(key) >> 63 != half)
    return await ctx.object_call(echo, other, VALUE) == VALUE


@kept.handler()
async def keep(ctx: restate.ObjectContext, _: int) -> bool:
    ctx.set("value", VALUE, serde=BytesSerde())
    return True


@kept.handler()
async def read(ctx: restate.ObjectContext, _: int) -> bool:
    return await ctx.get("value", serde=BytesSerde()) == VALUE


@kept.handler(enable_lazy_state=True)
async def read_lazily(ctx: restate.ObjectContext, _: int) -> bool:
    return await ctx.get("value", serde=BytesSerde()) == VALUE


@kept.handler(enable_lazy_state=True, journal_retention=timedelta(0))
async def fill(ctx: restate.ObjectContext, count: int) -> bool:
    """The second attempt replays all entries. Then state and journal are deleted."""
    for number in range(count):
        ctx.set(str(number), number)
        if number % 500 == 0:
            await ctx.run_typed("stored", lambda: None)
    await ctx.run_typed("stored", lambda: None)
    if (invocation := ctx.request().id) not in failed:
        failed.add(invocation)
        raise RuntimeError("the first attempt fails")
    ctx.clear_all()
    return True


@kept.handler(enable_lazy_state=True)
async def add_keys(ctx: restate.ObjectContext, first: int) -> bool:
    for number in range(first, first + KEYS_PER_CALL):
        ctx.set(str(number), number)
    return True


@kept.handler()
async def read_last_key(ctx: restate.ObjectContext, _: int) -> bool:
    return await ctx.get(str(KEYS - 1)) == KEYS - 1


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    with watched(tmp_path_factory.mktemp("free-loop")) as started:
        yield started


@contextmanager
def watched(directory: Path) -> Iterator[NodeProcess]:
    """One node with 2 GB whose loop is watched closely, and its service."""
    started = NodeProcess(
        directory,
        "watched",
        ["default-num-partitions = 2", 'log-filter = "info,restate_node.node.process=debug"'],
        program=("python", str(Path(watched_node.__file__))),
    ).start()
    try:
        if sys.platform == "linux":
            resource.prlimit(started.running.pid, resource.RLIMIT_AS, (LIMIT_BYTES, LIMIT_BYTES))
        started.wait_ready()
        deployment = json.dumps({"uri": serve_here(large, kept)}).encode()
        eventually(
            lambda: http(f"{started.admin}/deployments", deployment)[0] == 201,
            ANSWER_WITHIN_S,
            "the service is registered",
            [started],
        )
        yield started
    finally:
        end([started])


def stalls(node: NodeProcess) -> int:
    """How often the loop computed for too long."""
    page = http(f"{node.address}metrics")[1].decode()
    found = re.search(r'^restate_event_loop_stalls_total\{cause="work".*\} (\S+)$', page, re.M)
    assert found is not None, page
    return int(float(found[1]))


@pytest.mark.slow
def test_a_body_takes_at_most_three_times_its_size(node: NodeProcess) -> None:
    """Goal: the bound includes caches and write buffers. How: the first calls of the node."""
    assert copies(node, 3, lambda: check_call(node, "Large/take", VALUE, b"true")) <= 3


@pytest.mark.slow_after(1)
@pytest.mark.parametrize(
    ("path", "body", "expected"),
    [
        pytest.param("Kept/a/echo", VALUE, VALUE, id="body and result"),
        pytest.param("Large/step", b"0", b"true", id="step"),
        pytest.param("Kept/a/call", b"0", b"true", id="call"),
        pytest.param("Large/send", b"%d" % CALLS, b"true", id="many calls", marks=pytest.mark.slow),
    ],
)
def test_calls_leave_the_loop_free(
    node: NodeProcess, path: str, body: bytes, expected: bytes
) -> None:
    """Goal: values arrive unchanged, and no turn of the loop computes for more than 20 ms. How:
    the node's own count of stalls, before and after a call.
    """
    check_free(node, lambda: check_call(node, path, body, expected))


@pytest.mark.slow
def test_a_long_journal_leaves_the_loop_free(tmp_path: Path) -> None:
    """Goal and method: as above, on a node of its own. A partition with large values reads a whole
    journal to delete it, which `protocol.partition.apply` lists as a pause.
    """
    with watched(tmp_path) as node:
        check_free(node, lambda: check_call(node, "Kept/c/fill", b"5000", b"true"))


@pytest.mark.slow
def test_state_leaves_the_loop_free(node: NodeProcess) -> None:
    """Goal and method: as above. Queries show the value, and not how it is stored."""
    for handler in ("keep", "read", "read_lazily"):
        check_free(node, partial(check_call, node, f"Kept/b/{handler}", b"0", b"true"))
    digest = hashlib.sha256(VALUE).hexdigest()
    columns = "concat(value_length, ' ', encode(sha256(value), 'hex'))"
    assert f"{len(VALUE)} {digest}".encode() in ask(node, f"SELECT {columns} FROM state")
    entries = "sys_journal WHERE entry_type = 'Command: SetState' LIMIT 1"
    stored = pb.SetStateCommandMessage(key=b"value", value=pb.Value(content=VALUE))
    digest = hashlib.sha256(stored.SerializeToString()).hexdigest()
    columns = "concat(raw_length, ' ', encode(sha256(raw), 'hex'))"
    assert f"{stored.ByteSize()} {digest}".encode() in ask(node, f"SELECT {columns} FROM {entries}")


@pytest.mark.slow
def test_a_state_of_many_keys_leaves_the_loop_free(node: NodeProcess) -> None:
    """Goal and method: as above, with a handler that gets all entries at its start."""
    for first in range(0, KEYS, KEYS_PER_CALL):
        check_call(node, "Kept/d/add_keys", b"%d" % first, b"true")
    check_free(node, lambda: check_call(node, "Kept/d/read_last_key", b"0", b"true"))


def test_an_awakeable_leaves_the_loop_free(node: NodeProcess) -> None:
    """Goal and method: as above, with a value from a client for a handler that runs."""

    def resolve() -> None:
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(check_call, node, "Large/wait", b"0", b"true")
            name = awakeables.get(timeout=ANSWER_WITHIN_S)
            url = f"{node.ingress}/restate/awakeables/{name}/resolve"
            assert http(url, VALUE, ANSWER_WITHIN_S)[0] == 202
            waiting.result()

    check_free(node, resolve)


@pytest.mark.parametrize(
    "query",
    [
        "SELECT * FROM sys_invocation LIMIT 500",
        "SELECT id, index, entry_type, entry_lite_json FROM sys_journal LIMIT 500",
        "SELECT service_key, key, value_length FROM state",
    ],
)
def test_lists_leave_the_loop_free(node: NodeProcess, query: str) -> None:
    """Goal and method: as above, with what the calls have left."""
    check_free(node, lambda: ask(node, query))


def test_many_services_leave_the_loop_free(node: NodeProcess) -> None:
    """Goal and method: as above, while one request registers them, and others list them."""
    services = [restate.Service(f"Many{number}") for number in range(SERVICES)]
    for service in services:
        for name in ("one", "two", "three"):
            service.handler(name)(nothing)
    deployment = json.dumps({"uri": serve_here(*services), "force": True}).encode()

    def register_and_list() -> None:
        status, answer = http(f"{node.admin}/deployments", deployment, ANSWER_WITHIN_S)
        assert status in (200, 201), answer[:1000]
        for path in ("services", f"deployments/{json.loads(answer)['id']}"):
            assert http(f"{node.admin}/{path}")[1].count(b'"name":"Many') == SERVICES

    check_free(node, register_and_list)


def test_a_stall_is_noticed(node: NodeProcess) -> None:
    """Goal: the tests above can fail. How: a signal makes the node compute for 30 ms."""
    before = stalls(node)
    node.running.send_signal(watched_node.STALL)
    eventually(lambda: stalls(node) > before, ANSWER_WITHIN_S, "the stall is counted", [node])


@pytest.mark.slow
def test_many_handlers_send_large_values_at_once(node: NodeProcess) -> None:
    """Goal: a node with 2 GB survives, and has less than one copy of each value. How: its memory
    while twelve handlers return one.
    """
    assert copies(node, 12, lambda: check_call(node, "Large/give", b"0", VALUE)) < 1


def copies(node: NodeProcess, count: int, work: Callable[[], None]) -> float:
    """How much the node's memory grows for each of so many calls at once, in sizes of `VALUE`."""
    process = psutil.Process(node.running.pid)
    highest = before = process.memory_info().rss
    with ThreadPoolExecutor(count) as pool:
        calls = [pool.submit(work) for _ in range(count)]
        while futures.wait(calls, timeout=0.05).not_done:
            highest = max(highest, process.memory_info().rss)
    for done in calls:
        done.result()
    return (highest - before) / count / len(VALUE)


def check_call(node: NodeProcess, path: str, body: bytes, expected: bytes) -> None:
    status, answer = http(f"{node.ingress}/{path}", body, ANSWER_WITHIN_S)
    assert (status, answer == expected) == (200, True), answer[:1000]


def ask(node: NodeProcess, query: str) -> bytes:
    content = json.dumps({"query": query}).encode()
    status, answer = http(f"{node.admin}/query", content, ANSWER_WITHIN_S)
    assert status == 200, answer[:1000]
    return answer


def check_free(node: NodeProcess, work: Callable[[], object]) -> None:
    """Fails if there are stalls each time. Other programs add to the CPU time of a turn,
    since they share caches and cores, but not always.
    """
    for _ in range(REPETITIONS_MAX):
        before = stalls(node)
        work()
        if stalls(node) == before:
            return
    blocked = [line for line in whole_lines(node.log) if "by=work" in line]
    pytest.fail("\n".join(["the loop was held each time:", *blocked[-10:]]))
