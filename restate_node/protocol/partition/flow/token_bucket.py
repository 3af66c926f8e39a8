"""The state of a rate limit: a token bucket, stored as the time at which it is full again (GCRA).

No window of one period contains more than `count + burst - 1` starts.

Timers fire a little late. A strict bucket would lose that time with each start, and could not
reach a high rate. So a start may be `SLACK_MS` early, and the bucket spreads its tokens over a
period that is longer by the same time. The two cancel out in the bound above.
"""

from __future__ import annotations

from typing import Final

import msgspec

from restate_node.types.execution.rules import Rate

SLACK_MS: Final = 20
PERIOD_MS: Final = {"second": 1000, "minute": 60_000, "hour": 3_600_000, "day": 86_400_000}

_NS_PER_MS: Final = 1_000_000
_TIME_NS_MAX: Final = (1 << 64) - 1


class TokenBucket(msgspec.Struct, frozen=True, array_like=True):
    """A token bucket for one rate limit. A new bucket is full."""

    rate: Rate
    full_at_ns: int = 0

    @property
    def full_at_ms(self) -> int:
        return _divide_up(self.full_at_ns, _NS_PER_MS)

    @property
    def token_at_ms(self) -> int:
        """The earliest time at which the bucket has a token."""
        others_ns = (self.rate.burst - 1) * _interval_ns(self.rate)
        return _divide_up(self.full_at_ns - others_ns, _NS_PER_MS) - SLACK_MS

    def take(self, now_ms: int) -> TokenBucket:
        """The bucket with one token less."""
        from_ns = max(self.full_at_ns, now_ms * _NS_PER_MS)
        return _bucket(self.rate, from_ns + _interval_ns(self.rate))

    def refund(self, now_ms: int) -> TokenBucket:
        """The bucket with one token returned.

        If the last token was taken in advance and is not due yet, the bucket is unchanged.
        Otherwise the next taker would get a token for the same moment.
        """
        refunded = TokenBucket(self.rate, max(0, self.full_at_ns - _interval_ns(self.rate)))
        return refunded if refunded.token_at_ms <= now_ms else self

    def with_rate(self, rate: Rate, now_ms: int) -> TokenBucket:
        """The bucket after a change of its rate.

        It lacks as many tokens as before, but at most its new burst size.
        """
        if rate == self.rate:
            return self
        now_ns, interval_ns = now_ms * _NS_PER_MS, _interval_ns(rate)
        refill_ns = max(0, self.full_at_ns - now_ns) * interval_ns // _interval_ns(self.rate)
        return _bucket(rate, now_ns + min(refill_ns, rate.burst * interval_ns))


def _bucket(rate: Rate, full_at_ns: int) -> TokenBucket:
    return TokenBucket(rate, min(full_at_ns, _TIME_NS_MAX))


def _interval_ns(rate: Rate) -> int:
    return _divide_up((PERIOD_MS[rate.per] + SLACK_MS) * _NS_PER_MS, rate.count)


def _divide_up(dividend: int, divisor: int) -> int:
    return -(-dividend // divisor)
