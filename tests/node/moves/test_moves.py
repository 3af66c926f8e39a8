"""A move of a leader spares the running steps of HTTP services, and each deferral ends."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from restate_node import testing
from restate_node.protocol.invocation.handover import ANSWER_TIMEOUT_S, POLL_S, UNASKED_S_MAX
from restate_node.protocol.log.record_limit import RecordTooLarge
from restate_node.roles.worker.leader.handover.incoming import Takeover
from restate_node.roles.worker.leader.handover.outgoing import FormerTerms
from restate_node.roles.worker.leader.handover.reports import TermReports
from restate_node.runtime.simulated.links import LinkOptions
from restate_node.types.messages.fabric import Swimlane
from restate_node.types.messages.handover import LateWrite
from restate_node.types.wal import StorePiece
from tests.node.counting_cluster import run_for
from tests.node.moves.moving_cluster import MovingCluster, now_s, run
from tests.node.stalled_appliers import StalledAppliers
from tests.node.test_hold import set_hold
from tests.waiting import until

AT_ONCE_S = 0.3


def delay_takeover(monkeypatch: pytest.MonkeyPatch, seconds: float) -> None:
    run_takeover = Takeover.run

    async def late(takeover: Takeover) -> None:
        await asyncio.sleep(seconds)
        await run_takeover(takeover)

    monkeypatch.setattr(Takeover, "run", late)


# ---------------------------------------------------------------- steps that are spared


def test_a_step_survives_a_move() -> None:
    """Goal: it begins once, `why` names its node, and other calls do not wait for it."""

    async def scenario(moving: MovingCluster) -> None:
        waiting = await moving.begin("w/waits")
        call = await moving.begin("a/one", 6)
        former = await moving.move()
        node = moving.id_of(former)
        assert await call.waits_for() == f"its step that still runs on {node}, the former leader"
        assert (await waiting.status()).status == "running"
        began_s = now_s()
        assert await moving.cluster.call("Shop/b/one", 0) == "b"
        assert now_s() - began_s < AT_ONCE_S
        assert await call.attach() == "a"
        assert not moving.ledger.repeated() and moving.outcomes() == {"finished": 1}
        await waiting.kill()
        await moving.check_nothing_is_left()

    run(scenario)


@pytest.mark.parametrize(
    ("handler", "argument"), [("parallel", 200), ("large", 3 << 20), ("writes", "before")]
)
def test_results_of_any_number_and_size_arrive(handler: str, argument: object) -> None:
    """Goal: answers come in pages, and the attempt's backpressure ends. How: one call of each."""

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin(f"a/{handler}", argument)
        await moving.move()
        assert await call.attach() == ("a" if handler == "writes" else argument)
        assert not moving.ledger.repeated()
        await moving.check_nothing_is_left()

    run(scenario)


@pytest.mark.parametrize("handler", ["pipeline", "in_turn"])
def test_the_request_ends_when_no_step_runs(handler: str) -> None:
    """Goal: not before a step that is awaited later, and not after one that has never begun."""

    async def scenario(moving: MovingCluster) -> None:
        call, began_s = await moving.begin(f"a/{handler}"), now_s()
        await moving.move()
        await call.attach()
        assert not moving.ledger.repeated() and now_s() - began_s < 8

    run(scenario)


def test_a_large_result_arrives_without_pauses() -> None:
    """Goal: it fits into a stop. How: 12 pieces, each of which follows the last one's receipt."""

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/large", 3 << 20)
        await moving.move()
        await call.attach()
        assert now_s() - (moving.ledger.starts["a"][0] + 2) < 4 * POLL_S

    run(scenario)


def test_an_attempt_begins_only_when_the_reports_are_applied() -> None:
    """Goal: it replays them. How: a slow log, so that the new leader's records take long."""

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/chain", [2, 0])
        await moving.move()
        network, slow = moving.cluster._parts.network, LinkOptions(0.1, 0, 0.1)
        for name in set(moving.cluster.nodes) - {moving.leader}:
            network.shape(moving.leader, name, slow)
        assert await call.attach() == 2 and not moving.ledger.repeated()

    run(scenario)


@pytest.mark.parametrize("behind_in", ["its announcement", "the first reports"])
def test_the_former_leader_waits_for_a_slow_successor(behind_in: str, monkeypatch) -> None:
    """Goal: neither a finished nor a running step repeats. How: the successor applies nothing for
    longer than the former leader waits for a silent one.
    """
    appliers = StalledAppliers(monkeypatch)

    async def scenario(moving: MovingCluster) -> None:
        calls = [await moving.begin("a/one", 3), await moving.begin("b/one", 4 * UNASKED_S_MAX)]
        if behind_in == "its announcement":
            appliers.stall(moving.node(moving.follower), 2 * UNASKED_S_MAX)
        await moving.move()
        if behind_in == "the first reports":
            appliers.stall(moving.node(moving.leader), 3 * UNASKED_S_MAX)
        assert [await call.attach() for call in calls] == ["a", "b"]
        assert not moving.ledger.repeated()
        await moving.check_nothing_is_left()

    run(scenario)


def test_a_stopping_leader_waits_while_it_is_behind_itself(monkeypatch) -> None:
    """Goal: it has not read its successor's announcement yet, and still passes the result on."""
    appliers = StalledAppliers(monkeypatch)

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/one", 2)
        for name in (moving.leader, moving.follower):
            appliers.stall(moving.node(name), 3 * UNASKED_S_MAX)
        await moving.cluster.stop(moving.leader)
        assert await call.attach() == "a" and not moving.ledger.repeated()

    run(scenario)


def test_a_successor_that_dies_before_it_leads_is_given_up(monkeypatch) -> None:
    """Goal: the former leader does not wait for ever. How: it is the only other replica."""
    appliers = StalledAppliers(monkeypatch)

    async def scenario(moving: MovingCluster) -> None:
        call, successor = await moving.begin("a/one", 60), moving.follower
        appliers.stall(moving.node(successor), 60)
        move = asyncio.create_task(moving.move())
        await run_for(2 * UNASKED_S_MAX)
        assert moving.leader is None
        move.cancel()
        moving.cluster.kill(successor)
        assert await call.attach() == "a"
        await moving.check_nothing_is_left()

    run(scenario)


def test_a_kept_step_has_its_inactivity_and_abort_timeout() -> None:
    """Goal: the move takes none of its 6 + 2 seconds, and adds none. How: steps of 7 and 60 s."""

    async def scenario(moving: MovingCluster) -> None:
        in_time, late = await moving.begin("a/limited", 7), await moving.begin("b/limited", 60)
        await moving.move()
        assert await in_time.attach() == "a"
        with pytest.raises(testing.HandlerFailed, match="abort timeout"):
            await late.attach()
        assert moving.ledger.cuts["b"] - moving.ledger.starts["b"][0] == pytest.approx(8, abs=0.1)
        assert [len(moving.ledger.starts[name]) for name in "ab"] == [1, 2]

    run(scenario)


def test_the_failure_of_a_kept_attempt_counts() -> None:
    """Goal: a policy of two attempts gives two. How: the first fails after the move."""

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/fails")
        await moving.move()
        with pytest.raises(testing.HandlerFailed, match="declined"):
            await call.attach()
        assert len(moving.ledger.starts["a"]) == 2

    run(scenario)


# ------------------------------------------------------------ how a deferral ends


@pytest.mark.parametrize("operation", ["cancel", "kill", "pause"])
def test_an_operator_ends_a_deferral(operation: str) -> None:
    """Goal: that call's step is cut off at once, and no other."""

    async def scenario(moving: MovingCluster) -> None:
        call, other = await moving.begin("a/one", 4), await moving.begin("b/one", 4)
        await moving.move()
        await getattr(call, operation)()
        await until(lambda: "a" in moving.ledger.cuts, AT_ONCE_S)
        if operation == "pause":
            await call.resume()
            assert await call.attach() == "a" and len(moving.ledger.starts["a"]) == 2
        else:
            with pytest.raises(testing.HandlerFailed, match=r"cancelled|killed"):
                await asyncio.wait_for(call.attach(), AT_ONCE_S)
        assert await other.attach() == "b" and len(moving.ledger.starts["b"]) == 1
        assert moving.outcomes() == {"finished": 1, "given-up": 1}
        await moving.check_nothing_is_left()

    run(scenario)


def test_a_timer_ends_a_deferral() -> None:
    """Goal: a timeout around a step fires in time. How: 3 s around a step of 30 s."""

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/races")
        await moving.move()
        assert await call.attach() == "timer"
        assert now_s() - moving.ledger.starts["a"][0] < 3 + AT_ONCE_S

    run(scenario)


def test_a_timer_before_the_move_ends_the_deferral() -> None:
    """Goal: also if the former leader has never sent it. How: that leader drains for 3 s first."""

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/races")
        moving.invoker.drain()
        await run_for(3)
        await moving.move()
        assert await asyncio.wait_for(call.attach(), AT_ONCE_S) == "timer"

    run(scenario)


@pytest.mark.parametrize("is_before_move", [False, True])
def test_the_loser_of_a_race_fails_no_call(is_before_move: bool) -> None:
    """Goal: a handler with one attempt returns the winner, whose result it has missed."""

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/hedges", 2)
        if is_before_move:  # The result is reported, and the move comes before its receipt.
            moving.invoker.find(call.raw_id).attempt.stored = lambda _: None
            await run_for(2)
        await moving.move()
        assert await call.attach() == "fast"
        assert len(moving.ledger.starts["fast"]) == 1

    run(scenario)


def test_a_failure_behind_a_missed_timer_does_not_count(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the timer has won. How: the new leader asks only after the step has failed."""
    delay_takeover(monkeypatch, 1.5)

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/times_out")
        moving.invoker.drain()
        await run_for(4)
        await moving.move()
        assert await call.attach() == "timer" and not moving.ledger.cuts

    run(scenario)


# ---------------------------------------------------------------- streams


async def read(call: testing.Invocation) -> list[tuple[str, object]]:
    return [(event.kind, event.data) async for event in call.stream()]


@pytest.mark.slow_after(4)
@pytest.mark.parametrize(
    ("event", "when", "after_s"),
    [
        *[("move", "early", 0), ("stop", "late", 0), ("stop", "early", 3.5), ("move", "late", 3.5)],
        *[("stop", "early", 0), ("move", "late", 0), ("move", "early", 3.5), ("stop", "late", 3.5)],
    ],
)
def test_a_step_that_writes_to_its_stream_finishes(event: str, when: str, after_s: float) -> None:
    """Goal: readers get what they get without the move. How: before and among the writes."""

    async def scenario(moving: MovingCluster) -> None:
        expected = await read(await moving.begin("control/writes", when))
        call = await moving.begin("a/writes", when)
        reading = asyncio.ensure_future(read(call))
        await run_for(after_s)
        await (moving.move() if event == "move" else moving.cluster.stop(moving.leader))
        assert text_of(await reading) == text_of(expected) and expected[-1] == (await reading)[-1]
        assert not moving.ledger.repeated() and moving.outcomes() == {"finished": 1}
        await moving.check_nothing_is_left()

    run(scenario)


def test_a_write_waits_for_the_takeover(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the former leader gets no write before it has been asked, and the writer retries.
    How: the takeover begins a second late, among the step's writes.
    """
    delay_takeover(monkeypatch, 1)
    write_stream, were_asked = FormerTerms.write_stream, []

    def noting(terms: FormerTerms, late: LateWrite, reply) -> None:
        were_asked.append(terms._terms[late.request.partition, late.epoch].deadline.is_asked)
        write_stream(terms, late, reply)

    monkeypatch.setattr(FormerTerms, "write_stream", noting)

    async def scenario(moving: MovingCluster) -> None:
        expected = await read(await moving.begin("control/writes", "late"))
        call = await moving.begin("a/writes", "late")
        await run_for(3.5)
        await moving.move()
        assert text_of(await read(call)) == text_of(expected) and not moving.ledger.repeated()
        assert were_asked and all(were_asked)

    run(scenario)


def text_of(events: list[tuple[str, object]]) -> str:
    assert {kind for kind, _ in events} == {"chunk", "end"}
    return "".join(data for kind, data in events if kind == "chunk")


def test_a_former_leader_that_takes_no_writes_is_given_up() -> None:
    """Goal: the refused write is not the step's result. How: its role has stopped."""

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/writes", "late")
        moving.node(moving.leader).fabric.router.forget(LateWrite)
        await moving.move()
        assert await call.attach() == "words" and len(moving.ledger.starts["a/words"]) == 2
        await moving.check_nothing_is_left()

    run(scenario)


# ------------------------------------------------------------ deferrals that are given up


def test_a_second_move_aborts_the_step() -> None:
    """Goal: it does not run beside its repeat. How: move the leader away, and back."""

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/one", 6)
        await moving.move()
        await moving.move()
        assert await call.attach() == "a"
        assert moving.ledger.cuts["a"] < moving.ledger.starts["a"][1] + 0.1
        assert moving.outcomes() == {"given-up": 1}
        await moving.check_nothing_is_left()

    run(scenario)


def test_a_hold_of_the_cluster_aborts_the_step() -> None:
    """Goal: no handler runs on hold, also at a former leader."""

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/one", 6)
        await moving.move()
        await set_hold(moving.cluster, 1)
        await until(lambda: moving.ledger.cuts, AT_ONCE_S)
        await run_for(1)
        assert len(moving.ledger.starts["a"]) == 1
        await set_hold(moving.cluster, None)
        assert await call.attach() == "a"

    run(scenario)


@pytest.mark.parametrize("fault", ["killed", "paused", "cut off"])
def test_a_silent_former_leader_is_given_up(fault: str) -> None:
    """Goal: the call goes on, and the former leader frees everything. Its large result is ready
    only when nobody asks for it any more.
    """

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/large", 1 << 20)
        former, machines = await moving.move(), moving.cluster._machines
        if fault == "killed":
            moving.cluster.kill(former)
        elif fault == "paused":
            machines.processes.pause(machines.find(former).incarnation)
        else:
            machines.network.cut(moving.leader, former, Swimlane.INGRESS)
        await until(lambda: moving.ledger.repeated(), ANSWER_TIMEOUT_S + AT_ONCE_S)
        assert moving.outcomes() == {"given-up": 1}
        await run_for(UNASKED_S_MAX)
        if fault == "paused":
            machines.processes.resume(machines.find(former).incarnation)
        assert await call.attach() == 1 << 20
        await moving.check_nothing_is_left()

    run(scenario)


# ---------------------------------------------------------------- reports that must not count


def test_reports_of_another_invocation_with_the_same_id_do_not_count(monkeypatch) -> None:
    """Goal: after a kill that the former leader has missed, the id's next invocation gets none of
    them. How: the kept run has another seed, and its result is in the first answer.
    """
    delay_takeover(monkeypatch, 1)

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/one", 0.5)
        moving.invoker.find(call.raw_id).random_seed += 1
        await moving.move()
        assert await call.attach() == "a"
        assert moving.ledger.repeated() == ["a"] and not moving.ledger.cuts

    run(scenario)


def test_reports_behind_lost_records_do_not_count() -> None:
    """Goal: no gap in a journal. How: the former leader has applied more than the log has."""

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/one", 4)
        await run_for(2)
        moving.node(moving.leader).partitions.processor(0).work.reports.last_applied += 1000
        await moving.move()
        await until(lambda: moving.ledger.repeated(), AT_ONCE_S)
        assert await call.attach() == "a"

    run(scenario)


def test_reports_behind_a_refused_one_do_not_count(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: no result without its pieces. How: the new leader refuses one piece as too large."""
    write, refused = TermReports.write, []

    def refusing(reports, invocation, record, written):
        if isinstance(record, StorePiece) and not reports.term.over.is_set() and not refused:
            refused.append(record)
            raise RecordTooLarge("too large")
        write(reports, invocation, record, written)

    monkeypatch.setattr(TermReports, "write", refusing)

    async def scenario(moving: MovingCluster) -> None:
        call = await moving.begin("a/large", 3 << 20)
        await moving.move()
        assert await call.attach() == 3 << 20 and moving.ledger.repeated() == ["a"]
        await moving.check_nothing_is_left()

    run(scenario)


@pytest.mark.medium
@pytest.mark.slow_after(1)
@pytest.mark.parametrize("seed", range(1, 21))
def test_a_storm_of_moves(seed: int) -> None:
    """Goal: each command counts once, and no slot or memory is left. How: under short steps, a node
    steps down each second. In even seeds, it is sometimes cut off instead.
    """
    rng = Random(seed)

    async def scenario(moving: MovingCluster) -> None:
        cluster = moving.cluster
        steps = [[rng.choice((0.001, 0.02, 0.2, 0.6)) for _ in range(60)] for _ in range(6)]
        calls = [await cluster.send(f"Shop/{key}/chain", one) for key, one in enumerate(steps)]
        for turn in range(25):
            await asyncio.sleep(rng.uniform(0, 1))
            name = rng.choice(cluster.nodes)
            if seed % 2 == 0 and turn % 8 == 3:
                cluster.partition([name], [other for other in cluster.nodes if other != name])
                await asyncio.sleep(rng.uniform(0.1, 3))
                cluster.heal()
            else:
                moving.node(name).partitions.step_down()
        assert [await call.attach() for call in calls] == [60] * 6
        assert not [line for line in cluster.log if "mismatch" in line.lower()]
        assert moving.outcomes()["finished"]
        await run_for(UNASKED_S_MAX)
        await moving.check_nothing_is_left()

    run(scenario, partitions=2, seed=seed)


@pytest.mark.medium
@pytest.mark.slow_after(1)
@pytest.mark.parametrize("pause_s", [5, 0.5, 15])
@pytest.mark.parametrize("replication", [1, 2])
def test_growth_repeats_no_step(replication: int, pause_s: float) -> None:
    """Goal: neither leaders nor replicas are balanced during a handover. How: one node has all
    partitions and long steps. A second one takes its share, and soon a third.
    """

    async def scenario(moving: MovingCluster) -> None:
        await moving.ctl("config set --partition-replication 1 --yes")
        others = [moving.id_of(name) for name in moving.cluster.nodes[1:]]
        await moving.ctl(
            f"nodes set-worker-state --nodes {','.join(others)} --worker-state draining"
        )
        await run_for(20)
        calls = [await moving.cluster.send(f"Shop/{key}/one", 50) for key in range(30)]
        await until(lambda: len(moving.ledger.starts) == len(calls))
        for node in others:
            await moving.ctl(f"nodes set-worker-state --nodes {node} --worker-state active")
            await run_for(pause_s)
        await moving.ctl(f"config set --partition-replication {replication} --yes")
        for call in calls:
            await call.attach()
        assert moving.outcomes()["finished"] and not moving.ledger.repeated()
        await run_for(20)
        leaders = {moving.cluster._machines.leader_of(partition) for partition in range(12)}
        assert leaders == {*moving.cluster.nodes}

    run(scenario, partitions=12)
