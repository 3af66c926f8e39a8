"""Each reader ends with the text of the attempts that counted. The real SDK, in virtual time."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import make_dataclass
from datetime import date, timedelta
from typing import Any

import msgspec
import pydantic
import pytest
import restate as sdk
from structlog.testing import capture_logs

import restate_node
from restate_node.client.sdk import python_sdk
from restate_node.client.streams import writers
from restate_node.embedding import StreamEvent
from restate_node.protocol.invocation import stream_writers
from restate_node.roles.worker.invoker.attempt_stream import COMMIT_IN_BLOCK
from restate_node.testing import NotFound, NotPossible
from restate_node.testing.streams import MemoryStreamTransport
from restate_node.types.execution.streams import CHUNK_BYTES_MAX
from tests.streams.readers import all_of, text_of

THREE_ATTEMPTS = sdk.InvocationRetryPolicy(max_attempts=3, on_max_attempts="kill")


class Script:
    """Steps that do something else in each attempt."""

    def __init__(self, ctx: sdk.Context, runs: Counter[str]) -> None:
        self.ctx = ctx
        self.runs = runs

    def step(self, name: str, *attempts: str, part: str = "answer", **options: Any) -> Any:
        """An attempt is words. `!` fails and `.` waits, within the block or after `|`."""

        async def act(words: str, out: Any) -> None:
            for word in words.split():
                if word == "!":
                    raise ValueError("planned")
                await (asyncio.sleep(1) if word == "." else out.write(word))

        async def run() -> None:
            within, _, after = attempts[min(self.runs[name], len(attempts) - 1)].partition("|")
            self.runs[name] += 1
            async with restate_node.stream(self.ctx, part) as out:
                await act(within, out)
            await act(after, None)

        return self.ctx.run_typed(name, run, sdk.RunOptions(**options))


def app_of(body: Callable[[Script], Awaitable[Any]], **options: Any) -> Any:
    service = sdk.Service("Agent", invocation_retry_policy=THREE_ATTEMPTS, **options)
    runs = Counter[str]()

    @service.handler()
    async def ask(ctx: sdk.Context) -> str:
        await body(Script(ctx, runs))
        return "done"

    return sdk.app([service])


async def retried(script: Script) -> None:
    await script.step("ask", "a b . !", "c d . | !", "e . f")


async def silent_retry(script: Script) -> None:
    await script.step("ask", "a b . | !", "")


async def step_fails_for_good(script: Script) -> None:
    with suppress(sdk.TerminalError):
        await script.step("ask", "a . !", "!", max_attempts=2)


async def invocation_fails_for_good(script: Script) -> None:
    await script.step("first", "a", part="kept")
    await script.step("ask", "b . !")


async def one_name_twice(script: Script) -> None:
    await script.step("first", "a . b")
    await script.step("tool", "t", part="tool")
    await script.step("second", "x . y . !", "c . d")


async def side_by_side(script: Script) -> None:
    slow = script.step("slow", "x . . . !", "a", part="slow")
    await sdk.gather(slow, script.step("quick", "b . c", part="quick"))


async def whole_before_another_result(script: Script) -> None:
    await sdk.gather(script.step("late", "x | . . . !", "b"), script.step("other", ". a"))


async def silent_retry_after_another_result(script: Script) -> None:
    await script.step("before", "a")
    script.ctx.awakeable()  # It has a handle in the SDK, and no entry in the journal.
    await script.ctx.sleep(timedelta(days=1))
    early, other = script.step("early", "x | . . . !", ""), script.step("other", ". b")
    await sdk.gather(early, other, script.step("late", "y | . . . . !", "", part="late"))
    await script.step("next", "!", "c")


async def in_tasks_and_threads_side_by_side(script: Script) -> None:
    runs = script.runs

    async def write(word: str) -> None:
        async with restate_node.stream(script.ctx, "answer") as out:
            await out.write(word)

    async def in_task() -> None:
        runs["task"] += 1
        if runs["task"] == 1:
            await asyncio.create_task(write("x"))
            await asyncio.sleep(3)
            raise ValueError("planned")

    def in_thread() -> None:
        with restate_node.stream(script.ctx, "thread") as out:
            out.write("t")

    steps = script.ctx.run_typed("task", in_task), script.ctx.run_typed("thread", in_thread)
    await sdk.gather(*steps, script.step("other", ". a"))


async def beside_a_long_step(script: Script) -> None:
    async def answer() -> None:
        await script.step("first", "a")
        await script.step("second", "x . !", "b")

    await asyncio.gather(script.step("long", ". . . . . ."), answer())


async def outside_of_steps(script: Script) -> None:
    async with restate_node.stream(script.ctx, "notes") as out:
        await out.write("1")
        await script.step("ask", "x !", "a")
        await out.write("2")
    await script.ctx.sleep(timedelta(days=1))


async def between_steps(script: Script) -> None:
    for name, *attempts in (("1", "a"), ("2", "b"), ("3", "x !", "c")):
        async with restate_node.stream(script.ctx, "answer") as out:
            await out.write(name)
        await script.step(name, *attempts)


async def around_steps(script: Script) -> None:
    async with restate_node.stream(script.ctx, "answer") as out:
        for name, *attempts in (("1", "a"), ("2", "x !", "b"), ("3", ""), ("4", "y !", "c")):
            await out.write(name)
            await out.write(":")
            await script.step(name, *attempts)
        await out.write(".")
        await script.ctx.sleep(timedelta(days=1))


async def in_a_task_of_the_handler(script: Script) -> None:
    async def note() -> None:
        await asyncio.sleep(0.5)
        async with restate_node.stream(script.ctx, "notes") as out:
            await out.write("1")

    await asyncio.gather(script.step("ask", ". a"), note())
    await script.step("next", "!", "b")


async def with_a_timeout(script: Script) -> None:
    async def ask() -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(1), restate_node.stream(script.ctx, "answer") as out:
                await out.write("a")
                await asyncio.sleep(5)

    await script.ctx.run_typed("ask", ask)
    await script.step("next", "!", "")


async def nested_blocks(script: Script) -> None:
    async def ask() -> None:
        async with restate_node.stream(script.ctx, "answer") as outer:
            for words in ("abc", "def"):
                await outer.write(words[0])
                async with restate_node.stream(script.ctx, "answer") as inner:
                    await inner.write(words[1])
                    await inner.write(words[2])
                    await outer.write(" ")

    await script.ctx.run_typed("ask", ask)


async def fallback(script: Script) -> None:
    with suppress(sdk.TerminalError):
        await script.step("ask", "x !", "a !", max_attempts=2)
    await script.step("fallback", "b", part="fallback")


async def in_threads(script: Script) -> None:
    words = ["x", "a"]

    def ask() -> None:
        with restate_node.stream(script.ctx, "answer") as out:
            out.write(words[0])
            out.write("b")

    await script.ctx.run_typed("ask", ask)
    await script.step("next", "!", "c")


async def retries_within_a_step(script: Script) -> None:
    async def tell(part: str, words: str) -> None:
        with suppress(ValueError, TimeoutError):
            async with asyncio.timeout(1), restate_node.stream(script.ctx, part) as out:
                for word in words:
                    if word == "!":
                        raise ValueError("planned")
                    await (asyncio.sleep(5) if word == "." else out.write(word))

    async def ask() -> None:
        for words in ("a", "xx!", "!", "y.", "bc"):
            await tell("answer", words)
        for part, words in (("silent", "x!"), ("last", "l!"), ("silent", "")):
            await tell(part, words)

    await script.ctx.run_typed("ask", ask)
    await script.step("next", "!", "m", part="last")


async def retry_within_a_thread(script: Script) -> None:
    def ask() -> None:
        with suppress(ValueError), restate_node.stream(script.ctx, "answer") as out:
            out.write("x")
            raise ValueError("planned")
        with restate_node.stream(script.ctx, "answer") as out:
            out.write("a")

    await script.ctx.run_typed("ask", ask)


async def in_a_closed_generator(script: Script) -> None:
    async def words() -> Any:
        async with restate_node.stream(script.ctx, "answer") as out:
            yield await out.write("a")

    async def ask() -> None:
        async with aclosing(words()) as generator:
            await anext(generator)

    await script.ctx.run_typed("ask", ask)
    await script.step("next", "!", "b")


TEXTS = {
    in_a_closed_generator: {"answer": "ab"},
    retries_within_a_step: {"answer": "abc", "last": "lm"},
    retry_within_a_thread: {"answer": "a"},
    retried: {"answer": "ef"},
    silent_retry: {},
    step_fails_for_good: {},
    invocation_fails_for_good: {"kept": "a"},
    one_name_twice: {"answer": "abcd", "tool": "t"},
    side_by_side: {"slow": "a", "quick": "bc"},
    whole_before_another_result: {"answer": "ab"},
    silent_retry_after_another_result: {"answer": "abc"},
    in_tasks_and_threads_side_by_side: {"answer": "a", "thread": "t"},
    beside_a_long_step: {"answer": "ab"},
    outside_of_steps: {"notes": "12", "answer": "a"},
    between_steps: {"answer": "1a2b3c"},
    around_steps: {"answer": "1:a2:b3:4:c."},
    in_a_task_of_the_handler: {"notes": "1", "answer": "ab"},
    with_a_timeout: {"answer": "a"},
    nested_blocks: {"answer": "abc def "},
    fallback: {"answer": "a", "fallback": "b"},
    in_threads: {"answer": "xbc"},
}


@pytest.mark.slow_after(5)
@pytest.mark.medium
@pytest.mark.parametrize("body", TEXTS)
async def test_all_readers_end_with_the_same_text(restate, body: Any) -> None:
    """Goal: the invariant. How: a live reader, a late one, and one that resumes at each id."""
    await restate.register(app_of(body))
    call = await restate.send("Agent/ask")
    live = await all_of(call.stream())
    late = await all_of(restate.stream(call.id))
    assert text_of(live) == text_of(late) == TEXTS[body]
    assert "reset" not in {event.kind for event in late}
    assert (live[-1].kind, live[-1].data) == ("end", late[-1].data)
    assert (live[-1].data["status"] == "failed") == (body is invocation_fails_for_good)
    for count, event in enumerate(live, 1):
        rest = await all_of(call.stream(after=event.id))
        assert text_of(live[:count] + rest) == TEXTS[body], event


async def test_a_step_without_a_number_replaces_its_text(restate, monkeypatch) -> None:
    """Goal: the name of a step is enough if its retry writes. How: no step knows its number."""
    monkeypatch.setattr(python_sdk, "step_number", lambda _: None)
    await restate.register(app_of(whole_before_another_result))
    assert text_of(await all_of((await restate.send("Agent/ask")).stream())) == {"answer": "ab"}


async def test_a_reader_sees_a_retry(restate) -> None:
    """Goal: the events of the manual. How: all of one invocation."""
    await restate.register(app_of(lambda script: script.step("ask", "a . !", "b c")))
    events = await all_of((await restate.send("Agent/ask")).stream())
    assert [(event.kind, event.part, event.data) for event in events] == [
        ("chunk", "answer", "a"),
        ("reset", "answer", None),
        ("chunk", "answer", "b"),
        ("chunk", "answer", "c"),
        ("end", None, {"status": "succeeded", "output": "done"}),
    ]


@pytest.mark.slow_after(1)
@pytest.mark.medium
@pytest.mark.restate(nodes=3)
@pytest.mark.parametrize("victim", ["n1", "n2", "n3", "application"])
async def test_a_crash_in_the_middle(restate, victim: str) -> None:
    """Goal: writers and readers outlast any process. How: kill one at the second word."""
    application = await restate.register(app_of(lambda script: script.step("ask", "a . b . . c")))
    events: list[StreamEvent] = []
    async for event in (await restate.send("Agent/ask")).stream():
        events.append(event)
        if len(events) == 2 and victim == "application":
            application.crash()
            application.start()
        elif len(events) == 2:
            restate.kill(victim)
    assert text_of(events) == {"answer": "abc"}


async def test_writes_are_activity(restate) -> None:
    """Goal: a long answer is not aborted. How: a word each second, with timeouts of two."""
    limits = dict.fromkeys(("inactivity_timeout", "abort_timeout"), timedelta(seconds=2))

    async def body(script: Script) -> None:
        async def ask() -> None:
            async with restate_node.stream(script.ctx, "answer") as out:
                for _ in range(160):  # Virtual time would skip a longer pause for the node.
                    await out.write("a")
                    await asyncio.sleep(0.05)

        await script.ctx.run_typed("ask", ask)

    await restate.register(app_of(body, **limits))
    events = await all_of((await restate.send("Agent/ask")).stream())
    assert [event.kind for event in events] == ["chunk"] * 160 + ["end"]


@pytest.mark.parametrize(("stop", "text"), [("kill", {}), ("cancel", {"answer": "a"})])
async def test_a_stop_in_the_middle(restate, stop: str, text: dict[str, str]) -> None:
    """Goal: a cancelled attempt counts, and a killed one does not. How: stop at a chunk."""
    await restate.register(app_of(lambda script: script.step("ask", "a . . . b")))
    call, events = await restate.send("Agent/ask"), []
    async for event in call.stream():
        events.append(event)
        if len(events) == 1:
            await getattr(call, stop)()
    assert (text_of(events), events[-1].data["error"]["code"]) == (text, 409)


MODELS = [
    pydantic.create_model("Model", day=date)(day=date.min),
    msgspec.defstruct("Struct", ["day"])(date.min),
    make_dataclass("Data", ["day"])(date.min),
]
LARGEST = "x" * CHUNK_BYTES_MAX
CHUNKS = {
    "any": (["a\n\nevent: end\r\n", "<b>\u2028é", {"n": [1, None]}, 2**70, None, ""], None, ""),
    "half an emoji": (["\ud83d", "\ude00", {"\ud83d": "\\\ud83d"}], None, ""),
    "largest": (["\n" * CHUNK_BYTES_MAX], None, ""),
    "many": (list(range(3000)), None, ""),
    "models": (MODELS, [{"day": "0001-01-01"}] * 3, ""),
    "long text": (["é" * CHUNK_BYTES_MAX], ["é" * 8192] * 8, ""),
    "too large": (["a", [LARGEST], "b"], ["a", "b"], "a chunk is larger than 65536 bytes"),
    "bytes": (["a", b"bytes"], ["a"], "a chunk must be text or JSON"),
    "nan": ([float("nan")], [], "a chunk must be text or JSON"),
    "full": ([LARGEST] * 6, [LARGEST] * 3, "the stream is full"),
}
"""What is written, what arrives if that differs, and the warning."""


@pytest.mark.medium
@pytest.mark.parametrize("case", CHUNKS)
async def test_chunks_and_limits(restate, monkeypatch, caplog, case: str) -> None:
    """Goal: a chunk arrives, or both sides learn of its loss. It fails no step. How: a table."""
    chunks, arriving, warning = CHUNKS[case]
    monkeypatch.setattr(stream_writers, "STREAM_BYTES_MAX", 200_000)

    async def body(script: Script) -> None:
        async def ask() -> None:
            async with restate_node.stream(script.ctx, "answer") as out:
                for chunk in chunks:
                    await out.write(chunk)

        await script.ctx.run_typed("ask", ask)

    await restate.register(app_of(body))
    *events, end = await all_of((await restate.send("Agent/ask")).stream())
    assert [event.data for event in events] == (chunks if arriving is None else arriving)
    assert (end.data["status"], "incomplete" in end.data) == ("succeeded", bool(warning))
    assert caplog.text.count(f"is incomplete: {warning}") == bool(warning)


async def refuse(*_: object) -> None:
    raise ConnectionRefusedError


async def test_an_unreachable_address_fails_no_step(restate, monkeypatch, caplog) -> None:
    """Goal: the model is asked once, and both sides are told. How: refuse each connection."""
    monkeypatch.setattr(MemoryStreamTransport, "post", refuse)
    await restate.register(app_of(lambda script: script.step("ask", "a b", "!")))
    (end,) = await all_of((await restate.send("Agent/ask")).stream())
    assert end.data == {"status": "succeeded", "output": "done", "incomplete": True}
    assert caplog.text.count("ingress.advertised-address") == 1


async def before_the_first_step(script: Script) -> None:
    async with restate_node.stream(script.ctx, "answer") as out:
        await out.write("1")
    await script.step("ask", "a")


@pytest.mark.parametrize(
    ("body", "count"), [(in_a_task_of_the_handler, 1), (before_the_first_step, 0), (retried, 0)]
)
async def test_text_beside_a_step_gets_a_warning(restate, caplog, body: Any, count: int) -> None:
    """Goal: whoever loops over a framework's events learns the remedy. How: the log."""
    writers._warn_once.cache_clear()
    await restate.register(app_of(body))
    await restate.call("Agent/ask")
    assert caplog.text.count(writers.OUTSIDE_STEPS) == count


async def test_a_cancelled_step_stops_writing(restate) -> None:
    """Goal: its write raises, and the clean-up writes. How: the handler notices it only later."""

    async def body(script: Script) -> None:
        answer = script.step("ask", "a . " * 30)
        await sdk.wait_completed(answer, script.step("short", ""))
        await asyncio.sleep(20)
        try:
            await answer
        finally:
            await script.step("clean up", "b . c . d", part="clean-up")

    await restate.register(app_of(body))
    call, events = await restate.send("Agent/ask"), []
    async for event in call.stream():
        events.append(event)
        if len(events) == 2:
            await call.cancel()
    assert text_of(events) == {"answer": "aaa", "clean-up": "bcd"}


async def test_a_retry_within_a_cancelled_step_keeps_its_text(restate) -> None:
    """Goal: a stop neither replaces the answer nor asks again. How: a loop retries any error."""
    asked: list[str] = []

    async def ask(ctx: sdk.Context) -> None:
        for word in "axy":
            with suppress(Exception):
                async with restate_node.stream(ctx, "answer") as out:
                    asked.append(word)
                    for _ in range(30):
                        await out.write(word)
                        await asyncio.sleep(1)

    async def body(script: Script) -> None:
        answer = script.ctx.run_typed("ask", ask, ctx=script.ctx)
        await sdk.wait_completed(answer, script.step("short", ""))
        await asyncio.sleep(20)
        await answer

    await restate.register(app_of(body))
    call, events = await restate.send("Agent/ask"), []
    async for event in call.stream():
        events.append(event)
        if len(events) == 2:
            await call.cancel()
    assert (text_of(events), asked) == ({"answer": "aaa"}, ["a"])


async def test_readers_learn_of_retries_and_pauses(restate) -> None:
    """Goal: no reader is left with half a sentence. How: use up two attempts, and resume."""
    policy = sdk.InvocationRetryPolicy(max_attempts=2, on_max_attempts="pause")
    service, runs = sdk.Service("Agent", invocation_retry_policy=policy), Counter[str]()

    @service.handler()
    async def ask(ctx: sdk.Context) -> None:
        await Script(ctx, runs).step("ask", "x . !", "y . !", "a")

    await restate.register(sdk.app([service]))
    call, events = await restate.send("Agent/ask"), []
    async for event in call.stream(status=True):
        events.append(event)
        if event.data == {"status": "paused", "incomplete": False}:
            await call.resume()
    statuses = [event.data["status"] for event in events if event.kind == "status"]
    assert statuses == ["running", "retrying", "running", "paused", "running"]
    resumed = max(index for index, event in enumerate(events) if event.kind == "status")
    assert (text_of(events[:resumed]), text_of(events)) == ({}, {"answer": "a"})


@pytest.mark.parametrize("is_reachable", [True, False])
async def test_a_commit_keeps_the_text_of_a_session(restate, monkeypatch, is_reachable) -> None:
    """Goal: text and database agree. How: fail within a block, and before a commit."""
    sessions = pytest.importorskip("restate.sessions")
    agent = sessions.SessionObject("Agent", migrations=["CREATE TABLE said (word TEXT)"])
    words = iter("axybc")

    @agent.handler
    async def ask(ctx: Any) -> None:
        for word in words:
            async with restate_node.stream(ctx, "answer") as out:
                await out.write(word)
                assert word != "x", "planned"
            assert word != "y", "planned"
            await ctx.db.execute("INSERT INTO said VALUES (?)", [word])

    if not is_reachable:
        monkeypatch.setattr(MemoryStreamTransport, "post", refuse)
    await restate.register(sdk.app([agent]))
    events = await all_of((await restate.send("Agent/k/ask")).stream())
    assert text_of(events) == ({"answer": "abc"} if is_reachable else {})
    assert ("incomplete" in events[-1].data) != is_reachable


@pytest.mark.parametrize("is_within", [True, False])
async def test_a_commit_within_a_block_gets_a_warning(restate, is_within: bool) -> None:
    """Goal: a session learns that a retry would lose committed text. How: the log."""
    sessions = pytest.importorskip("restate.sessions")
    agent = sessions.SessionObject("Agent", migrations=["CREATE TABLE said (word TEXT)"])

    @agent.handler
    async def ask(ctx: Any) -> None:
        for word in "ab":
            async with restate_node.stream(ctx, "answer") as out:
                await out.write(word)
                if is_within:
                    await ctx.db.execute("INSERT INTO said VALUES (?)", [word])
            await ctx.db.execute("INSERT INTO said VALUES (?)", [word])

    await restate.register(sdk.app([agent]))
    with capture_logs() as logs:
        await restate.call("Agent/k/ask")
    assert [line["event"] for line in logs].count(COMMIT_IN_BLOCK) == is_within


async def test_a_step_cannot_use_the_block_of_its_handler(restate) -> None:
    """Goal: text that a replay would lose is refused. How: the error of the attempts."""

    async def body(script: Script) -> None:
        async with restate_node.stream(script.ctx, "answer") as out:
            await script.ctx.run_typed("ask", out.write, chunk="a")

    await restate.register(app_of(body))
    (end,) = await all_of((await restate.send("Agent/ask")).stream())
    assert "open one within the step" in end.data["error"]["message"]


async def test_ids_fit_only_their_stream(restate) -> None:
    """Goal: no reader gets text with a gap. How: ids of other streams, and a purge."""
    await restate.register(app_of(lambda script: script.step("ask", "a")))
    one, other = await restate.send("Agent/ask"), await restate.send("Agent/ask")
    first, _ = await all_of(one.stream())
    for call, last_id in ((other, first.id), (one, f"9{first.id}")):
        *events, _ = await all_of(call.stream(after=last_id))
        expected = [("reset", None), ("reset", "answer"), ("chunk", "answer")]
        assert [(event.kind, event.part) for event in events] == expected
    with pytest.raises(NotPossible, match="bad Last-Event-ID"):
        await all_of(one.stream(after="7"))
    await one.purge()
    with pytest.raises(NotFound):
        await all_of(one.stream())
