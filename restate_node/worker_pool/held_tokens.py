"""The tokens of `invocation-throttling` that one wait queue holds for its unanswered claims.

A start on a worker costs one token, at the moment when a worker grants the slot. A request usually
brings its token. If the workers are full or absent, the queue gives that token back, and takes
another one when a slot is free. So a backlog pays once, and reaches its workers at the rate.

Used by `worker_pool.wait_queue`.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Hashable
from typing import Final, Protocol, TypeAlias

HELD_S_MAX: Final = 1.0
"""Older tokens are dropped. Otherwise a node that answers claims late would get a burst."""

Token: TypeAlias = Callable[[], None]
"""The permission for one start. Its holder calls it to give it back unused."""


class StartThrottle(Protocol):
    """The source of the tokens: a `roles.worker.invoker.throttles.Throttle`."""

    def take_now(self) -> bool: ...

    def wait(self, waiter: Hashable, on_token: Callable[[], None]) -> None: ...

    def has(self, waiter: Hashable) -> bool: ...

    def give_back(self) -> None: ...


class HeldTokens:
    """The throttle tokens that one wait queue holds. Any token can serve any request."""

    def __init__(self, throttle: StartThrottle, on_arrival: Callable[[], None]) -> None:
        """`on_arrival` is called when an awaited token has arrived."""
        self._throttle = throttle
        self._on_arrival = on_arrival
        self._now_s = asyncio.get_running_loop().time
        self._held = deque[tuple[float, Token]]()
        self._late_claims = 0
        """The number of claims whose token has expired. They get no second one before their grant:
        otherwise a frozen node would use up the tokens of the requests behind them."""

    @property
    def is_waiting(self) -> bool:
        """Whether the queue waits for the throttle's next token."""
        return self._throttle.has(self)

    def add(self, token: Token) -> None:
        self._held.append((self._now_s(), token))

    def acquire(self, count: int) -> bool:
        """Take tokens from the throttle until `count` are held.

        If the throttle has too few, return False, and queue for its next token.
        """
        self._drop_expired()
        while len(self._held) < count:
            if not self._throttle.take_now():
                self._throttle.wait(self, self._arrived)
                return False
            self.add(self._throttle.give_back)
        return True

    def acquire_for_claim(self, unanswered: int) -> bool:
        """Take a token for one more claim, in addition to those of the `unanswered` claims.

        If the throttle has none, return False, and queue for its next token.
        """
        return self.acquire(self._needed_by(unanswered) + 1)

    def spend(self) -> None:
        """Spend the oldest token on the start of an attempt."""
        self._held.popleft()

    def keep_for(self, unanswered: int) -> None:
        """Return all tokens to the throttle, except those that the `unanswered` claims need."""
        needed = self._needed_by(unanswered)
        while len(self._held) > needed:
            self._held.pop()[1]()

    def _needed_by(self, unanswered: int) -> int:
        self._drop_expired()
        self._late_claims = min(self._late_claims, unanswered)
        return unanswered - self._late_claims

    def _drop_expired(self) -> None:
        while self._held and self._now_s() - self._held[0][0] > HELD_S_MAX:
            self._held.popleft()
            self._late_claims += 1

    def _arrived(self) -> None:
        self.add(self._throttle.give_back)
        self._on_arrival()
