"""Steps that write to streams, and readers that move from node to node.

    Story/tell     step: part a │ steps side by side: b, c, d │ may suspend │ step: part a again

Each attempt of a step writes other words, or none, and returns them. It may fail at any word or
after its last write, and still write afterwards. Writes go through any node, and some are repeated.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from random import Random
from typing import Final

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.cluster.stream_reader import next_events
from restate_node.protocol.invocation.stream_cursor import StreamCursor, StreamUnavailable
from restate_node.roles.http_ingress.responses import IngressError
from restate_node.roles.http_ingress.stream_writes import submit_write
from restate_node.roles.http_ingress.submission import CallRequest, InvocationClient
from restate_node.runtime.simulated.hosts import Incarnation
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.runtime.simulated.services import ServiceCall
from restate_node.sim.history.invocations import HandlerReturned, ReplayDiverged
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.history.streams import StreamRead
from restate_node.sim.workloads.attempt_errors import RetryableError
from restate_node.sim.workloads.fake_endpoint import served
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.sim.workloads.workload import WorkloadContext, pause
from restate_node.sim.world import NodeIncarnation, World
from restate_node.types.execution.invocations import (
    RawInvocationId,
    Success,
    id_text,
    parse_id_text,
)
from restate_node.types.execution.journal import CompletionId, MessageType
from restate_node.types.execution.streams import STREAM_HEADER, EventParser, StreamEvent
from restate_node.wire.pb import service_protocol_pb2 as pb

STAGES: Final = ("a", "bcd", "a")
"""The stream parts that a story writes, stage by stage. The steps of one stage run concurrently."""
STUMBLE_PROBABILITY: Final = 0.04
REPEAT_PROBABILITY: Final = 0.15
LEAVE_PROBABILITY: Final = 0.15
"""The probability that a reader loses its connection after an event."""
SLEEPS_MS: Final = (1, 1, 450)
WORD_SECONDS: Final = 0.06
ANSWER_SECONDS: Final = 1.0
TRIES_MAX: Final = 5
PAUSE_SECONDS: Final = 0.2
STORY_PROBABILITY: Final = 0.2
READERS_MAX: Final = 16


@dataclass(slots=True)
class _Reader:
    """A reader of a stream, like a browser. It outlives the nodes that it reads from."""

    invocation: RawInvocationId
    events: list[StreamEvent] = field(default_factory=list[StreamEvent])
    at: Incarnation | None = None


class StreamWorkload:
    """The service, which runs outside of the nodes, and the readers of a run."""

    def __init__(
        self, loop: SimLoop, world: World, recorder: Recorder, now_ms: Callable[[], int]
    ) -> None:
        self._loop = loop
        self._world = world
        self._recorder = recorder
        self._now_ms = now_ms
        self._rng: Random = loop.streams.stream("stories")
        self._readers: dict[int, _Reader] = {}
        self._outputs: dict[str, list[tuple[str, str]]] = {}
        """By invocation. The last event of a stream omits a large output."""
        self._stale: list[asyncio.Task[bool]] = []

    # ------------------------------------------------------------ writers

    async def serve(self, call: ServiceCall) -> None:
        """Answer one attempt."""
        address = dict(call.head.headers)[STREAM_HEADER]
        await served({"Story/tell": partial(self._tell, address)}, self._broken)(call)

    async def _tell(self, address: str, ctx: SdkContext) -> bytes:
        output: list[tuple[str, str]] = []
        for parts in STAGES:
            texts = await self._side_by_side(address, ctx, parts, len(output))
            output += zip(parts, texts, strict=True)
            if len(parts) > 1:
                await ctx.sleep(self._now_ms() + self._rng.choice(SLEEPS_MS))
        self._outputs[ctx.invocation], result = output, json.dumps(output)
        self._recorder.add(HandlerReturned(self._recorder.now(), ctx.invocation, result))
        return result.encode()

    async def _side_by_side(
        self, address: str, ctx: SdkContext, parts: str, first: int
    ) -> list[str]:
        """Run one step per part concurrently, numbered from `first` on, and return their texts."""
        steps = [CompletionId(ctx.next_completion()) for _ in parts]
        for step in steps:
            command = pb.RunCommandMessage(result_completion_id=step.number, name="step")
            ctx.command(MessageType.RUN_COMMAND, command)
        tasks = [
            asyncio.ensure_future(ctx.execute(step, partial(self._step, address, part, number)))
            for number, (step, part) in enumerate(zip(steps, parts, strict=True), first)
        ]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
        outcomes = await ctx.results(*steps)
        return [outcome.value.decode() for outcome in outcomes if isinstance(outcome, Success)]

    async def _step(self, address: str, part: str, step_number: int) -> bytes:
        """Write random words to a stream, and return them.

        Only concurrent steps need their number, so the others often omit it.
        """
        is_numbered = part != "a" or self._rng.random() < 0.5
        step = {"stepNumber": step_number} if is_numbered else {}
        writer, count = str(self._recorder.next_number()), self._rng.choice((0, 1, 2, 3))
        batches = [[f"{writer}.{number}", " "] for number in range(count)]
        for sequence, chunks in enumerate([*batches, []] if batches else []):
            write = {"part": part, "writer": writer, "sequence": sequence, "chunks": chunks}
            if not await self._post(address, write | step | {"end": not chunks}):
                raise RetryableError("the write has failed")
            await pause(self._rng, WORD_SECONDS)
            if self._rng.random() < STUMBLE_PROBABILITY:
                self._stale.append(asyncio.ensure_future(self._write_late(address, part, step)))
                raise RetryableError("stumbled")
        return "".join(chunk for chunks in batches for chunk in chunks).encode()

    async def _write_late(self, address: str, part: str, step: Mapping[str, int]) -> bool:
        await pause(self._rng, 2 * WORD_SECONDS)
        write = {"part": part, "writer": "late", "sequence": 0, "chunks": ["late "], "end": True}
        return await self._post(address, {**write, **step})

    async def _post(self, address: str, write: Mapping[str, object]) -> bool:
        """Send a write through any node. Returns False if it is refused, or no node answers."""
        for _ in range(TRIES_MAX):
            if not (lives := self._world.lives):
                break
            life = self._rng.choice(lives)
            asking = self._loop.spawn(life.incarnation, _write_at(life, address, write), "write")
            await asyncio.wait([asking], timeout=ANSWER_SECONDS)
            if asking.done() and not asking.cancelled() and self._rng.random() > REPEAT_PROBABILITY:
                return asking.result()
        return False

    def _broken(self, invocation: str, text: str) -> None:
        self._recorder.add(ReplayDiverged(self._recorder.now(), invocation, text))

    # ------------------------------------------------------------ readers

    async def run(self, life: NodeIncarnation, stage: WorkloadContext) -> None:
        """Start invocations that stream a story, and serve the readers whose node has died."""
        node = life.node
        client = InvocationClient(node.parts.calls, node.clock, node.ports.stream())
        async with asyncio.TaskGroup() as tasks:
            while stage.writing or self._readers:
                await pause(life.rng, PAUSE_SECONDS)
                has_room = stage.writing and len(self._readers) < READERS_MAX
                if has_room and life.rng.random() < STORY_PROBABILITY:
                    tasks.create_task(self._ask(life, client))
                for number, reader in self._readers.items():
                    if reader.at is None or not reader.at.alive:
                        reader.at = life.incarnation
                        tasks.create_task(self._read(life, number, reader))

    async def _ask(self, life: NodeIncarnation, client: InvocationClient) -> None:
        """Start a story with two readers: one comes at once, the other during or after it."""
        if (handler := life.node.cache.schema.value.handler("Story", "tell")) is None:
            return
        call = client.invocation(CallRequest(handler, None, b""))
        with suppress(LeaderTimeout):
            await client.submit(call, wait=False)
            for _ in range(2):
                self._readers[self._recorder.next_number()] = _Reader(call.id)
                await pause(life.rng, 1.0)

    async def _read(self, life: NodeIncarnation, number: int, reader: _Reader) -> None:
        try:
            await _read_a_while(life, reader)
        except StreamUnavailable as missing:
            assert missing.status == 404, f"the id of a reader was refused: {missing}"
            del self._readers[number]  # Its retention is over.
            return
        except LeaderTimeout:
            pass
        reader.at = None
        if reader.events and (end := reader.events[-1]).kind == "end":
            del self._readers[number]
            if end.data["status"] == "succeeded":
                invocation = id_text(reader.invocation)
                seen = tuple(
                    (one.kind, one.part or "", one.data or "") for one in reader.events[:-1]
                )
                texts = end.data.get("output") or self._outputs[invocation]
                output = tuple((part, text) for part, text in texts)
                life.record(StreamRead, invocation, seen, output)


async def _write_at(life: NodeIncarnation, address: str, write: Mapping[str, object]) -> bool:
    *_, invocation, secret = address.split("/")
    body = json.dumps(write).encode()
    try:
        await submit_write(life.node.parts.calls, parse_id_text(invocation), secret, body)
    except IngressError:
        return False
    return True


async def _read_a_while(life: NodeIncarnation, reader: _Reader) -> None:
    last_id, parser = reader.events[-1].id if reader.events else "", EventParser()
    reading = StreamCursor(reader.invocation, life.node.cache.fingerprint, last_id)
    while not reading.has_ended:
        for event in parser.receive(await next_events(life.node.parts.calls, reading)):
            reader.events.append(event)
            if life.rng.random() < LEAVE_PROBABILITY:
                return
