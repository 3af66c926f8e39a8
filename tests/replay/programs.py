"""Generated workflows for the Python SDK, changes of them, and the world that answers their waits.

A program is a list of operations, each with a name. Each wait has its own name as its answer.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from itertools import count
from random import Random
from typing import Any, NamedTuple

import restate as sdk

from restate_node.types.execution.replays import CHECK_HEADER

DAY = timedelta(days=1)
WAITS = ("step", "step", "call", "sleep", "promise", "answer", "answer")
KINDS = (*WAITS, "ask", "ask", "set", "get", "race", "race", "all", "all", "fail", "bug")


class Operation(NamedTuple):
    """`ask` mails an awakeable, and `answer` waits for it. A `spare` is never mailed."""

    kind: str
    name: str
    parts: tuple[Operation, ...] = ()


@dataclass
class Case:
    """One invocation. Waits with a name in `closed` get no answer yet."""

    old: list[Operation]
    new: list[Operation]
    closed: set[str]
    mailed: dict[str, str] = field(default_factory=dict[str, str])
    waiting: tuple[Operation, ...] = ()
    wrong: list[str] = field(default_factory=list[str])
    steps_in_checks: int = 0

    @property
    def promises(self) -> set[str]:
        return {one.name for one in flat([*self.old, *self.new]) if one.kind == "promise"} | {
            "undo"
        }

    def is_out_of_sight(self) -> bool:
        """Whether the change gives a mailed awakeable another number where no check can see that:
        the invocation does not wait for it now, or waits for it beside an open step.
        """
        before, after = awakeables(self.old), awakeables(self.new)
        shifted = {name for name in self.mailed if before[name] != after.get(name)}
        pending = [one for one in self.waiting if one.name in self.closed]
        if any(one.kind == "step" for one in pending):
            return bool(shifted)
        return bool(shifted - {one.name for one in pending if one.kind == "answer"})


def flat(program: list[Operation]) -> list[Operation]:
    return [part for one in program for part in one.parts or (one,)]


def awakeables(program: list[Operation]) -> dict[str, int]:
    made = (one.name for one in program if one.kind in ("ask", "spare"))
    return {name: number for number, name in enumerate(made)}


def generate(rng: Random) -> Case:
    names = (f"n{number}" for number in count())
    old: list[Operation] = []
    for _ in range(rng.randint(2, 7)):
        old.append(_operation(rng, names, old, KINDS))
    old.append(_operation(rng, names, old, WAITS))
    stop = rng.randrange(len(old))
    closed = {one.name for one in flat(old[stop:]) if rng.random() < 0.75 and one.kind != "ask"}
    return Case(old, _changed(rng, names, old), closed | {"undo", old[-1].name})


def _operation(
    rng: Random, names: Iterator[str], before: list[Operation], kinds: tuple[str, ...]
) -> Operation:
    kind = rng.choice(kinds)
    if kind in ("race", "all"):
        parts = {_operation(rng, names, before, WAITS): None for _ in range(rng.randint(2, 3))}
        return Operation(kind, next(names), tuple(parts))
    if kind == "answer":
        asked = [one.name for one in before if one.kind == "ask"]
        return Operation(kind, rng.choice(asked)) if asked else Operation("promise", next(names))
    return Operation(kind, next(names))


def _changed(rng: Random, names: Iterator[str], old: list[Operation]) -> list[Operation]:
    new, at = [*old], rng.randrange(len(old))
    one = old[at]
    match rng.choice(("none", "add", "drop", "rename", "swap", "spare", "rival", "end", "combine")):
        case "add":
            new.insert(at, _operation(rng, names, old[:at], KINDS))
        case "drop":
            del new[at]
        case "rename":
            new[at] = one._replace(name=next(names), parts=one.parts[::-1])
        case "swap":
            new[at - 1], new[at] = one, new[at - 1]
        case "spare":
            new.insert(rng.randint(0, at), Operation("spare", next(names)))
        case "rival" if one.kind in WAITS:
            rival = Operation("spare", next(names))
            new[at] = Operation("race", next(names), (one, rival._replace(kind="answer")))
            new.insert(rng.randint(0, at), rival)
        case "end":
            new.insert(at, Operation("end", next(names)))
        case "combine" if one.parts:
            others = [one._replace(kind="all" if one.kind == "race" else "race")]
            new[at : at + 1] = rng.choice((others, one.parts))
        case _:
            pass
    return new


class _Run:
    """One attempt, or one replay of a check."""

    def __init__(self, ctx: sdk.WorkflowContext, case: Case) -> None:
        self._ctx, self._case = ctx, case
        self._is_check = CHECK_HEADER in ctx.request().attempt_headers
        self._awakeables: dict[str, Any] = {}

    async def saga(self, program: list[Operation]) -> None:
        try:
            for one in program:
                if one.kind == "end":
                    return
                await self._perform(one)
        except sdk.TerminalError:
            await self._perform(Operation("step", "compensate"))
            await self._perform(Operation("promise", "undo"))

    async def _perform(self, one: Operation) -> None:
        ctx, name = self._ctx, one.name
        match one.kind:
            case "set":
                ctx.set(name, name)
            case "get":
                await ctx.get(name)
            case "spare":
                self._awakeables[name] = ctx.awakeable()[1]
            case "ask":
                id, self._awakeables[name] = ctx.awakeable()
                await ctx.run_typed(name, self._step, name=name, mail=id)
            case "fail":
                await ctx.run_typed(name, self._step, name=name, fails=True)
            case "bug":
                if name in self._case.closed:
                    raise KeyError(name)
            case _:
                await self._wait(one.kind, one.parts or (one,))

    async def _wait(self, kind: str, parts: tuple[Operation, ...]) -> None:
        parts = tuple(one for one in parts if one.kind != "answer" or one.name in self._awakeables)
        futures = {one: self._future(one) for one in parts}
        if not self._is_check:
            self._case.waiting = parts
        done = [*futures.values()]
        if kind == "race":
            done, _ = await sdk.wait_completed(*done)
        elif kind == "all":
            await sdk.gather(*done)
        for one, future in futures.items():
            if future in done and (got := await future) != one.name and one.kind != "sleep":
                self._case.wrong.append(f"{one} got {got!r}")
        if not self._is_check:
            self._case.waiting = ()

    def _future(self, one: Operation) -> Any:
        ctx, name = self._ctx, one.name
        wait = DAY if name in self._case.closed else timedelta()
        match one.kind:
            case "step":
                return ctx.run_typed(name, self._step, name=name)
            case "call":
                return ctx.service_call(echo, [ctx.key(), name])
            case "sleep":
                return ctx.sleep(wait, name)
            case "promise":
                return ctx.promise(name).value()
            case _:
                return self._awakeables[name]

    async def _step(self, name: str, mail: str = "", fails: bool = False) -> str:
        self._case.steps_in_checks += self._is_check
        if mail:
            self._case.mailed[name] = mail
        elif name in self._case.closed:
            raise ConnectionError(name)
        if fails:
            raise sdk.TerminalError(name)
        return name


CASES: dict[str, Case] = {}
"""By the key of the workflow."""
world = sdk.Service("World")


@world.handler()
async def echo(ctx: sdk.Context, asked: list[str]) -> str:
    key, name = asked
    if await ctx.run_typed("closed", _is_closed, key=key, name=name):
        await ctx.sleep(DAY)
    return name


async def _is_closed(key: str, name: str) -> bool:
    return name in CASES[key].closed


def application(*, is_new: bool, inactivity: timedelta) -> Any:
    policy = sdk.InvocationRetryPolicy(initial_interval=DAY, max_interval=DAY, max_attempts=3)
    flow = sdk.Workflow("Flow", inactivity_timeout=inactivity, invocation_retry_policy=policy)

    @flow.main(workflow_retention=99 * DAY)
    async def run(ctx: sdk.WorkflowContext) -> None:  # pyright: ignore
        case = CASES[ctx.key()]
        await _Run(ctx, case).saga(case.new if is_new else case.old)

    @flow.handler()
    async def resolve(ctx: sdk.WorkflowSharedContext, names: list[str]) -> None:  # pyright: ignore
        for name in names:
            await ctx.promise(name).resolve(name)

    return sdk.app([flow])
