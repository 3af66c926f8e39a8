"""Counts and times the reads and writes of a metadata server."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager

from restate_node.runtime.meters import Meters
from restate_node.runtime.ports import Clock
from restate_node.types.messages.metadata import Operation, ReadValue, ReadVersion
from restate_node.types.monitoring import metrics


@contextmanager
def measured(operation: Operation, meters: Meters, clock: Clock) -> Generator[None]:
    """Count and time a metadata operation. It counts as failed if the block raises."""
    count, duration = metrics.METADATA_WRITES, metrics.METADATA_WRITE_DURATION
    if isinstance(operation, ReadValue | ReadVersion):
        count, duration = metrics.METADATA_READS, metrics.METADATA_READ_DURATION
    began_s, status = clock.monotonic(), "failed"
    try:
        yield
        status = "completed"
    finally:
        meters.counts[count, status] += 1
        meters.summaries[duration].observe(clock.monotonic() - began_s)
