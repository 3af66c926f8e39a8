"""Schedules in whole clusters, in virtual time: policies, faults and bad input."""

from __future__ import annotations

import asyncio
import json
from datetime import UTC, datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest
import restate as sdk

from restate_node import Tasks
from restate_node.roles.admin import schedules as at_admin
from restate_node.roles.worker.leader import schedules as at_leader
from restate_node.testing import Cluster
from restate_node.testing.errors import NotFound, NotPossible
from tests.testing.applications import app

MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)


class Jobs:
    """A service without retention, a workflow, and what their handlers have seen."""

    def __init__(self, restate: Cluster) -> None:
        self.restate = restate
        self.start = restate.time.now().replace(microsecond=0) + HOUR / 4
        self.moments: list[datetime] = []
        self.events: list[str] = []
        """`+2`: the run of hour 2 began. `-2`: it ended. `x2`: it was cancelled."""
        self.keys: list[str] = []

    async def register(self) -> Jobs:
        service = sdk.Service("Jobs", idempotency_retention=timedelta(milliseconds=1))
        workflow = sdk.Workflow("Billing")

        async def work(ctx: sdk.Context, hours: float) -> None:
            moment = datetime.fromisoformat(ctx.request().headers["x-restate-schedule-moment"])
            if not hours:
                self.moments.append(moment)
                return

            async def note(sign: str) -> None:
                self.events.append(f"{sign}{(moment - self.start) // HOUR}")

            await ctx.run_typed("begin", note, sign="+")
            try:
                await ctx.sleep(hours * HOUR)
                await ctx.run_typed("end", note, sign="-")
            except sdk.TerminalError:
                await ctx.run_typed("undo", note, sign="x")
                raise

        async def run(ctx: sdk.WorkflowContext) -> None:
            self.keys.append(ctx.key())

        service.handler()(work)
        workflow.main()(run)
        await self.restate.register(app(service, workflow))
        return self

    async def hourly(self, hours: float = 0, **fields: object) -> None:
        await self.restate.schedules.create(
            "job", "Jobs/work", hours, every=HOUR, start=self.start, **fields
        )

    @property
    def hours(self) -> list[int]:
        return [(moment - self.start) // HOUR for moment in self.moments]


@pytest.mark.slow
async def test_a_year(restate: Cluster) -> None:
    """Goal: one run on each day, also when clocks change. How: 02:30 in Berlin for a year."""
    jobs = await Jobs(restate).register()
    zone = "Europe/Berlin"
    await restate.schedules.create("job", "Jobs/work", 0, cron="30 2 * * *", time_zone=zone)
    await restate.time.advance(timedelta(days=365))
    local = [moment.astimezone(ZoneInfo(zone)) for moment in jobs.moments]
    assert len({moment.date() for moment in local}) == 365
    assert sorted(f"{moment:%H:%M}" for moment in local) == ["02:30"] * 364 + ["03:00"]


@pytest.mark.parametrize(
    ("overlap", "events", "skipped"),
    [
        ("skip", "+0 -0 +2 -2", 1),
        ("queue", "+0 -0 +1 -1 +2 -2", 0),
        ("allow", "+0 +1 -0 +2 -1 -2", 0),
        ("cancel", "+0 x0 +1 x1 +2 -2", 0),
    ],
)
async def test_overlap(restate: Cluster, overlap: str, events: str, skipped: int) -> None:
    """Goal: each policy does what it says. How: three hourly runs of 90 minutes."""
    jobs = await Jobs(restate).register()
    await jobs.hourly(1.5, overlap=overlap, end=jobs.start + 2 * HOUR)
    await restate.time.advance(9 * HOUR)
    assert " ".join(jobs.events) == events
    view = await restate.schedules.get("job")
    assert (view.status, view.running, view.skipped) == ("ended", False, skipped)


@pytest.mark.parametrize(
    ("catch_up", "minutes"), [("none", [0, 4]), ("last", [0, 3, 4]), ("all", [0, 1, 2, 3, 4])]
)
async def test_catch_up(restate: Cluster, catch_up: str, minutes: list[int]) -> None:
    """Goal: each policy does what it says. How: the only node is dead for three moments."""
    jobs = await Jobs(restate).register()
    await restate.schedules.create(
        "job", "Jobs/work", 0, every="1m", start=jobs.start, catch_up=catch_up
    )
    await restate.time.advance(jobs.start - restate.time.now() + MINUTE / 2)
    restate.kill(restate.nodes[0])
    await asyncio.sleep(3 * 60)
    await restate.start(restate.nodes[0])
    await restate.time.advance(MINUTE)
    assert jobs.moments == [jobs.start + minute * MINUTE for minute in minutes]


@pytest.mark.medium
@pytest.mark.restate(nodes=3)
async def test_nodes_die_at_the_moments(restate: Cluster) -> None:
    """Goal: no moment is lost or doubled. How: kill each node just after a moment."""
    jobs = await Jobs(restate).register()
    await jobs.hourly(0.5)
    for hour, node in enumerate(restate.nodes):
        await asyncio.sleep((jobs.start + hour * HOUR - restate.time.now()).total_seconds() + 0.003)
        restate.kill(node)
        await restate.start(node)
    await restate.time.advance(0.75 * HOUR)
    assert [event for event in jobs.events if "-" in event] == ["-0", "-1", "-2"]


@pytest.mark.medium
@pytest.mark.restate(nodes=3, partitions=8)
async def test_a_run_can_be_attached_at_once(restate: Cluster) -> None:
    """Goal: its id is never unknown. How: several runs, so that some go to another partition."""
    await (await Jobs(restate).register()).hourly(0.001)
    await restate.schedules.pause("job")
    for _ in range(6):
        run = await restate.schedules.run_now("job")
        await restate.invocation(run.invocation_id).attach()
        await restate.time.idle()
    assert (await restate.schedules.get("job")).started == 6


async def test_operators(restate: Cluster) -> None:
    """Goal: pause, run now, resume and delete take effect. How: one after the other."""
    jobs, schedules = await Jobs(restate).register(), restate.schedules
    await jobs.hourly(0.1)
    await schedules.pause("job")
    await restate.time.advance(2 * HOUR)
    run = await schedules.run_now("job")
    with pytest.raises(NotPossible, match="has not ended"):
        await schedules.run_now("job")
    await restate.time.idle()
    await restate.invocation(run.invocation_id).kill()
    assert (await schedules.resume("job")).next_run_at == jobs.start + 2 * HOUR
    await restate.time.advance(HOUR)
    await schedules.delete("job")
    await restate.time.advance(2 * HOUR)
    assert jobs.events == ["+1", "+2", "-2"]
    with pytest.raises(NotFound):
        await schedules.get("job")


@pytest.mark.parametrize(
    ("fields", "hours"),
    [({"limit_key": None, "scope": "eu"}, [0, 1, 2]), ({"every": 2 * HOUR}, [0, 2])],
)
async def test_update(restate: Cluster, fields: dict[str, Any], hours: list[int]) -> None:
    """Goal: no run is lost or repeated. How: update while the first run waits for its jitter."""
    jobs = await Jobs(restate).register()
    await jobs.hourly(jitter="30m", end=jobs.start + 2 * HOUR)
    await restate.time.advance(jobs.start - restate.time.now())
    assert jobs.hours == []
    await restate.schedules.update("job", **fields)
    await restate.time.advance(4 * HOUR)
    assert jobs.hours == hours


async def test_an_update_changes_only_the_given_fields(restate: Cluster) -> None:
    """Goal: a new rule replaces the old one, with its zone if need be. How: one after the other."""
    await Jobs(restate).register()
    await restate.schedules.create("a", "Jobs/work", 7, cron="@daily", time_zone="Asia/Tokyo")
    for fields, expected in [
        ({"cron": "@weekly"}, ("@weekly", None, "Asia/Tokyo")),
        ({"cron": "TZ=Asia/Seoul @daily"}, ("@daily", None, "Asia/Seoul")),
        ({"every": "1h"}, (None, "1h", "UTC")),
        ({"cron": "@daily"}, ("@daily", None, "UTC")),
    ]:
        view = await restate.schedules.update("a", **fields)
        assert (view.cron, view.every, view.time_zone, view.body) == (*expected, 7)
    with pytest.raises(NotPossible, match="use every"):
        await restate.schedules.update("a", cron="*/90 * * * *")


async def test_an_update_loses_no_missed_moment(restate: Cluster) -> None:
    """Goal: `all` keeps its promise. How: a full queue holds the schedule back."""
    await Jobs(restate).register()
    await restate.schedules.create("job", "Jobs/work", 9, every="1m", catch_up="all")
    await restate.time.advance(2 * HOUR)
    assert (await restate.schedules.update("job", body=8)).queued == 100
    with pytest.raises(NotPossible, match="missed moments"):
        await restate.schedules.update("job", every="1h")
    await restate.schedules.pause("job")
    assert (await restate.schedules.update("job", every="1h")).status == "paused"


async def test_keys_of_runs(restate: Cluster) -> None:
    """Goal: users can find a run by its moment. How: a call in a scope, and a workflow."""
    jobs = await Jobs(restate).register()
    await jobs.hourly(5, scope="eu", limit_key="team")
    await restate.schedules.create("bill", "Billing/eu/run", every="1h", start=jobs.start)
    await restate.time.advance(2 * HOUR)
    first, second = (f"{jobs.start + n * HOUR:%Y-%m-%dT%H:%M:%SZ}" for n in range(2))
    assert jobs.keys == [f"eu@{first}", f"eu@{second}"]
    (row,) = [each.columns for each in await restate.invocations() if each.target == "Jobs/work"]
    assert (row["idempotency_key"], row["scope"]) == (f"job@{first}", "eu")


async def test_many_schedules(restate: Cluster) -> None:
    """Goal: lists and steps go on beyond one page. How: 110 schedules with the same moment."""
    jobs = await Jobs(restate).register()
    names = [f"job-{number:03}" for number in range(110)]
    for name in names:
        await restate.schedules.create(name, "Jobs/work", 0, every="1h", start=jobs.start)
    await restate.time.advance(HOUR)
    assert [view.name for view in await restate.schedules.list()] == names
    assert jobs.hours == [0] * len(names)


async def test_a_leader_without_the_zone(restate: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the schedule pauses, and the partition goes on. How: take the leader's zones away."""
    jobs = await Jobs(restate).register()
    await jobs.hourly()
    with monkeypatch.context() as patch:
        patch.setattr(at_leader, "ZoneInfo", dict[str, ZoneInfo]().__getitem__)
        await restate.time.advance(HOUR)
    assert "unknown time zone" in str((await restate.schedules.get("job")).problem)
    assert (await restate.schedules.resume("job")).problem is None
    await restate.time.advance(HOUR)
    assert jobs.hours == [1]


async def test_spellings_of_other_programs(restate: Cluster) -> None:
    """Goal: the schedule shows what was understood. How: a zone and an interval in `cron`."""
    await Jobs(restate).register()
    view = await restate.schedules.create("a", "Jobs/work", 0, cron="TZ=Asia/Tokyo 0 0 9 * * ?")
    assert (view.cron, view.time_zone) == ("0 0 9 * * *", "Asia/Tokyo")
    view = await restate.schedules.create("b", "Jobs/work", 0, cron="@every 90m")
    assert (view.cron, view.every, view.time_zone) == (None, "1h 30m", "UTC")


async def test_a_stored_step_beyond_its_field(
    restate: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Goal: it runs, and the script that created it still works. How: create it unchecked."""
    jobs = await Jobs(restate).register()
    with monkeypatch.context() as patch:
        patch.setattr(at_admin, "step_objection", lambda _: None)
        await restate.schedules.create("job", "Jobs/work", 0, cron="*/90 * * * *")
    await restate.time.advance(2 * HOUR)
    view = await restate.schedules.create("job", "Jobs/work", 0, cron="*/90 * * * *")
    assert view.started == len(jobs.moments) == 2


async def test_a_very_long_interval_is_shown_as_8030_years(restate: Cluster) -> None:
    """Goal: the limit of all durations in the APIs. How: a schedule that runs only at its start."""
    await Jobs(restate).register()
    start = datetime(8000, 1, 1, tzinfo=UTC)
    view = await restate.schedules.create("a", "Jobs/work", 0, every="9999999d", start=start)
    assert view.every == "2932896d 23h 59m 59s 999ms"


BAD: list[tuple[dict[str, Any], str]] = [
    ({"name": "a/b"}, "invalid name"),
    ({"target": "Jobs"}, "write Service/handler"),
    ({"target": "Jobs/rest"}, "register its deployment"),
    ({"target": "Jobs/key/work"}, "write Jobs/work"),
    ({"target": "Billing/run", "body": None}, "write Billing/KEY/run"),
    ({"body": "x" * 40_000}, "body is larger"),
    ({"body": json.loads("[" * 502 + "]" * 502)}, "more than 500 levels"),
    ({"body": ["x" * 40_000, json.loads("[" * 502 + "]" * 502)]}, "body is larger"),
    ({"cron": None}, "either cron or every"),
    ({"every": "1h"}, "either cron or every"),
    ({"cron": "0 0 30 2 *"}, "bad day-of-month"),
    ({"cron": "* * *"}, "wrong number of fields"),
    ({"cron": "* * * * 1#2/3"}, "invalid cron"),
    ({"cron": "0 0 */31 * MON#5"}, "no moment in the future"),
    ({"cron": "*/90 * * * *"}, "use every"),
    ({"cron": "0 0 12 ? * 2"}, "ambiguous"),
    ({"cron": "@every"}, "invalid every"),
    ({"cron": "TZ=Asia/Tokyo @daily", "time_zone": "UTC"}, "leave one out"),
    ({"cron": "TZ=localtime @daily"}, "name the time zone"),
    ({"cron": "1," * 999}, "cron is longer"),
    ({"cron": None, "every": "10ms"}, "at least 1s"),
    ({"cron": None, "every": "9999999d"}, "no moment in the future"),
    ({"cron": None, "every": "1d", "time_zone": "Asia/Tokyo"}, "use cron"),
    ({"time_zone": "Mars/Olympus"}, "unknown time zone"),
    ({"time_zone": "Europe"}, "unknown time zone"),
    ({"time_zone": ""}, "unknown time zone"),
    ({"time_zone": "__init__/UTC"}, "unknown time zone"),
    ({"time_zone": "localtime"}, "name the time zone"),
    ({"end": "2001-01-01T00:00:00Z"}, "no moment in the future"),
    ({"start": "9999-12-31T23:59:59-12:00"}, "between the years"),
    ({"start": "2031-02-30T00:00:00Z"}, "start"),
    ({"jitter": "-1s"}, "invalid jitter"),
    ({"overlap": "never"}, "overlap`: write one of allow, cancel, queue, skip"),
    ({"overlap": "skip", "catch_up": "all"}, "skip each other"),
    ({"scope": "a b"}, "bad scope"),
    ({"limit_key": "team"}, "requires a scope"),
]


async def test_bad_input(restate: Cluster) -> None:
    """Goal: a mistake is named, and creates nothing. How: one wrong field at a time."""
    await Jobs(restate).register()
    good: dict[str, Any] = {"name": "job", "target": "Jobs/work", "body": 0, "cron": "@daily"}
    for fields, text in BAD:
        with pytest.raises(NotPossible, match=text):
            await restate.schedules.create(**good | fields)
    assert await restate.schedules.list() == []


with_cron = Tasks("Cron")


@with_cron.task(cron="*/5 * * * *", concurrency=1)
async def tick() -> None: ...


@pytest.mark.restate(app=sdk.app([with_cron.service]))
async def test_a_task_gets_no_schedule(restate: Cluster) -> None:
    """Goal: `cron=` runs nothing in a test. How: list the schedules after an hour."""
    await restate.time.advance(HOUR)
    assert await restate.schedules.list() == []
