"""The limit `admin.query-engine.rate-limiting` on `POST /query`.

Only that route has it. So the diagnosis works at the limit, too.

`restatectl` uses that route for the tables of the admin API, and so counts there.

Drives `protocol.partition.flow.token_bucket`.
"""

from __future__ import annotations

from math import ceil

from restate_node.protocol.partition.flow.token_bucket import TokenBucket
from restate_node.runtime.ports import Clock
from restate_node.types.execution.rules import Rate


class QueryRateLimit:
    """Limits the rate of queries.

    Each node has one, whatever way a request takes to its admin API.
    """

    def __init__(self, rate: Rate, clock: Clock) -> None:
        self._bucket = TokenBucket(rate)
        self._clock = clock
        self.refusal = (
            f"Rate limited: this node answers {rate.count} SQL queries per {rate.per}. Try again "
            "later, or raise admin.query-engine.rate-limiting"
        )

    def take(self) -> int:
        """Count a query and return 0, or return the seconds until the limit allows one."""
        now_ms = int(self._clock.monotonic() * 1000)
        if (wait_ms := self._bucket.token_at_ms - now_ms) > 0:
            return ceil(wait_ms / 1000)
        self._bucket = self._bucket.take(now_ms)
        return 0
