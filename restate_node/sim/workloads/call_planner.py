"""Chooses random calls for the clients, from the kinds of invocations of a run."""

from __future__ import annotations

import json
from random import Random
from typing import Final, assert_never

from restate_node.sim.load import CallKind, WorkloadSpec
from restate_node.sim.workloads.call_tracker import CallTracker, PlannedCall

STEPS_MAX: Final = 5
DEPTH_MAX: Final = 2
CONFIRM_PROBABILITY: Final = 0.2
CONFIRMATION_PROBABILITY: Final = 0.7
"""The probability that a workflow is confirmed soon after its start. The others wait until the end.
"""
REGISTER_CALLS_MAX: Final = 5
SAME_PROBABILITY: Final = 0.6
"""The probability that a call uses a known workflow or idempotency key."""


class CallPlanner:
    """The random calls of one client. `name` makes its tokens and values unique."""

    def __init__(self, load: WorkloadSpec, tracker: CallTracker, rng: Random, name: str) -> None:
        self._load = load
        self._tracker = tracker
        self._rng = rng
        self._name = name
        self._made = 0

    def next(self) -> PlannedCall | None:
        """The next call. None if there should be no call now."""
        kind = self._rng.choice(self._load.kinds)
        match kind:
            case CallKind.PROGRAM:
                return PlannedCall("Program", "run", argument=json.dumps(self._program(0)))
            case CallKind.REGISTER:
                return self._register()
            case CallKind.COUNTER:
                waits = self._rng.random() < 0.7
                return PlannedCall("Counter", "add", self._counter(), self._token(), waits=waits)
            case CallKind.WORKFLOW:
                return self._workflow()
            case CallKind.ONCE:
                key = f"i{self._rng.randrange(self._load.keys_max * 3)}"
                single = f"Program/draw {key}"
                return PlannedCall("Program", "draw", single=single, idempotency_key=key)
            case CallKind.DELAYED:
                ms = self._rng.choice((0, 100, 800, 2500))
                key = self._counter()
                return PlannedCall("Counter", "add", key, self._token(), delay_ms=ms, waits=False)
            case _:
                assert_never(kind)

    def _token(self) -> str:
        self._made += 1
        return f"{self._name}.{self._made}"

    def _counter(self) -> str:
        key = f"c{self._rng.randrange(self._load.keys_max)}"
        self._tracker.counters[key] = None
        return key

    def _register(self) -> PlannedCall | None:
        """Plan a call of a register, unless it has too many open calls: the linearizability check
        takes exponential time in their number.
        """
        key = f"r{self._rng.randrange(self._load.keys_max)}"
        if self._tracker.under_way("Register", key) >= REGISTER_CALLS_MAX:
            return None
        choice = self._rng.random()
        if choice < 0.3:
            return PlannedCall("Register", "set", key, self._token())
        if choice < 0.6:
            return PlannedCall("Register", "get", key)
        expected = self._tracker.values.get(key, "")
        return PlannedCall("Register", "swap", key, f"{expected}>{self._token()}")

    def _workflow(self) -> PlannedCall:
        known = self._tracker.workflows
        if not known or self._rng.random() >= SAME_PROBABILITY:
            known.append(f"w{len(known)}")
            if self._rng.random() < CONFIRMATION_PROBABILITY:
                planned = PlannedCall("Signup", "confirm", known[-1], self._token())
                self._tracker.planned_calls.append(planned)
        key = self._rng.choice(known[-self._load.keys_max :])
        if self._rng.random() < CONFIRM_PROBABILITY:
            return PlannedCall("Signup", "confirm", key, self._token())
        return PlannedCall(
            "Signup", "run", key, single=f"Signup {key}", waits=self._rng.random() < 0.5
        )

    def _program(self, depth: int) -> list[list[object]]:
        return [self._step(depth) for _ in range(self._rng.randint(1, STEPS_MAX))]

    def _step(self, depth: int) -> list[object]:
        kinds = ["draw", "draw", "sleep", "add", "later", "signal", "named", "both", "stop"]
        if depth < DEPTH_MAX:
            kinds += ["child", "attach"]
        if self._tracker.workflows:
            kinds.append("workflow")
        kind = self._rng.choice(kinds)
        match kind:
            case "sleep":
                return [kind, self._rng.choice((1, 30, 400, 1500))]
            case "add":
                return [kind, self._counter()]
            case "later":
                return [kind, self._counter(), self._rng.choice((0, 200, 1500))]
            case "stop":
                return [kind, self._rng.choice((1, 800))]
            case "both":
                return [kind, self._counter(), self._counter()]
            case "child" | "attach":
                return [kind, self._program(depth + 1)]
            case "workflow":
                return [kind, self._rng.choice(self._tracker.workflows)]
            case _:
                return [kind]
