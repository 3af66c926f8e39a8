"""What a command does if the cluster changes between its check and its write.

The node is a fake that compares nothing, as Restate's do. `pairs/` has the real
nodes.
"""

from __future__ import annotations

from dataclasses import replace

import grpc
import pytest

from restate_node.tools.ctl.command import Session
from restate_node.types.ids import GenerationalNodeId, LogId, PlainNodeId, SegmentIndex
from restate_node.types.log.chains import Chain
from restate_node.types.log.offsets import Lsn
from restate_node.types.log.replication import ReplicationProperty
from restate_node.types.nodes import StorageState, WorkerState
from restate_node.wire.logs import encode_logs
from restate_node.wire.nodes import encode_nodes_configuration
from restate_node.wire.pb.cluster_ctrl_pb2 import ClusterStateResponse
from restate_node.wire.pb.methods import ClusterCtrlSvc
from tests.tools.ctl.ctl_fake_node import Refusal, one_log
from tests.tools.ctl.ctl_operable import NODES_KEY, Operable, ctl
from tests.tools.ctl.test_ctl_operations import Chains

assert ctl  # a fixture

LOGS_KEY = "bifrost_config"
DRAIN = ("nodes", "set-storage-state", "--node", "2", "--storage-state", "read-only")


def during_the_question(monkeypatch, change):
    monkeypatch.setattr(Session, "confirm", lambda *_: change() or True)


def store_replication(fake, copies):
    logs = one_log(3)
    provider = replace(logs.configuration, replication=ReplicationProperty.of_nodes(copies))
    fake.store[LOGS_KEY] = encode_logs(replace(logs, configuration=provider))


def store_new_segment(fake):
    logs = one_log(3)
    (first,) = logs.chains[LogId(0)].segments
    second = replace(first, base_lsn=Lsn(12), index=SegmentIndex(1))
    fake.store[LOGS_KEY] = encode_logs(replace(logs, chains={LogId(0): Chain((first, second))}))


def store_node(fake, number, **changes):
    changed = replace(fake.nodes.node(PlainNodeId(number)), **changes)
    fake.store[NODES_KEY] = encode_nodes_configuration(fake.nodes.updated(changed, None))


@pytest.mark.parametrize("has_plans", [True, False])
@pytest.mark.parametrize(
    ("flag", "sent"), [("--partition-replication", "{node: 3}"), ("--log-replication", None)]
)
def test_config_set_reads_again_after_its_question(flag, sent, has_plans, ctl, monkeypatch):
    """Goal: another log replication is kept, and is never overwritten unseen."""
    with Operable(has_plans=has_plans) as fake:
        of_logs = fake.configuration.bifrost_provider.replication_property
        during_the_question(
            monkeypatch, lambda: setattr(of_logs, "replication_property", "{node: 3}")
        )
        ended = ctl("-s", fake.address, "config", "set", flag, "2")
    if sent is None:
        assert (ended.code, fake.asked) == (1, [])
        assert "has set Log replication: {node: 3}. Nothing was changed" in ended.stderr
    else:
        wanted = getattr(fake.asked[0], "configuration" if has_plans else "cluster_configuration")
        assert wanted.bifrost_provider.replication_property.replication_property == sent


@pytest.mark.parametrize(
    ("copies", "dead", "code"), [(1, (1, 3), 0), (2, (), 0), (3, (), 1), (2, (3,), 1)]
)
def test_a_drain_checks_a_new_replication_after_its_write(copies, dead, code, ctl):
    """Goal: it fails only if the replication has changed, and cannot be met. How: it was 1."""
    state = ClusterStateResponse()
    for node in dead:
        state.cluster_state.nodes[node].dead.SetInParent()
    fake = Operable()
    fake.node.on(ClusterCtrlSvc.GetClusterState, lambda _: state)
    with fake:
        fake.rivals = [lambda: store_replication(fake, copies)]
        ended = ctl("-s", fake.address, *DRAIN)
    assert fake.nodes.storage_state(PlainNodeId(2)) is StorageState.READ_ONLY
    undo = "`restatectl nodes set-storage-state --node N2 --storage-state read-write`"
    assert (ended.code, undo in ended.stderr) == (code, bool(code))


def test_a_failed_second_check_only_warns(ctl):
    """Goal: a written change does not fail because the store then stops answering."""

    class Failing(Operable):
        def _get(self, request):
            if self.nodes.storage_state(PlainNodeId(2)) is StorageState.READ_ONLY:
                raise Refusal(grpc.StatusCode.INTERNAL, "no leader")
            return super()._get(request)

    with Failing() as fake:
        ended = ctl("-s", fake.address, *DRAIN)
    assert ended.code == 0 and "was not checked again" in ended.stderr


def test_a_restart_of_another_node_fails_no_drain(ctl):
    """Goal: the write compares only what the check needs. How: N3 restarts before the write."""
    with Operable() as fake:
        restarted = GenerationalNodeId(PlainNodeId(3), 9)
        fake.rivals = [lambda: store_node(fake, 3, current_generation=restarted)]
        assert ctl("-s", fake.address, *DRAIN).code == 0
    assert fake.nodes.storage_state(PlainNodeId(2)) is StorageState.READ_ONLY


@pytest.mark.parametrize(
    ("changes", "is_removed"),
    [
        ({"worker_state": WorkerState.ACTIVE}, False),
        ({"storage_state": StorageState.READ_WRITE}, False),
        ({"worker_state": WorkerState.DISABLED}, True),
    ],
)
def test_a_node_that_returns_to_service_is_not_removed(changes, is_removed, ctl, monkeypatch):
    """Goal: only a return fails the removal. How: a drained node changes during the question."""
    with Operable() as fake:
        store_node(fake, 3, storage_state=StorageState.DISABLED, worker_state=WorkerState.DRAINING)
        fake.knows(fake.nodes)
        during_the_question(monkeypatch, lambda: store_node(fake, 3, **changes))
        ended = ctl("-s", fake.address, "nodes", "remove", "--nodes", "3")
    assert fake.nodes.is_tombstone(PlainNodeId(3)) == (ended.code == 0) == is_removed


def test_a_forced_seal_spares_a_segment_that_it_has_not_shown(ctl, monkeypatch):
    """Goal: the records after another operator's forced seal at the same LSN stay."""
    fake = Operable()
    chains = Chains(fake)
    with fake:
        during_the_question(monkeypatch, lambda: store_new_segment(fake))
        ended = ctl("-s", fake.address, "logs", "forced-seal", "0", "12")
    assert (ended.code, chains.asked) == (1, [])
    assert "has continued in segment 1" in ended.stderr


@pytest.mark.parametrize(("flags", "code"), [((), 0), (("--segment-index", "0"), 1)])
def test_a_new_segment_fails_only_a_reconfiguration_that_names_one(flags, code, ctl):
    """Goal: the command follows the log. How: the node accepts only the second segment."""

    class Extended(Chains):
        def _extend(self, request):
            if request.extension.segment_index != 1:
                raise Refusal(grpc.StatusCode.FAILED_PRECONDITION, "not its last")
            return super()._extend(request)

    Extended(fake := Operable())
    with fake:
        store_new_segment(fake)
        assert ctl("-s", fake.address, "logs", "reconfigure", "-l", "0", *flags).code == code
