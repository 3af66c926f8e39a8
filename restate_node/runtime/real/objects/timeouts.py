"""How long a client of a bucket waits. A request times out because no bytes flow, not because the
link is slow.

    a body is received       `SILENCE_SECONDS_MAX` without a byte
    a body is sent           the kernel ends a connection whose peer takes no byte for as long
    the answer to a body     `request_seconds_max`, because no client sees the bytes that still
                             lie in the buffers of kernels and proxies
"""

from __future__ import annotations

from typing import Final

SILENCE_SECONDS_MAX: Final = 30.0
BYTES_PER_SECOND_MIN: Final = 8 * 1024
"""The slowest connection that counts as working."""


def request_seconds_max(size_bytes: int) -> float:
    """The time for one attempt of a request that moves this many bytes."""
    return SILENCE_SECONDS_MAX + size_bytes / BYTES_PER_SECOND_MIN
