"""Seeds of the model of jobs (`tests.tasks.model`)."""

from __future__ import annotations

import pytest

from restate_node.protocol.settings import of_tasks
from restate_node.roles.worker.invoker import job_pacer
from restate_node.roles.worker.invoker.back_off import BackOff
from restate_node.roles.worker.invoker.invoker import Invoker
from restate_node.types.execution.service_settings import Setting
from tests.tasks.model import lived

SLOW = [pytest.param(seed, marks=pytest.mark.slow) for seed in (*range(9, 101), 178, 263, 367, 402)]
SEEDS = [*range(1, 9), *SLOW]
"""The first eight have each form. In 178, a job has had its turn when its task is withdrawn. In
263, a begun job is with a version that does not fit it. In 367, a job is cancelled after its
worker has crashed. In 402, a node restarts while too many jobs have a slot.
"""


UNDONE = {
    "due time": ("early retry", BackOff, "is_stored", False),
    "waking": ("slow cancel", Invoker, "_cancels", lambda *_: False),
    "end without a slot": ("slow cancel", Invoker, "_end_if_job", lambda *_: None),
    "current version": ("schedules", of_tasks, "schedule_changes", lambda *_: []),
    "by hand": ("pause undone", of_tasks, "after_declaration", lambda _, one: Setting(one)),
    "declared limits": ("rate", job_pacer, "declared_limits", lambda _: {}),
    "new turns": ("own limits", Invoker, "follow_limits", lambda _: None),
}


@pytest.mark.slow_after(2)
@pytest.mark.medium
@pytest.mark.parametrize("seed", SEEDS)
def test_a_random_week(seed: int) -> None:
    """Goal: retries, limits, schedules and cancellations hold. How: a team's random events."""
    rules = lived(seed)
    assert not rules.broken, "\n".join(rules.story)


@pytest.mark.slow
@pytest.mark.parametrize("remedy", UNDONE)
def test_the_model_misses_no_remedy(remedy: str, monkeypatch) -> None:
    """Goal: the rules can fail. How: undo a remedy, and run seeds until its rule is broken."""
    rule, *undone = UNDONE[remedy]
    monkeypatch.setattr(*undone)
    assert any(rule in lived(seed).broken for seed in range(1, 300) if seed % 8)
