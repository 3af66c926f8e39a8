"""An orderly stop and a retirement wait for running steps, and for nothing else."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from random import Random

import pytest

from restate_node import testing
from restate_node.roles.http_ingress.submission import CallRequest, InvocationClient
from restate_node.runtime.task_center import TaskKind
from restate_node.types.nodes import DEFAULT_ROLES, Role
from tests.node.counting_cluster import run_for
from tests.node.moves.moving_cluster import MovingCluster, now_s, run
from tests.waiting import until

STEPS_S = 60 * 7 / 8
"""The time that steps get from the default `shutdown-timeout`."""


async def stop(moving: MovingCluster, *names: str) -> float:
    began_s = now_s()
    await asyncio.gather(*map(moving.cluster.stop, names))
    return now_s() - began_s


@pytest.mark.slow_after(3)
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize(("step_s", "starts"), [(8, 1), (55, 2)])
def test_a_stop_waits_for_a_step_within_its_timeout(nodes: int, step_s: int, starts: int) -> None:
    """Goal: a short step is spared, a long one does not delay the stop, and no next step begins."""

    async def scenario(moving: MovingCluster) -> None:
        call, leader = await moving.begin("a/chain", [step_s, 3]), moving.leader
        assert await stop(moving, leader) == pytest.approx(min(step_s, STEPS_S), abs=0.2)
        await moving.cluster.start(leader)
        assert await call.attach() == 2
        assert [len(starts) for starts in moving.ledger.starts.values()] == [starts, 1]

    run(scenario, nodes=nodes)


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_stop_does_not_wait_for_a_handler_that_waits(nodes: int) -> None:
    """Goal: it takes no time. How: a handler in a long sleep."""

    async def scenario(moving: MovingCluster) -> None:
        await moving.begin("a/waits")
        assert await stop(moving, moving.leader) < 0.05

    run(scenario, nodes=nodes)


def test_a_frozen_leader_stores_the_result_of_its_step() -> None:
    """Goal: it does not wait for a successor, although the partition has another replica."""

    async def scenario(moving: MovingCluster) -> None:
        await moving.ctl("partitions leadership freeze 0 --reason test")
        call, leader = await moving.begin("a/one", 2), moving.leader
        assert await stop(moving, leader) == pytest.approx(2, abs=0.2)
        await moving.cluster.start(leader)
        assert await call.attach() == "a" and not moving.ledger.repeated()

    run(scenario)


def test_the_stop_of_the_only_admin_node_repeats_no_step() -> None:
    """Goal: it does not end its controller, and then wait for a successor that nobody appoints."""

    async def scenario(moving: MovingCluster) -> None:
        cluster, machines, admin = moving.cluster, moving.cluster._machines, moving.leader
        await moving.ctl(f"partitions leadership pin 0 --node {moving.id_of(admin)}")
        roles = tuple(role for role in DEFAULT_ROLES if role is not Role.ADMIN)
        machines.options = [
            one if one.node_name == admin else replace(one, roles=roles) for one in machines.options
        ]
        for name in sorted(set(cluster.nodes) - {admin}):
            await cluster.stop(name)
            await cluster.start(name)
        await until(lambda: machines.survives_any_kill)
        call = await moving.begin("a/one", 2)
        assert await stop(moving, admin) == pytest.approx(2, abs=0.2)
        await cluster.start(admin)
        assert await call.attach() == "a" and not moving.ledger.repeated()

    run(scenario)


def test_a_node_that_must_stop_quickly_waits_for_no_step() -> None:
    """Goal: an embedded node makes room for the next one at once."""

    async def scenario(moving: MovingCluster) -> None:
        await moving.begin("a/one", 3)
        moving.node(moving.leader).waits_for_steps = False
        assert await stop(moving, moving.leader) < 0.05

    run(scenario, nodes=1)


def test_nodes_that_stop_together_do_not_wait_for_each_other() -> None:
    """Goal: nobody waits for a successor that cannot come."""

    async def scenario(moving: MovingCluster) -> None:
        await moving.begin("a/one", 30)
        # The last node may first have to find the others dead, which takes 1.5 s.
        assert await stop(moving, *moving.cluster.nodes) < 2

    run(scenario)


def test_a_failure_during_the_stop_of_a_single_node_counts() -> None:
    """Goal: a policy of two attempts gives two."""

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/fails")
        await stop(moving, "n1")
        await moving.cluster.start("n1")
        with pytest.raises(testing.HandlerFailed, match="declined"):
            await call.attach()
        assert len(moving.ledger.starts["a"]) == 2

    run(scenario, nodes=1)


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_step_that_fails_for_good_during_a_stop_runs_once(nodes: int) -> None:
    """Goal: its failure is its result, as without the stop. How: a step without retries."""

    async def scenario(moving: MovingCluster) -> None:
        call, leader = await moving.begin("a/fails_once"), moving.leader
        await stop(moving, leader)
        await moving.cluster.start(leader)
        with pytest.raises(testing.HandlerFailed, match="refused"):
            await call.attach()
        assert not moving.ledger.repeated()

    run(scenario, nodes=nodes)


@pytest.mark.parametrize("nodes", [1, 3])
def test_the_ports_close_after_the_last_step(nodes: int) -> None:
    """Goal: no step meets a closed port, and one that is cut off uses up no attempt. How: a step
    that outlasts the timeout, in a handler with one attempt.
    """

    async def scenario(moving: MovingCluster) -> None:
        call, leader = await moving.begin("a/single", 55), moving.leader
        node, stopping = moving.node(leader), asyncio.ensure_future(stop(moving, leader))
        await node.steps_ended.wait()
        assert not any(attempts.kept() for attempts in node.parts.worker._former_terms)
        assert not any(term.invoker.kept() for term in node.partitions.terms())
        assert node.stopping_for_s == pytest.approx(STEPS_S, abs=0.1)
        await stopping
        await moving.cluster.start(leader)
        assert await call.attach() == "a"
        assert any("waiting before the stop" in line for line in moving.cluster.log)

    run(scenario, nodes=nodes)


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize(
    ("call", "winner"), [(("a/hedges", 2), "fast"), (("a/times_out",), "timer")]
)
def test_the_loser_of_a_race_fails_no_call(nodes: int, call: tuple, winner: str) -> None:
    """Goal: a handler with one attempt returns the winner, which has ended during the stop."""

    async def scenario(moving: MovingCluster) -> None:
        sent, leader = await moving.begin(*call), moving.leader
        await stop(moving, leader)
        await moving.cluster.start(leader)
        assert await sent.attach() == winner

    run(scenario, nodes=nodes)


def test_a_lone_node_stores_sends_while_it_waits() -> None:
    """Goal: they run after the restart, so they do not delay the stop. How: a send each second."""

    async def scenario(moving: MovingCluster) -> None:
        await moving.begin("a/one", 10)
        node, stopping = moving.node("n1"), asyncio.ensure_future(stop(moving, "n1"))
        client = InvocationClient(node.parts.calls, node.clock, Random(1))
        handler = node.cache.schema.value.handler("Shop", "one")
        for key in "01234567":
            await run_for(1)
            await client.send(client.invocation(CallRequest(handler, key, b"5")))
        assert await stopping == pytest.approx(10, abs=0.2)
        assert list(moving.ledger.starts) == ["a"]
        await moving.cluster.start("n1")
        await until(lambda: len(moving.ledger.starts) == 9)

    run(scenario, nodes=1)


def test_leaders_move_while_open_requests_drain() -> None:
    """Goal: steps get the whole timeout. How: a request delays the stop."""

    async def open_request() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(3.75)

    async def scenario(moving: MovingCluster) -> None:
        call, leader = await moving.begin("a/chain", [0.5, 4, 4]), moving.leader
        machine = moving.cluster._machines.find(leader)
        machine.incarnation.context.copy().run(
            machine.node.tasks.spawn, TaskKind.INGRESS, "request", open_request()
        )
        await asyncio.sleep(0)
        stopping = asyncio.ensure_future(stop(moving, leader))
        await until(lambda: not machine.node.partitions.led_without(set()), 0.2)
        assert await stopping < 4
        assert await call.attach() == 3 and not moving.ledger.repeated()

    run(scenario)


@pytest.mark.medium
@pytest.mark.slow_after(1)
@pytest.mark.parametrize("seed", range(1, 11))
def test_a_rolling_restart_repeats_no_step(seed: int) -> None:
    """Goal: also when the leaders return. How: calls with steps of many lengths."""
    rng = Random(seed)

    async def scenario(moving: MovingCluster) -> None:
        cluster = moving.cluster
        steps = [[rng.choice((0.001, 0.02, 1.5, 3.5)) for _ in range(50)] for _ in range(4)]
        calls = [await cluster.send(f"Shop/{key}/chain", one) for key, one in enumerate(steps)]
        for name in cluster.nodes:
            await cluster.stop(name)
            await cluster.start(name)
            await run_for(rng.uniform(16, 18))
        assert [await call.attach() for call in calls] == [50] * 4
        assert not moving.ledger.repeated()

    run(scenario, partitions=6, seed=seed)


@pytest.mark.medium
@pytest.mark.parametrize(("timeout_s", "starts"), [(3600, 1), (15, 2)])
def test_a_retirement_waits_for_steps_within_its_timeout(timeout_s, starts, capsys) -> None:
    """Goal: the removal ends the process only afterwards, and the command says what it does."""

    async def scenario(moving: MovingCluster) -> None:
        if moving.leader == "n1":  # The operator's address.
            await moving.move()
            await moving.ctl("partitions leadership unpin 0")
        call = await moving.begin("a/one", 40)
        await moving.ctl(f"nodes retire {moving.id_of(moving.leader)} --timeout {timeout_s}")
        assert await call.attach() == "a" and len(moving.ledger.starts["a"]) == starts

    run(scenario)
    said = "".join(capsys.readouterr())
    assert "Wait for the calls whose steps still run on it (1)" in said
    assert ("these steps may run again (1)" in said) == (starts == 2)
