"""The cases of the append benchmark.

single, 64, 1024   so many appends of one record of 128 bytes in flight; also as client-…
batches            64 appends in flight, each of 64 such records
large              64 records of 16 KiB in flight
fixed              2,000 appends of 1 KiB a second; latency includes 1 ms of the client's timer
logs               256 appends of 1 KiB in flight, over 24 logs with sequencers on all nodes
sustained          the same for a minute; every 10 s it trims what is older than 20 s
idle               a node with all roles, measured for 20 s after a wait of 20 s
failover           see `benchmarks.calls.failover`
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import Enum
from functools import partial


class Kind(Enum):
    """What a case measures."""

    APPEND = "append"
    IDLE = "idle"
    FAILOVER = "failover"


@dataclass(frozen=True, slots=True)
class Case:
    """One row of the table."""

    name: str
    title: str
    kind: Kind = Kind.APPEND
    in_flight: int = 1
    """Batches under way, each submitted when one before it was acknowledged."""
    batch_records: int = 1
    record_bytes: int = 128
    has_client: bool = False
    """The appends come from a process that is no node, one request for each."""
    logs: int = 1
    per_s: int = 0
    """A fixed rate of appends; 0 for a closed loop."""
    is_sustained: bool = False
    """One long round, with trims."""

    @property
    def in_flight_bytes(self) -> int:
        return self.in_flight * self.batch_records * self.record_bytes


_client = partial(Case, has_client=True)
_many_logs = partial(_client, logs=24, in_flight=256, record_bytes=1024)

CASES = (
    Case("single", "append, 1 in flight"),
    Case("64", "append, 64 in flight", in_flight=64),
    Case("1024", "append, 1024 in flight", in_flight=1024),
    Case("batches", "caller batches of 64", in_flight=64, batch_records=64),
    Case("large", "16 KiB records", in_flight=64, record_bytes=16 * 1024),
    Case("idle", "idle node", Kind.IDLE),
    Case("failover", "leader killed → next append", Kind.FAILOVER),
    _client("client-single", "client, 1 in flight"),
    _client("client-64", "client, 64 in flight", in_flight=64),
    _client("client-1024", "client, 1024 in flight", in_flight=1024),
    _client("client-large", "client, 16 KiB records", in_flight=64, record_bytes=16 * 1024),
    _client("fixed", "client, 1 KiB, fixed rate", in_flight=1024, record_bytes=1024, per_s=2000),
    _many_logs("logs", "client, 1 KiB, 24 logs"),
    _many_logs("sustained", "client, 24 logs, sustained", is_sustained=True),
)

SWEEP = (1, 4, 16, 64, 256, 1024, 4096)
"""Appends in flight for the plot."""


def find(name: str) -> Case:
    """The case of that name; ValueError lists them."""
    for case in CASES:
        if case.name == name:
            return case
    raise ValueError(f"unknown case {name!r}; use one of {', '.join(c.name for c in CASES)}")


def adapted(
    case: Case,
    size: int | None = None,
    in_flight: int | None = None,
    batch: int | None = None,
    rate: int | None = None,
) -> Case:
    """The case with what the command line overrides."""
    if case.kind is not Kind.APPEND:
        return case
    given = {"bytes": size, "in flight": in_flight, "a batch": batch, "a second": rate}
    changes = [f"{number} {unit}" for unit, number in given.items() if number]
    return replace(
        case,
        title=f"{case.name} with {', '.join(changes)}" if changes else case.title,
        record_bytes=size or case.record_bytes,
        in_flight=in_flight or case.in_flight,
        batch_records=batch or case.batch_records,
        per_s=rate or case.per_s,
    )


def sweep_case(in_flight: int) -> Case:
    """One point of the plot."""
    return Case(f"sweep-{in_flight}", f"{in_flight} in flight", in_flight=in_flight)
