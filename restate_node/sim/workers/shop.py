"""The application of a run, and what its workers and callers observe.

    caller ─▶ Orders/run or Fragile/run ─ a step ─ call ─▶ Ledger/book ─ [sleep] ─▶ its name

Callers never retry, so only the link can repeat a call, and few use an idempotency key. `Fragile`
has one attempt: the first failure ends its invocation.
"""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from random import Random
from typing import Final

from restate_node.client.api.client import IngressClient
from restate_node.client.errors import EmbeddingError
from restate_node.client.sdk.step_host import STEP_HOST, StepCall
from restate_node.protocol.partition.rows import tables
from restate_node.protocol.partition.rows.tables import TableReader
from restate_node.runtime.asgi import AsgiApplication
from restate_node.runtime.simulated.hosts import SimClock
from restate_node.runtime.simulated.services import CallerDisconnected, ServiceCall
from restate_node.sim.workers.application import application_of
from restate_node.sim.workers.step_checker import StepChecker
from restate_node.sim.workloads.fake_endpoint import Handler, served
from restate_node.sim.workloads.fake_sdk import SdkContext
from restate_node.types.workers.link import CHECK_HEADER, INVOCATION_HEADER

ORDERS: Final = "Orders"
FRAGILE: Final = "Fragile"
LEDGERS: Final = 8
STEP_SECONDS: Final = (0.0, 0.0, 0.05, 0.3, 0.3, 2.5)
"""The possible durations of a step. The longest exceeds the time that a worker has to stop."""
SLEEPS_MS: Final = (0, 0, 0, 400, 8000)
_RUN: Final = {"ty": "SERVICE", "handlers": [{"name": "run"}]}
_SERVICES: Final = (
    {"name": ORDERS, **_RUN},
    {"name": FRAGILE, **_RUN, "retryPolicyMaxAttempts": 1, "retryPolicyOnMaxAttempts": "KILL"},
    {"name": "Ledger", "ty": "VIRTUAL_OBJECT", "handlers": [{"name": "book"}]},
)


@dataclass(slots=True)
class Order:
    """One call, and the invocations that workers have seen for it."""

    name: str
    is_open: bool = True
    is_accepted: bool = False
    invocations: set[str] = field(default_factory=set[str])


class Shop:
    """The handlers and orders of the simulated application. It outlives all processes."""

    def __init__(self, clock: SimClock, rng: Random, found: Callable[[str], None]) -> None:
        self._clock = clock
        self._rng = rng
        self._found = found
        self.orders: dict[str, Order] = {}
        self.steps = StepChecker(found)

    # ------------------------------------------------------------ workers

    def application(self, on_attempt: Callable[[int], None]) -> AsgiApplication:
        """Build the ASGI application of one process.

        `on_attempt` is called as an attempt begins. It gets the number of running invocations.
        """
        running = Counter[str]()

        async def invoke(call: ServiceCall) -> None:
            is_check = CHECK_HEADER in dict(call.head.headers)
            run = partial(self._run, is_check=is_check)
            handlers: dict[str, Handler] = {f"{ORDERS}/run": run, f"{FRAGILE}/run": run}
            handlers["Ledger/book"] = self._book
            if is_check:
                return await served(handlers, lambda _invocation, _reason: None)(call)
            invocation = dict(call.head.headers)[INVOCATION_HEADER]
            running[invocation] += 1
            on_attempt(len(+running))
            try:
                await served(handlers, self._broken)(call)
            finally:
                running[invocation] -= 1

        return application_of(_SERVICES, invoke)

    async def _run(self, ctx: SdkContext, *, is_check: bool) -> bytes:
        name, ledger, step_seconds, sleep_ms = json.loads(ctx.argument)

        async def step() -> bytes:
            if is_check:
                self._found(f"K4 violated: a check has run the step of {name}")
            with self.steps.running(f"{name} ({ctx.invocation})"):
                await asyncio.sleep(step_seconds)
            return b""

        self.orders[name].invocations.add(ctx.invocation)
        await _run_hosted(ctx, step)
        await ctx.call("Ledger", "book", ledger, name.encode())
        if sleep_ms:
            await ctx.sleep(self._clock.unix_ms() + sleep_ms)
        return name.encode()

    async def _book(self, ctx: SdkContext) -> bytes:
        name = ctx.argument.decode()
        ctx.set(name, (await ctx.get(name) or b"") + b"|")
        return b""

    def _broken(self, invocation: str, reason: str) -> None:
        self._found(f"K2 violated: the journal of {invocation} is broken: {reason}")

    # ------------------------------------------------------------ callers

    async def call(self, ingress: IngressClient, service: str, *, is_slow: bool = False) -> None:
        """Make a new order, in the process of a caller.

        A slow one has the longest step, and a key: without one, a series of calls would stay in one
        partition.
        """
        rng, order = self._rng, Order(f"order-{len(self.orders)}")
        self.orders[order.name] = order
        is_sent = service == ORDERS and rng.random() < 0.3
        ledger, sleep_ms = f"l{rng.randrange(LEDGERS)}", rng.choice(SLEEPS_MS)
        waits = (max(STEP_SECONDS), 0) if is_slow else (rng.choice(STEP_SECONDS), sleep_ms)
        body = json.dumps([order.name, ledger, *waits]).encode()
        path = f"/{service}/run{'/send' * is_sent}"
        headers = {"content-type": "application/json"}
        if is_slow:
            headers["idempotency-key"] = order.name
        try:
            answer = await ingress.request("POST", path, headers, body)
            status, text = answer.status_code, answer.text
        except EmbeddingError as error:
            status, text = 0, str(error)
        order.is_open = False
        order.is_accepted = status == HTTPStatus.ACCEPTED or (status, text) == (200, order.name)
        if not order.is_accepted and service == FRAGILE:
            self._found(f"K3 violated: {order.name} has ended with {status} {text}")
        elif not order.is_accepted and status != HTTPStatus.SERVICE_UNAVAILABLE:
            self._found(f"K2 violated: {order.name} has ended with {status} {text}")

    @property
    def has_open_calls(self) -> bool:
        return any(order.is_open for order in self.orders.values())

    def wrong_bookings(self, stores: Sequence[TableReader]) -> Iterator[str]:
        """Describe the wrong bookings in an idle cluster.

        An order that was answered with 503 may be missing.
        """
        booked = Counter[str]()
        for entry in (entry for store in stores for entry in tables.all_state(store)):
            booked[entry.name] += len(entry.value)
        for name, order in self.orders.items():
            if len(order.invocations) > 1:
                yield f"K2 violated: {name} has become {', '.join(sorted(order.invocations))}"
            elif not order.is_accepted <= booked[name] <= 1:
                yield f"K2 violated: {name} is booked {booked[name]} times"


async def _run_hosted(ctx: SdkContext, work: Callable[[], Awaitable[bytes]]) -> None:
    """Run the handler's only step as `client.sdk.patches` would."""
    if (host := STEP_HOST.get()) is None:
        await ctx.run(work)
        return
    host.begin(ctx.seed)
    try:
        await ctx.run(partial(host.run_step, StepCall(0, "step", work, is_async=True)))
    except asyncio.CancelledError:
        raise CallerDisconnected("the attempt has ended during its step") from None
    host.forget_step(0)
