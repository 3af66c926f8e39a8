"""A node without the sequencer follows the tail of a loglet, whatever the log servers answer."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import pytest

from restate_node.bifrost.loglet import LogletUnavailable
from restate_node.bifrost.replicated.loglet import TAIL_POLL_S
from restate_node.runtime.simulated.loop import SimLoop
from restate_node.types.messages.fabric import RpcCode, RpcFailure
from restate_node.types.messages.log import Status, WaitForTail
from restate_node.types.nodes import StorageState
from tests.bifrost.log_world import NO_ANSWER, World, appended, batch, refusal, started
from tests.worlds import simulated

REFUSED = RpcFailure(RpcCode.NOT_READY, "starting")


@contextmanager
def polls_answered(world: World, answer: Any, after_s: float = 0.0) -> Iterator[None]:
    with ExitStack() as faults:
        for host in world.hosts.values():
            faults.enter_context(host.answering(WaitForTail, answer, after_s))
        yield


@pytest.mark.parametrize(
    ("answer", "after_s"),
    [
        pytest.param(NO_ANSWER, 0, id="no answer"),
        pytest.param(refusal(Status.OK), TAIL_POLL_S + 0.001, id="expired"),
        pytest.param(refusal(Status.DROPPED), 0, id="too many readers"),
    ],
)
@simulated()
async def test_the_sequencer_has_the_tail_that_log_servers_missed(
    loop: SimLoop, answer: Any, after_s: float
) -> None:
    """Goal: the last record of an idle log reaches its readers. How: no poll brings the tail."""
    world = await started(loop)
    writer, follower = world.hosts[1], world.hosts[3]
    await writer.run(appended(writer.loglet(world.params()), batch("a")))
    followed = follower.loglet(world.params())
    with polls_answered(world, answer, after_s):
        await follower.run(followed.wait_for_tail(2))
    assert followed.known_tail.value.offset == 2
    with polls_answered(world, REFUSED):
        await follower.run(followed.wait_for_tail(2))  # A known tail needs no poll.


@pytest.mark.parametrize(
    ("answer", "reason"), [(REFUSED, "starting"), (refusal(Status.DROPPED), "too many readers")]
)
@simulated()
async def test_a_poll_that_ends_at_once_fails(loop: SimLoop, answer: Any, reason: str) -> None:
    """Goal: the reader pauses, instead of polling in a busy loop. How: all servers refuse."""
    world = await started(loop)
    follower = world.hosts[3]
    with polls_answered(world, answer), pytest.raises(LogletUnavailable, match=reason):
        await follower.run(follower.loglet(world.params()).wait_for_tail(2))


@simulated()
async def test_a_loglet_without_log_servers_is_unavailable(loop: SimLoop) -> None:
    """Goal: the reader gets an error that it retries. How: all log servers are disabled."""
    world = await started(loop)
    world.change([1, 2, 3], storage_state=StorageState.DISABLED)
    follower = world.hosts[3]
    with pytest.raises(LogletUnavailable, match="no readable log server"):
        await follower.run(follower.loglet(world.params()).wait_for_tail(2))
