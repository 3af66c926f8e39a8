"""The operator: speaks to nodes through their own tables of methods, and leaves order behind."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, get_args, get_type_hints

import pytest

from restate_node.node.serving.control_endpoints import node_ctl
from restate_node.node.serving.grpc_table import grpc_handlers
from restate_node.roles.admin.grpc.cluster_ctrl import ClusterCtrl
from restate_node.runtime.simulated.loop import SimLoop, simulate
from restate_node.runtime.simulated.node_logs import NodeLogs
from restate_node.sim.checkers.health_accuracy import STALE_SECONDS
from restate_node.sim.history.cluster import ClusterObserved, CommandResult, StatusReported
from restate_node.sim.history.events import History
from restate_node.sim.history.recorder import Recorder
from restate_node.sim.history.timeline import Timeline
from restate_node.sim.operators.cluster_observer import read_nodes, say_status, survey
from restate_node.sim.operators.commands import (
    COMMANDS,
    NONSENSE,
    OperatorState,
    read_configuration,
    remove_node,
    set_configuration,
)
from restate_node.sim.operators.console import Console, OperationRefused
from restate_node.sim.operators.operator import Operator
from restate_node.sim.scenario import DataLossKind, Scenario, SnapshotPolicy
from restate_node.sim.world import NodeIncarnation, World, WorldOptions
from restate_node.types.messages.grpc_methods import Method
from restate_node.types.nodes import StorageState, WorkerState
from restate_node.wire.pb import cluster_ctrl_pb2 as ctrl
from restate_node.wire.pb import methods
from restate_node.wire.pb.methods import ClusterCtrlSvc

SCENARIO = Scenario(snapshots=SnapshotPolicy(every_records=3), has_operator=True)


class Office:
    """A running cluster and its operator."""

    def __init__(self, loop: SimLoop) -> None:
        self.findings: list[str] = []
        self.loop = loop
        self.recorder = Recorder(loop, Timeline(loop.trace))
        options = WorldOptions(partitions=2, scenario=SCENARIO)
        self.world = World(loop, options, self.recorder, self.findings.append, self._serve)
        rng = loop.streams.stream("operator")
        self.console = Console(self.world, rng, self.findings.append)
        self.operator_state = OperatorState(self.console, self.findings.append, DataLossKind.NONE)
        self.operator = Operator(self.world, rng, self.findings.append, DataLossKind.NONE)

    @property
    def history(self) -> History:
        return self.recorder.history

    def _serve(self, life: NodeIncarnation) -> None:
        """No clients here."""


def tell(story: Callable[[Office], Awaitable[None]], seed: int = 5) -> Office:
    """A cluster of three without faults, and a story about it."""
    offices: list[Office] = []

    async def main(loop: SimLoop) -> None:
        office = Office(loop)
        offices.append(office)
        for host in office.world.hosts:
            office.world.start(host)
        await asyncio.sleep(8.0)  # Virtual seconds: they cost nothing, and decide nothing.
        assert office.world.all_ready
        await story(office)

    with NodeLogs().captured():
        simulate(seed, main)
    return offices[0]


def test_nonsense_is_refused_by_every_node() -> None:
    """Goal: no input makes a server do anything but refuse. How: all of it, one by one."""

    async def story(office: Office) -> None:
        for method, request in NONSENSE:
            with pytest.raises(OperationRefused, match=r"n\d#1: [A-Z_]+: "):
                await office.console.call(method, request)

    assert tell(story).findings == []


def test_a_handler_that_breaks_is_a_finding(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: a panic does not pass for a refusal. How: a handler that raises a ValueError."""

    async def breaks(_: ClusterCtrl, __: object) -> None:
        raise ValueError("unexpected")

    monkeypatch.setattr(ClusterCtrl, "find_tail", breaks)

    async def story(office: Office) -> None:
        with pytest.raises(OperationRefused):
            await office.console.call(ClusterCtrlSvc.FindTail, ctrl.FindTailRequest(log_id=0))

    findings = tell(story).findings
    assert len(findings) == 3 and "ValueError('unexpected')" in findings[0]


@pytest.mark.slow
def test_a_change_that_nobody_can_satisfy_must_be_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """Goal: the operator notices that a node says yes to everything. How: one that does."""

    async def yes(_: ClusterCtrl, __: object) -> ctrl.SetClusterConfigurationResponse:
        return ctrl.SetClusterConfigurationResponse()

    monkeypatch.setattr(ClusterCtrl, "set_cluster_configuration", yes)

    async def story(office: Office) -> None:
        for _ in range(40):
            await set_configuration(office.operator_state)

    assert any("not refused although" in text for text in tell(story).findings)


def test_members_are_not_removed() -> None:
    """Goal: a cluster keeps what it needs. How: try to remove some node."""

    async def story(office: Office) -> None:
        with pytest.raises(OperationRefused, match="member of the metadata cluster"):
            await remove_node(office.operator_state)

    assert tell(story).findings == []


@pytest.mark.medium
def test_order_is_restored_after_everything() -> None:
    """Goal: the operator restores the cluster, as the checks after healing require. How: run
    each command a few times, then restore. Configuration and states are as at the start, and the
    status is healthy."""

    async def story(office: Office) -> None:
        before = await read_configuration(office.console)
        for command, _ in COMMANDS:
            for _ in range(3):
                await office.operator.give(
                    command.__name__, partial(command, office.operator_state)
                )
        await office.operator.restore()
        assert await read_configuration(office.console) == before
        for node in (await read_nodes(office.console)).all_nodes():
            assert node.storage_state is StorageState.READ_WRITE
            assert node.worker_state is WorkerState.ACTIVE
        await asyncio.sleep(15.0)
        await survey(office.console)
        for _ in range(2):  # a single sample proves nothing
            await say_status(office.console)

    office = tell(story)
    assert office.findings == []
    said = [event.text for event in office.history.of(CommandResult)]
    assert len(said) == 3 * len(COMMANDS) + 1
    assert sum("refused" not in text for text in said) > len(said) // 3
    seen = office.history.last(ClusterObserved)
    assert seen is not None and seen.copies == 2 and len(seen.partitions) == 2
    status = office.history.last(StatusReported)
    assert status is not None and status.healthy


def test_an_old_status_proves_no_health() -> None:
    """Goal: H1 blames no node for a lag that it has reported. How: a long gap between answers."""

    async def story(office: Office) -> None:
        for pause_s in (0, 1, STALE_SECONDS + 1, 1):
            await asyncio.sleep(pause_s)
            await say_status(office.console)

    statuses = tell(story).history.of(StatusReported)
    assert [status.healthy for status in statuses] == [False, True, False, True]


def test_each_method_has_one_handler_of_its_types() -> None:
    """Goal: handlers are found by name, so a renamed one must be noticed. How: compare the table
    of a node with the generated methods, and the annotations of handlers with their messages.
    """
    rows: list[Any] = []

    async def story(office: Office) -> None:
        node = office.world.lives[0].node
        rows.extend(grpc_handlers(node, node_ctl(node, ())))

    tell(story)
    services = [service for name, service in vars(methods).items() if name.endswith("Svc")]
    declared = [m.path for s in services for m in vars(s).values() if isinstance(m, Method)]
    declared.remove(ClusterCtrlSvc.MigrateMetadata.path)
    assert sorted(row.method.path for row in rows) == sorted(declared)
    for row in rows:
        handle = row.handle.args[0] if isinstance(row.handle, partial) else row.handle
        *_, request, response = get_type_hints(handle).values()
        assert request is row.method.request
        assert row.method.response in (response, *get_args(response))
