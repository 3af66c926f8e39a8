"""Moments as operators write them: `2026-12-24T18:00:00Z`, `2026-12-24 19:00`, `10m ago`."""

from __future__ import annotations

from datetime import datetime
from typing import Final

from restate_node.types.execution.schedules import unix_ms_of, utc_of
from restate_node.types.texts.durations import parse_duration_ms
from restate_node.types.texts.timestamps import LAST_MS

EXPECTED: Final = "write a time such as 2026-12-24T18:00:00Z, 2026-12-24T19:00+01:00 or '10m ago'"


def parse_moment_ms(text: str, now_ms: int) -> int:
    """Parse ISO 8601, or a duration before now. A time without a zone is one of this machine's
    zone. Raises ValueError with the expected format.
    """
    given = text.strip()
    try:
        if given.endswith(" ago"):
            moment_ms = now_ms - parse_duration_ms(given.removesuffix(" ago"))
        else:
            written = given.upper().replace(" UTC", "Z")
            moment_ms = unix_ms_of(datetime.fromisoformat(written).astimezone())
    except (ValueError, OverflowError, OSError):
        moment_ms = -1
    if not 0 <= moment_ms <= LAST_MS:
        raise ValueError(f"{given[:80]!r}: {EXPECTED}")
    return moment_ms


def moment_text(unix_ms: int) -> str:
    """Format a time as `2026-12-24T18:00:00.000Z`."""
    return utc_of(unix_ms).isoformat(timespec="milliseconds").replace("+00:00", "Z")
