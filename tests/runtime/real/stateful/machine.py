"""Seeded stateful tests: random sequences of rules, in virtual time, and a check after each.

Half of the rare rules are left out of each sequence, so that the others meet more often (swarm
testing). A failed sequence is shrunk, and its error lists the steps that remain.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, TypeVar

import pytest

from restate_node.runtime.simulated.loop import simulate
from tests.runtime.real.stateful.wire import Wire

Item = TypeVar("Item")
Step = tuple[str, dict[str, Any]]

STEPS_MAX = 20
EITHER = (False, True)
INDEXES = range(6)
ALL_BYTES = 256_000
PIECES = (ALL_BYTES, 65_536, 16_384, 1460, 9, 1, 0)
PATIENCE_S = 45
"""Later, the timeouts for stalled peers would be right to end a call."""
_CONTENT = Random(0).randbytes(1 << 20)


def rule(weight: int = 1, **choices: Sequence[Any]) -> Callable[[Any], Any]:
    """Mark a method as a step, and name the values of each argument."""

    def marked(method: Any) -> Any:
        method.weight, method.choices = weight, choices
        return method

    return marked


def sizes_around(*limits: int) -> list[int]:
    return sorted({0, 1, 3 * max(limits), *(one + off for one in limits for off in (-1, 0, 1))})


def content(number: int, size: int) -> bytes:
    """Bytes that differ from those of another number."""
    return _CONTENT[number : number + size]


def pick(among: Sequence[Item], index: int) -> list[Item]:
    """One of them, counted from the newest. The list is empty if there are none."""
    return [among[~(index % len(among))]] if among else []


class Machine:
    """Calls over wires. A call has events in `held`, for which a party to it waits."""

    def __init__(self, patch: pytest.MonkeyPatch) -> None:
        self.loop = asyncio.get_running_loop()
        self.wires: list[Wire] = []
        self.calls: list[Any] = []

    async def check(self) -> None:
        """Let all calls end, and assert the invariants."""
        raise NotImplementedError

    def open_wires(self) -> list[Wire]:
        return [wire for wire in self.wires if wire.is_open]

    @rule(4, out_bytes=PIECES, in_bytes=PIECES, rounds=(1, 2, 5, 50))
    async def bytes_move(
        self, out_bytes: int = ALL_BYTES, in_bytes: int = ALL_BYTES, rounds: int = 10_000
    ) -> None:
        quiet_rounds = 0
        while rounds and quiet_rounds < 2:
            await asyncio.sleep(1e-4)
            moved = [wire.move(out_bytes, in_bytes) for wire in self.wires]
            rounds, quiet_rounds = rounds - 1, 0 if any(moved) else quiet_rounds + 1

    @rule(seconds=(1, 6, 11))
    async def time_passes(self, seconds: int) -> None:
        if self.loop.time() < PATIENCE_S:
            await self.wait(seconds)

    @rule(index=INDEXES)
    async def goes_on(self, index: int) -> None:
        for call in pick([call for call in self.calls if call.held], index):
            call.held.pop(next(iter(call.held))).set()

    async def wait(self, seconds: int) -> None:
        for _ in range(0, seconds, 10):
            await self.bytes_move()
            await asyncio.sleep(min(seconds, 10))
        await self.bytes_move()

    async def let_all_go_on(self) -> None:
        while any(call.held for call in self.calls):
            await self.bytes_move()
            await self.goes_on(0)


def explore(kind: type[Machine], seed: int, sequences: int, *, shrinks: bool = True) -> None:
    """Raise the error of the first sequence that fails."""
    rng = Random(seed)
    for _ in range(sequences):
        steps = _draw(kind, rng)
        if (error := _play(kind, steps)) is None:
            continue
        for at in reversed(range(len(steps) if shrinks else 0)):
            if repr(_play(kind, fewer := steps[:at] + steps[at + 1 :])) == repr(error):
                steps = fewer
        error.add_note("\n".join(f"{name}({arguments})" for name, arguments in steps))
        raise error


def _draw(kind: type[Machine], rng: Random) -> list[Step]:
    rules = [method for name in dir(kind) if hasattr(method := getattr(kind, name), "choices")]
    rules = [one for one in rules if one.weight > 1 or rng.random() < 0.5]
    drawn = rng.choices(rules, [one.weight for one in rules], k=rng.randint(1, STEPS_MAX))
    return [
        (one.__name__, {name: rng.choice(values) for name, values in one.choices.items()})
        for one in drawn
    ]


def _play(kind: type[Machine], steps: list[Step]) -> Exception | None:
    async def main(_: object) -> None:
        machine = kind(patch)
        for name, arguments in steps:
            await getattr(machine, name)(**arguments)
        await machine.check()

    with pytest.MonkeyPatch.context() as patch:
        try:
            simulate(0, main)
        except Exception as error:
            return error
    return None
