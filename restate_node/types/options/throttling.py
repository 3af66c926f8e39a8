"""A rate limit of a node: options that several components have."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Annotated, Final

from restate_node.types.execution.rules import Period, Rate
from restate_node.types.options.settings import ValueKind, count, of_kind

TOKENS_MAX: Final = (1 << 32) - 1
RATE_REMEDY: Final = 'write a rate above 0 such as "100/s", "30/m" or "500/h"'
_RATE: Final = re.compile(r"\s*\+?0*([1-9][0-9]{0,9})\s*(?:/\s*([a-z]+)\s*)?", re.IGNORECASE)
_PERIODS: Final[dict[str, Period]] = {
    **dict.fromkeys(("s", "sec", "second"), "second"),
    **dict.fromkeys(("m", "min", "minute"), "minute"),
    **dict.fromkeys(("h", "hr", "hour"), "hour"),
}


def parse_rate(text: str) -> tuple[int, Period]:
    """Parse `5/s`, `5/min` or `5/hour`. A number alone is per second. Raises ValueError."""
    found = _RATE.fullmatch(text)
    period = found and _PERIODS.get((found[2] or "s").lower())
    if found is None or period is None or int(found[1]) > TOKENS_MAX:
        raise ValueError(RATE_REMEDY)
    return int(found[1]), period


@dataclass(frozen=True, slots=True, kw_only=True)
class ThrottlingOptions:
    """A token bucket."""

    rate: Annotated[
        str | None, of_kind(ValueKind.RATE, "How many in the long run. Unset: no limit.")
    ] = None
    capacity: Annotated[
        int | None,
        count("How many at once after a pause. Unset: the number in rate.", None, 1, TOKENS_MAX),
    ] = None

    @property
    def limit(self) -> Rate | None:
        """This rate limit as a flow control `Rate`. None if there is no limit."""
        if self.rate is None:
            return None
        tokens, period = parse_rate(self.rate)
        return Rate(tokens, period, self.capacity or tokens)
