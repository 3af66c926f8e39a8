"""What the manual says of a job holds for each kind of job, in each host, however the job ends.

`ENDINGS_RELEASE=DIRECTORY` runs the table against the checkout of another release, and
`ENDINGS_ROUNDS=1` shortens it.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import lru_cache

import pytest

from tests.embedding.embedded_nodes import end_node
from tests.tasks.endings.driver import HostDriver
from tests.tasks.endings.rules import SIGNALS, Ending, Host, Kind, expected, kinds_of, may_crash

pytestmark = pytest.mark.process

ROUNDS = int(os.environ.get("ENDINGS_ROUNDS", "8"))
"""For an ending with a signal, whose faults are races."""
CELLS = [(host, end, kind) for host in Host for end in Ending for kind in kinds_of(host, end)]


@pytest.fixture(scope="module")
def driver_of(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[Host], HostDriver]]:
    """A host keeps its driver until a cell of another host runs."""
    with ExitStack() as running:

        @lru_cache(1)
        def switch_to(host: Host) -> HostDriver:
            running.close()
            home = tmp_path_factory.mktemp(host)
            running.callback(lambda: asyncio.run(end_node(home / "data")))
            return running.enter_context(closing(HostDriver(host, home)))

        yield switch_to


@pytest.mark.slow
@pytest.mark.parametrize(("host", "ending", "kind"), CELLS)
def test_a_job_ends_as_the_manual_says(driver_of, host: Host, ending: Ending, kind: Kind) -> None:
    """Goal: its starts, clean-ups, status and signals follow the rules. How: real processes write a
    ledger.
    """
    rounds = ROUNDS if ending in SIGNALS else 1
    outcomes, promised = driver_of(host).outcomes(kind, ending, rounds), expected(kind, ending)
    if may_crash(host, ending):  # The job may then lose its clean-up, but it must not fail.
        assert all(one.status == promised.status and one.starts <= 2 for one in outcomes), outcomes
    else:
        assert outcomes == [promised] * rounds


@pytest.mark.slow_after(7)
@pytest.mark.medium
@pytest.mark.parametrize("kind", Kind)
@pytest.mark.parametrize("ending", [Ending.BLOCK_ENDS_JOB_RAISES, Ending.GROUP_SIGTERM])
def test_a_sample_of_the_endings(driver_of, ending: Ending, kind: Kind) -> None:
    """Goal: the CI runs some cells for each change. How: one round of two endings in a script."""
    assert driver_of(Host.SCRIPT).outcomes(kind, ending, 1) == [expected(kind, ending)]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("host", "ending"),
    [(Host.STARTED_SCRIPT, Ending.PROGRAM_ENDS), (Host.FLASK_RUN, Ending.GROUP_CTRL_C)],
)
def test_a_sample_of_the_endings_after_start(driver_of, host: Host, ending: Ending) -> None:
    """Goal: the same for `start()`. How: two ends of a program that show no signal."""
    assert driver_of(host).outcomes(Kind.DEF, ending, 1) == [expected(Kind.DEF, ending)]
