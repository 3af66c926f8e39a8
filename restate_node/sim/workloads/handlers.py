"""The handlers of the users' services in a run, and the events that they record.

    Program/run       a list of steps: draw a number, sleep, call, send, wait for a signal, …
    Program/draw      draws one number, so that a second run would be visible
    Counter/add       an object: collects tokens, each of which must be in it once
    Register/set …    an object: a variable
    Signup/run …      a workflow: waits for a promise that other calls complete
    Resolver/…        completes an awakeable, or sends a named signal, for a waiting invocation

Handlers fail now and then, between any two steps, and are retried. Programs that are cancelled have
a clean-up step.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any, Final

from restate_node.runtime.simulated.services import Service
from restate_node.sim.history.invocations import (
    ControlRequested,
    HandlerReturned,
    OutcomeObserved,
    ReplayDiverged,
    StepObserved,
    TimerFired,
    TimerSet,
)
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.workloads.attempt_errors import Cancelled, HungStepError, RetryableError
from restate_node.sim.workloads.call_tracker import CallTracker
from restate_node.sim.workloads.fake_endpoint import Handler, served
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.types.execution.invocations import Outcome, Success
from restate_node.wire.pb import service_protocol_pb2 as pb

STUMBLE_PROBABILITY: Final = 0.03
HANG_PROBABILITY: Final = 0.01
PAUSING_PROBABILITY: Final = 0.1
"""If there are operators, this share of the failing attempts asks to be paused."""
STOPPED_MS: Final = 30_000
"""A sleep of this length is normally cancelled. If the cancelling invocation is lost, it ends in
time.
"""
STOPPED: Final = "stopped"
LONG_EVERY: Final = 4
LONG_MS: Final = 450
"""Some calls hold a key for so long that they are suspended meanwhile."""
SLOW_STEP_SECONDS: Final = (0.0, 0.02, 0.1, 0.5)
CHILD_SCOPES: Final = (None, "left", "right")
ALWAYS: Final = -1
"""The number of a pseudo step: a value that must be the same in every attempt."""
DUE: Final = "due"
"""A token `due/<unix ms>/<name>` belongs to a timer with that name."""


class Handlers:
    """The handlers of all simulated services in a run. They run outside of the nodes.

    `now_ms` returns the simulated time, and `skew_seconds` is the maximum difference between the
    nodes' clocks. The tracker lists running invocations for operators. `may_pause` says that an
    operator will resume paused invocations.
    """

    def __init__(
        self,
        recorder: Recorder,
        tracker: CallTracker,
        rng: Random,
        now_ms: Callable[[], int],
        skew_seconds: float,
        *,
        may_pause: bool = False,
    ) -> None:
        self._recorder = recorder
        self._tracker = tracker
        self._may_pause = may_pause
        self._rng = rng
        self._now_ms = now_ms
        self._late_stops: set[str] = set()
        """Steps that were held up, as by a pause, until their child may have woken."""
        self._skew_seconds = skew_seconds
        self.has_slow_steps = False
        """Whether steps take time, so that some of them run while their leader moves."""

    def service(self) -> Service:
        """All handlers, as one service at one address."""
        handlers: dict[str, Handler] = {
            "Program/run": self._program,
            "Program/draw": self._draw_once,
            "Counter/add": self._add,
            "Counter/tokens": self._tokens,
            "Register/set": self._set,
            "Register/get": self._get,
            "Register/swap": self._swap,
            "Signup/run": self._sign_up,
            "Signup/confirm": self._confirm,
            "Resolver/resolve": self._resolve,
            "Resolver/signal": self._signal,
        }
        return served({path: self._noted(path, h) for path, h in handlers.items()}, self._broken)

    def _noted(self, path: str, handler: Handler) -> Handler:
        """Record the start and the result of a handler."""

        async def noted(ctx: SdkContext) -> bytes:
            self._tracker.met(ctx.id, path)
            again = f"version {ctx.version}, seed {ctx.seed}, in {ctx.scope} {ctx.limit_key}"
            self._recorder.add(StepObserved(self._recorder.now(), ctx.invocation, ALWAYS, again))
            value = await handler(ctx)
            now = self._recorder.now()
            self._recorder.add(HandlerReturned(now, ctx.invocation, value.decode()))
            self._tracker.left(ctx.id)
            return value

        return noted

    # ------------------------------------------------------------ programs

    async def _program(self, ctx: SdkContext) -> bytes:
        """Run the steps of a program, and return their values as a JSON list."""
        try:
            return await self._steps(ctx)
        except Cancelled:
            await ctx.run(self._draw)
            self._stumble()
            raise

    async def _steps(self, ctx: SdkContext) -> bytes:
        values: list[str] = []
        for number, step in enumerate(json.loads(ctx.argument)):
            self._stumble()
            name = f"{ctx.invocation}/{number}"
            expected = {"signal": name, "named": name, "stop": STOPPED}.get(step[0], "")
            value = (await self._step(ctx, name, step)).decode()
            if name in self._late_stops:
                expected = ""
            now = self._recorder.now()
            self._recorder.add(StepObserved(now, ctx.invocation, number, value, expected))
            values.append(value)
        return json.dumps(values).encode()

    async def _step(self, ctx: SdkContext, name: str, step: list[Any]) -> bytes:
        match step:
            case ["draw"]:
                return await ctx.run(self._draw)
            case ["sleep", int(ms)]:
                return await self._sleep(ctx, name, ms)
            case ["add", str(key)]:
                return _value(await ctx.call("Counter", "add", key, name.encode()))
            case ["later", str(key), int(ms)]:
                return await self._send_later(ctx, name, key, ms)
            case ["signal"]:
                return await self._wait_for_signal(ctx, name)
            case ["named"]:
                ctx.send("Resolver", "signal", "", f"{ctx.invocation} {name}".encode())
                return _value(await ctx.signal(name))
            case ["child", steps]:
                argument = json.dumps(steps).encode()
                return _value(await ctx.call("Program", "run", "", argument))
            case ["both", str(one), str(other)]:
                ends = [
                    ctx.begin_call("Counter", "add", key, f"{name}/{position}".encode())[1]
                    for position, key in enumerate((one, other))
                ]
                return b" ".join(map(_value, await ctx.results(*ends)))
            case ["attach", steps]:
                return await self._attach_to_child(ctx, name, steps)
            case ["stop", int(ms)]:
                return await self._stop_child(ctx, name, ms)
            case ["workflow", str(key)]:
                target = pb.WorkflowTarget(workflow_name="Signup", workflow_key=key)
                message = pb.AttachInvocationCommandMessage(workflow_target=target)
                return self._observed(ctx, f"Signup {key}", await ctx.attach(message))
            case _:
                raise ValueError(f"unknown step: {step}")

    async def _attach_to_child(self, ctx: SdkContext, name: str, steps: list[Any]) -> bytes:
        """Ask for the child's output, wait for it, and ask again: by its id and by its idempotency
        key. With version 7 the child may be in a scope.
        """
        argument = json.dumps(steps).encode()
        scope = CHILD_SCOPES[ctx.seed % len(CHILD_SCOPES)] if ctx.version >= 7 else None
        child = await ctx.callee(ctx.send("Program", "run", "", argument, 0, name, scope=scope))
        early = await ctx.output(child)
        if early is not None:
            self._observed(ctx, child, early)
        self._stumble()
        message = pb.AttachInvocationCommandMessage(invocation_id=child)
        value = self._observed(ctx, child, await ctx.attach(message))
        target = pb.IdempotentRequestTarget(
            service_name="Program", handler_name="run", idempotency_key=name, scope=scope
        )
        message = pb.AttachInvocationCommandMessage(idempotent_request_target=target)
        self._observed(ctx, child, await ctx.attach(message))
        self._observed(ctx, child, await ctx.output(child))
        return value

    async def _stop_child(self, ctx: SdkContext, name: str, ms: int) -> bytes:
        """Start a child call that sleeps for long, and cancel it.

        The child is suspended after a while, and must still receive the cancel signal.
        """
        argument = json.dumps([["draw"], ["sleep", STOPPED_MS]]).encode()
        child = await ctx.callee(ctx.send("Program", "run", "", argument, 0, name))
        due_ms = int(await ctx.run(lambda: str(self._now_ms() + ms).encode()))
        await ctx.sleep(due_ms)
        if self._now_ms() - due_ms > STOPPED_MS * 3 // 4:
            self._late_stops.add(name)
        self._cancels(ctx, child)
        message = pb.AttachInvocationCommandMessage(invocation_id=child)
        ended = self._observed(ctx, child, await ctx.attach(message))
        return STOPPED.encode() if ended.startswith(b"409 ") else ended

    def _cancels(self, ctx: SdkContext, other: str) -> None:
        now, order = self._recorder.now(), self._recorder.next_number()
        self._recorder.add(ControlRequested(now, ctx.invocation, order, other, "CANCEL"))
        ctx.cancel(other)

    def _observed(self, ctx: SdkContext, other: str, outcome: Outcome | None) -> bytes:
        """Record the outcome of another invocation."""
        text = "nothing" if outcome is None else outcome_text(outcome)
        self._recorder.add(OutcomeObserved(self._recorder.now(), ctx.invocation, other, text))
        return text.encode()

    async def _sleep(self, ctx: SdkContext, name: str, ms: int) -> bytes:
        due_ms = await ctx.sleep(self._now_ms() + ms)
        self._rang(name, due_ms)
        return b"slept"

    async def _send_later(self, ctx: SdkContext, name: str, key: str, ms: int) -> bytes:
        """Send a delayed call.

        A separate step determines the time, so that every attempt uses the same.
        """
        due_ms = int(await ctx.run(lambda: str(self._now_ms() + ms).encode()))
        now = self._recorder.now()
        self._recorder.add(TimerSet(now, name, self._seconds(due_ms)))
        token = f"{DUE}/{due_ms}/{name}"
        ctx.send("Counter", "add", key, token.encode(), due_ms)
        return b"sent"

    async def _wait_for_signal(self, ctx: SdkContext, name: str) -> bytes:
        awakeable, signal = ctx.awakeable()
        ctx.send("Resolver", "resolve", "", f"{awakeable} {name}".encode())
        return _value(await ctx.result(signal))

    async def _resolve(self, ctx: SdkContext) -> bytes:
        awakeable, _, value = ctx.argument.decode().partition(" ")
        self._stumble()
        ctx.resolve(awakeable, value.encode())
        return b""

    async def _signal(self, ctx: SdkContext) -> bytes:
        """Send a signal whose value is its name."""
        invocation, _, name = ctx.argument.decode().partition(" ")
        self._stumble()
        ctx.send_signal(invocation, name, name.encode())
        return b""

    async def _draw_once(self, ctx: SdkContext) -> bytes:
        self._stumble()
        number = await ctx.run(self._draw)
        self._stumble()
        return number

    # ------------------------------------------------------------ objects

    async def _add(self, ctx: SdkContext) -> bytes:
        """Add a token to the counter, and return the number of tokens.

        A step between the read and the write gives other calls time.
        """
        token = ctx.argument.decode()
        if token.startswith(DUE):
            _, due_ms, timer = token.split("/", 2)
            self._rang(timer, int(due_ms))
        names, found = await ctx.keys(), await ctx.get("tokens")
        if ("tokens" in names) != (found is not None):
            self._broken(ctx.invocation, f"state has {names}, and tokens are {found!r}")
        tokens = (found or b"").split()
        number = await ctx.run(self._draw)
        if int(number[1:]) % LONG_EVERY == 0:
            await ctx.sleep(self._now_ms() + LONG_MS)
        self._stumble()
        ctx.set("last", ctx.argument)
        if self._rng.random() < 0.2:
            self._stumble()
        tokens.append(token.split("/", 2)[2].encode() if token.startswith(DUE) else ctx.argument)
        ctx.set("tokens", b" ".join(tokens))
        return str(len(tokens)).encode()

    async def _tokens(self, ctx: SdkContext) -> bytes:
        return await ctx.get("tokens") or b""

    async def _set(self, ctx: SdkContext) -> bytes:
        ctx.set("last", ctx.argument)
        await ctx.run(self._draw)
        self._stumble()
        ctx.set("value", ctx.argument)
        return b""

    async def _get(self, ctx: SdkContext) -> bytes:
        return await ctx.get("value") or b""

    async def _swap(self, ctx: SdkContext) -> bytes:
        """Compare and swap a register, with the argument `expected>new`.

        During its sleep the handler may be suspended while it holds the key.
        """
        expected, _, new = ctx.argument.decode().partition(">")
        found = (await ctx.get("value") or b"").decode()
        await ctx.sleep(self._now_ms() + self._rng.choice((1, 50, 700)))
        self._stumble()
        if found != expected:
            return b"no"
        ctx.set("value", new.encode())
        return b"yes"

    # ------------------------------------------------------------ a workflow

    async def _sign_up(self, ctx: SdkContext) -> bytes:
        number = await ctx.run(self._draw)
        self._stumble()
        confirmed = _value(await ctx.promise("confirmed"))
        ctx.set("number", number)
        return number + b" " + confirmed

    async def _confirm(self, ctx: SdkContext) -> bytes:
        failure = await ctx.complete_promise("confirmed", ctx.argument)
        return b"confirmed" if failure is None else b"again"

    # ------------------------------------------------------------ inside

    def _draw(self) -> bytes | Awaitable[bytes]:
        """Return a unique number. Now and then the step hangs."""
        if self._rng.random() < HANG_PROBABILITY:
            raise HungStepError
        number = f"#{self._recorder.next_number()}".encode()
        if self.has_slow_steps:
            return asyncio.sleep(self._rng.choice(SLOW_STEP_SECONDS), number)
        return number

    def _stumble(self) -> None:
        if self._rng.random() < STUMBLE_PROBABILITY:
            pauses = self._may_pause and self._rng.random() < PAUSING_PROBABILITY
            raise RetryableError("stumbled", pauses=pauses)

    def _rang(self, timer: str, due_ms: int) -> None:
        now = self._recorder.now()
        self._recorder.add(TimerFired(now, timer, self._seconds(due_ms), self._skew_seconds))

    def _seconds(self, unix_ms: int) -> float:
        """A Unix time in seconds of the run."""
        return self._recorder.now() + (unix_ms - self._now_ms()) / 1000

    def _broken(self, invocation: str, text: str) -> None:
        self._recorder.add(ReplayDiverged(self._recorder.now(), invocation, text))


def outcome_text(outcome: Outcome) -> str:
    """The text form of an outcome in histories."""
    if isinstance(outcome, Success):
        return outcome.value.decode()
    return f"{outcome.code} {outcome.message}"


def _value(outcome: Outcome | None) -> bytes:
    """The value of an operation that cannot fail, except when an operator ends it."""
    return b"nothing" if outcome is None else outcome_text(outcome).encode()
