"""Builds the invocation for a run of a schedule, from only the schedule and the fire time.

    schedule `report`, moment 2027-01-31 06:00 UTC ─▶ idempotency key `report@2027-01-31T06:00:00Z`

A workflow runs once for each key and takes no idempotency key. So its key gets the moment instead.
"""

from __future__ import annotations

from typing import Final

import xxhash
from msgspec.structs import replace

from restate_node.types.execution.invocations import Header, Invocation, RawInvocationId, raw_id
from restate_node.types.execution.jobs import SCHEDULE_HEADER
from restate_node.types.execution.schedules import PreviousRun, Run, ScheduleRecord, utc_of
from restate_node.types.execution.targets import TargetKind

NAME_HEADER: Final = SCHEDULE_HEADER
MOMENT_HEADER: Final = "x-restate-schedule-moment"
CONTENT_TYPE: Final = "application/json"


def invocation_of(record: ScheduleRecord, run: Run) -> Invocation:
    """Build the invocation for one run of a schedule. All replicas get the same result."""
    schedule = record.schedule
    moment = utc_of(run.at_ms).isoformat().replace("+00:00", "Z")
    suffix = f"@{moment}" if run.ticket is None else f"@{moment}-{run.ticket:016x}"
    target, idempotency_key = schedule.target, schedule.name + suffix
    if target.kind is TargetKind.WORKFLOW_RUN:
        target, idempotency_key = replace(target, key=target.key + suffix), None
    headers = [Header(NAME_HEADER, schedule.name), Header(MOMENT_HEADER, moment)]
    if schedule.argument:
        headers.append(Header("content-type", CONTENT_TYPE))
    uuid = target.known_uuid(idempotency_key)
    assert uuid is not None, "a run has one of the two keys"
    invocation = raw_id(target.partition_key(idempotency_key, 0), uuid)
    return Invocation(
        invocation,
        target,
        schedule.argument,
        tuple(headers),
        idempotency_key=idempotency_key,
        retention=record.retention,
        random_seed=seed_of(invocation),
        limit_key=schedule.limit_key,
    )


def id_of(record: ScheduleRecord, run: Run | PreviousRun) -> RawInvocationId:
    """The invocation id of a schedule's run, even if the target has changed since the run."""
    return run.invocation if isinstance(run, PreviousRun) else invocation_of(record, run).id


def seed_of(invocation: RawInvocationId) -> int:
    """The random seed of a scheduled invocation, derived from its id."""
    return xxhash.xxh3_64_intdigest(invocation)
