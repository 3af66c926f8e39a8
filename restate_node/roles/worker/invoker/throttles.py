"""Enforces the rate limits `invocation-throttling` and `action-throttling` of a node.

    invocations ─┬ starts    `slots` and `worker_pool.held_tokens`: a queue of runs waits
                 └ retries   `start_token`: one run waits before its attempt
    actions ────── actions   `action_gate`: an attempt waits before it acts on a message

Each of the three is a line of waiters. Lines that share a bucket take turns, and so do the members
of a host, because each line reserves only the token for its first waiter. So waiters that leave
waste at most one token.

Cancelled calls pass the throttle of actions. So do the actions on a worker or a node that stops. A
resumed call waits for its turn like any other.

Drives `protocol.partition.flow.token_bucket`.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Final

from restate_node.protocol.partition.flow.token_bucket import TokenBucket
from restate_node.runtime.ports import Clock
from restate_node.runtime.shared_numbers import SharedNumbers
from restate_node.types.execution.attempts import THROTTLED
from restate_node.types.execution.rules import Rate
from restate_node.types.options.invoker import InvokerOptions

LOCKED_PAUSE_MS: Final = 1
"""The pause after another member has held the bucket's lock."""
_BUCKETS: Final = ("invocation-throttling", "action-throttling")
"""The option of each token bucket, by the bucket's index in the shared numbers."""


class Throttle:
    """Gives the tokens of one bucket to a line of waiters, in their order."""

    def __init__(self, bucket: int, rate: Rate, numbers: SharedNumbers, clock: Clock) -> None:
        self.cause = f"{THROTTLED}{_BUCKETS[bucket]}: {rate.count} per {rate.per}"
        """The cause of a wait in this line, as `restatectl why` shows it."""
        self._bucket = bucket
        self._rate = rate
        self._numbers = numbers
        self._clock = clock
        self._waiters = OrderedDict[Hashable, Callable[[], None]]()
        self._is_serving = False
        self._is_lifted = False

    def take_now(self) -> bool:
        """Take a token, if there is one and nobody waits for it."""
        if self._is_lifted or self._is_serving:
            return self._is_lifted
        now_ms = self._now_ms()

        def taken(full_at_ns: int) -> int:
            bucket = TokenBucket(self._rate, full_at_ns)
            return full_at_ns if bucket.token_at_ms > now_ms else bucket.take(now_ms).full_at_ns

        before = self._numbers.change(self._bucket, taken)
        return before is not None and TokenBucket(self._rate, before).token_at_ms <= now_ms

    def wait(self, waiter: Hashable, on_token: Callable[[], None]) -> None:
        """Call `on_token` once, when the waiter gets a token. A waiter that is in the line keeps
        its place.
        """
        self._waiters[waiter] = on_token
        if not self._is_serving:
            self._is_serving = True
            asyncio.get_running_loop().call_soon(self._serve)

    @property
    def has_waiters(self) -> bool:
        return bool(self._waiters)

    def has(self, waiter: Hashable) -> bool:
        """Whether the waiter is in the line."""
        return waiter in self._waiters

    async def take(self, waiter: Hashable, is_over: asyncio.Event) -> bool:
        """Wait for a token, and return True when it arrives. Cancellation-safe.

        The token's arrival sets `is_over`. If somebody else sets it first, the wait ends with
        False.
        """
        if is_over.is_set():
            return False
        if self.take_now():
            return True
        self.wait(waiter, on_token := is_over.set)
        try:
            await is_over.wait()
            return waiter not in self._waiters
        finally:
            if self._waiters.get(waiter) is on_token:  # Its next run may wait already.
                del self._waiters[waiter]

    def lift(self) -> None:
        """Let all waiters pass, and everybody who asks later."""
        self._is_lifted = True
        while self._waiters:
            self._waiters.popitem(last=False)[1]()

    def give_back(self) -> None:
        """Pass an unused token to the first waiter, or else put it back into the bucket. The token
        MUST have been taken moments ago.
        """
        asyncio.get_running_loop().call_soon(self._pass_on)

    def _pass_on(self) -> None:
        if self._waiters:
            self._waiters.popitem(last=False)[1]()
            return
        rate, now_ms = self._rate, self._now_ms()
        self._numbers.change(
            self._bucket, lambda full_at_ns: TokenBucket(rate, full_at_ns).refund(now_ms).full_at_ns
        )

    def _serve(self) -> None:
        """Give out the tokens that are there, and set a timer for the next one."""
        call_later = asyncio.get_running_loop().call_later
        while self._waiters:
            if (wait_ms := self._reserve()) is None:
                call_later(LOCKED_PAUSE_MS / 1000, self._serve)
                return
            if wait_ms > 0:
                call_later(wait_ms / 1000, self._serve_reserved)
                return
            self._waiters.popitem(last=False)[1]()
        self._is_serving = False

    def _serve_reserved(self) -> None:
        if self._waiters:
            self._waiters.popitem(last=False)[1]()
        self._serve()

    def _reserve(self) -> int | None:
        """Take the next token, and return the time until it is due. None: try again."""
        rate, now_ms = self._rate, self._now_ms()
        before = self._numbers.change(
            self._bucket, lambda full_at_ns: TokenBucket(rate, full_at_ns).take(now_ms).full_at_ns
        )
        return None if before is None else TokenBucket(rate, before).token_at_ms - now_ms

    def _now_ms(self) -> int:
        """The monotonic time, which is the same for all processes of a host."""
        return int(self._clock.monotonic() * 1000)


@dataclass(frozen=True, slots=True)
class Throttles:
    """The throttles of one process. A throttle is None if its rate is not set."""

    starts: Throttle | None = None
    retries: Throttle | None = None
    actions: Throttle | None = None

    @staticmethod
    def of(options: InvokerOptions, numbers: SharedNumbers, clock: Clock) -> Throttles:
        """The throttles that the options ask for."""
        runs, actions = options.invocation_throttling.limit, options.action_throttling.limit
        return Throttles(
            starts=runs and Throttle(0, runs, numbers, clock),
            retries=runs and Throttle(0, runs, numbers, clock),
            actions=actions and Throttle(1, actions, numbers, clock),
        )

    def cause_of_wait(self, waiter: Hashable) -> str | None:
        """The cause to show if a run or its attempt waits for a throttle."""
        lines = (self.retries, self.actions)
        return next((line.cause for line in lines if line and line.has(waiter)), None)
