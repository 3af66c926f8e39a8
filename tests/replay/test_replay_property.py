"""The check against the truth: generated workflows stop, change, move, and run to their end.

`REPLAY_CASES=2000` runs more cases, and `-s` prints the counts.
"""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from datetime import timedelta
from random import Random

import pytest
import restate as sdk

from restate_node.testing import Cluster, Invocation
from restate_node.types.execution.replays import Compatibility
from tests.replay.programs import CASES, DAY, application, generate, world
from tests.replay.test_replay_checks import answers, check, move, passing, uses

BATCH = 40
SEEDS = range(int(os.environ.get("REPLAY_CASES", BATCH)) // BATCH)


async def answer_awakeables(restate: Cluster, answered: set[str]) -> None:
    """Until the workflows mail no more ids that may have an answer."""
    while True:
        await asyncio.sleep(1)
        due = {
            id: name
            for case in CASES.values()
            for name, id in case.mailed.items()
            if name not in case.closed and id not in answered
        }
        if not due:
            return
        answered.update(due)
        await asyncio.gather(*(restate.resolve_awakeable(id, name) for id, name in due.items()))


async def stopped(restate: Cluster, rng: Random, answered: set[str]) -> dict[str, Invocation]:
    """Run each case until it meets what is closed. Some are then cancelled, and some paused."""

    async def begin(key: str) -> Invocation:
        case = CASES[key]
        await restate.send(f"Flow/{key}/resolve", sorted(case.promises - case.closed))
        return await restate.send(f"Flow/{key}/run")

    made = dict(zip(CASES, await asyncio.gather(*map(begin, CASES)), strict=True))
    await answer_awakeables(restate, answered)
    for key in rng.sample(sorted(made), BATCH // 10):
        if (await made[key].status()).status != "completed":
            await made[key].cancel()
    await passing(1)
    for key in rng.sample(sorted(made), BATCH // 5):
        if (await made[key].status()).status != "completed":
            await made[key].pause()
    return made


async def finish(restate: Cluster, made: dict[str, Invocation], answered: set[str]) -> None:
    for key, one in made.items():
        case = CASES[key]
        late = sorted(case.promises & case.closed)
        case.closed.clear()
        await restate.send(f"Flow/{key}/resolve", late)
        if (await one.status()).status == "paused":
            await one.resume()
    for _ in range(3):
        await answer_awakeables(restate, answered)
        await restate.time.advance(DAY)


@pytest.mark.medium
@pytest.mark.parametrize("seed", SEEDS)
async def test_what_fits_runs_to_its_end(
    restate: Cluster, seed: int, caplog: pytest.LogCaptureFixture
) -> None:
    """Goal: unchanged code is never a misfit, no check runs a step, and what a move takes ends
    without a mismatch, with the right answer for each wait. How: one cluster for each batch.
    """
    caplog.set_level("CRITICAL", "restate")
    rng, answered = Random(seed), set[str]()
    CASES.clear()
    CASES.update({f"{seed}-{number}": generate(rng) for number in range(BATCH)})
    inactivity = DAY if seed % 2 else timedelta(milliseconds=300)
    await restate.register(application(is_new=False, inactivity=inactivity))
    (old,) = await uses(restate)
    await restate.register(sdk.app([world]))
    made = await stopped(restate, rng, answered)
    keys = {one.id: key for key, one in made.items()}

    in_place = await answers(restate, old.id)
    for id, fit in in_place.items():
        assert fit is not Compatibility.DOES_NOT_FIT, CASES[keys[id]]
    same = await check(restate, application(is_new=False, inactivity=inactivity))
    assert [(g, CASES[keys[g.ids[0]]]) for g in same.misfits if g.misfit.cause.is_certain] == []

    out_of_sight = {key for key, case in CASES.items() if case.is_out_of_sight()}
    await restate.register(application(is_new=True, inactivity=inactivity))
    result = await move(restate, old.id)
    left = {id: Compatibility.of(group.misfit) for group in result.misfits for id in group.ids}
    new = (await uses(restate))[-1].id
    pins = {id: (await made[keys[id]].status()).columns["pinned_deployment_id"] for id in in_place}
    moved = {keys[id]: made[keys[id]] for id, pin in pins.items() if pin == new}
    assert result.fit == len(moved) > 0
    assert left
    assert [case for case in CASES.values() if case.steps_in_checks] == []

    unseen = moved.keys() & out_of_sight
    moved = {key: one for key, one in moved.items() if key not in unseen}
    await finish(restate, moved, answered)
    for key, one in moved.items():
        status, events = await one.status(), str(await one.events())
        truth = status.status, CASES[key].wrong, "mismatch" in events
        assert truth == ("completed", [], False), (key, CASES[key], events)
    counts = Counter(map(str, left.values())) + Counter(moved=len(moved), unseen=len(unseen))
    counts.update(open=len(in_place), same_fits=same.fit)
    print(f"\ncounts {dict(counts)}")
