"""Tables for the small decisions of an import."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from restate_node.cluster.partition_client import LeaderTimeout
from restate_node.protocol.importing import admission, outboxes, registry, seeds
from restate_node.protocol.importing.admission import ImportProgress, SourceReplica
from restate_node.protocol.importing.source_rows import await_point_in, entry_kind, failure_in
from restate_node.roles.admin.importer import Importer
from restate_node.sim.importing.run import run_seed
from restate_node.tools.ctl.output.import_report import stop_steps
from restate_node.types.execution.invocations import Failure
from restate_node.types.execution.journal import AwaitPoint, Combinator, MessageType
from restate_node.types.execution.replays import Mismatch, MismatchCause
from restate_node.types.messages.imports import ImportBatch
from restate_node.types.partition_keys import partition_key_of_key
from restate_node.types.partitions import PartitionTable
from restate_node.types.wal import ImportState
from tests.importing.old_server import services

ID = bytes(range(24))
OF_ID, OF_TIME = 0x750FEDA696E350B3, 0x7BC78377B9A06B09
STOPPED = SourceReplica(0, "follower", "follower", "active", 41, 42)


@pytest.mark.parametrize(
    ("version", "is_unique", "is_restart", "seed"),
    [
        ("1.7.12", False, False, OF_ID),
        ("1.7.12", False, True, OF_ID),
        ("1.6.2", True, False, OF_ID),
        ("1.7.12", True, False, None),
        ("1.8.1", True, False, OF_TIME),
        ("1.8.1", True, True, None),
    ],
)
def test_seeds(version, is_unique, is_restart, seed):
    """Goal: a handler keeps its seed, or is refused. How: each origin of a seed."""
    assert seeds.known_seed(ID, 1000, version, is_unique=is_unique, is_restart=is_restart) == seed


def test_the_texts_of_tables():
    """Goal: Restate's texts keep their meaning. How: examples of each column."""
    assert entry_kind("Command: OneWayCall") == MessageType.ONE_WAY_CALL_COMMAND
    assert entry_kind("Notification: Signal") == MessageType.SIGNAL_NOTIFICATION
    assert entry_kind("Input") is None
    assert failure_in("[404 Not found] a] b\nc") == Failure(404, "a] b\nc")
    both = '{"FirstCompleted":[{"AllCompleted":[{"Single":{"CompletionId":2}}]},{"Single":%s}]}'
    nested = AwaitPoint((2,), combinator=Combinator.ALL_COMPLETED)
    assert await_point_in(both % '{"SignalIndex":1}') == AwaitPoint((), (1,), (), (nested,))
    assert await_point_in(both % '{"SignalName":"go"}') == AwaitPoint((2,), (), ("go",))


def test_releases():
    """Goal: only known tables are read. How: the releases around 1.7 and 1.8."""
    assert "upgrade it to 1.7" in admission.release_objection("1.6.2")
    assert "only 1.7 and 1.8" in admission.release_objection("1.9.0")
    assert admission.release_objection("1.7.0") is admission.release_objection("1.8.2-rc.1") is None


@pytest.mark.parametrize(
    ("frozen", "replicas", "words"),
    [
        ([0], [STOPPED, replace(STOPPED, effective_mode="Follower")], None),
        ([0], [replace(STOPPED, effective_mode="leader")], "still leads"),
        ([0], [replace(STOPPED, target_mode="leader")], "still leads"),
        ([], [STOPPED], "not frozen"),
        ([0], [], "whole log"),
        ([0], [replace(STOPPED, applied_log_lsn=40)], "whole log"),
        ([0], [STOPPED, replace(STOPPED, applied_log_lsn=42)], "whole log"),
    ],
)
def test_whether_the_old_server_is_stopped(frozen, replicas, words):
    """Goal: no import reads tables that may change. How: each state of a replica."""
    reason = admission.why_not_stopped([0], frozen, replicas)
    assert reason is None if words is None else words in reason


def test_an_import_continues_only_in_its_hold_with_its_source():
    """Goal: a second run undoes no write. How: another hold, and another source."""
    begun = ImportProgress(1, 5, "a")
    assert admission.target_objection(begun, 5, "a") is None
    assert "has changed" in admission.target_objection(begun, 5, "b")
    assert all("was released" in admission.target_objection(begun, at, "a") for at in (None, 6))
    assert admission.release_refusal(begun, 5)
    assert admission.release_refusal(replace(begun, is_proven=True), 5) is None


def test_only_a_new_error_fails_the_replay_check():
    """Goal: a call that failed before does not fail the proof. How: its former status."""
    raises = Mismatch(MismatchCause.RAISES, "")
    assert admission.is_misfit(raises, ["paused", "suspended"])
    assert not admission.is_misfit(raises, ["paused", "invoked"])
    assert admission.is_misfit(Mismatch(MismatchCause.DIFFERS, ""), ["paused"])


def test_settings_and_deployments():
    """Goal: settings are copied, and headers stay secret. How: two views of a service."""
    new, *others = services()
    old = replace(new, public=False, journal_retention="24h", inactivity_timeout="5s")
    assert registry.settings_to_copy(old, new) == {"public": False, "inactivity_timeout": "5000ms"}
    assert registry.changed_handlers(others, services()) == ["Greeter/greet"]
    newer = registry.DeploymentView("dp_new", [new], "2027", additional_headers={"k": "secret"})
    both = registry.SourceRegistry(
        [newer, registry.DeploymentView("dp_old", services())], services()
    )
    assert both.not_on_newest() == ["Greeter"]
    assert "secret" not in repr([newer, both.summary()])


@pytest.mark.parametrize(
    ("of_service", "of_handler", "is_throttled"),
    [
        ({}, {}, False),
        ({"max_attempts": None}, {}, False),
        ({"max_attempts": (1 << 32) - 1}, {}, False),
        ({"max_attempts": 3}, {}, True),
        ({"max_interval": "1s"}, {}, True),
        ({}, {"max_attempts": 1}, True),
        ({"max_attempts": 3}, {"initial_interval": "1h"}, False),
    ],
)
def test_no_cut_off_uses_up_attempts(of_service, of_handler, is_throttled):
    """Goal: the steps kill and pause no call. How: policies of an older deployment."""
    default = {"initial_interval": "500ms", "exponentiation_factor": 2.0, "max_interval": "1m"}
    handler = registry.HandlerView("greet", retry_policy={"max_attempts": None} | of_handler)
    policy = default | {"max_attempts": 70} | of_service
    older = replace(services()[0], handlers=[handler], retry_policy=policy)
    known = registry.SourceRegistry([registry.DeploymentView("dp_older", [older])], services())
    first, *_ = stop_steps("old:5122", 24, known.with_short_retries())
    assert ("attempts of Greeter" in first, "cut it off" in first) == (
        is_throttled,
        not is_throttled,
    )


@pytest.mark.parametrize(
    ("last_arrival_ms", "until_ms"), [(None, 50_000), (55_000, 50_000), (59_900, None)]
)
def test_an_outbox_that_still_drains_is_not_empty(last_arrival_ms, until_ms):
    """Goal: no backlog counts as delivered. How: the last arrival before a dry run ends."""
    assert outboxes.delivered_until_ms(60_000, last_arrival_ms) == until_ms


@pytest.mark.medium
@pytest.mark.parametrize("seed", [1, 2])
def test_a_simulated_import(seed):
    """Goal: an import survives kills and moves of leaders. How: seeds of the simulator."""
    assert run_seed(seed).findings == ()


async def test_a_silent_leader_is_reported_as_such(monkeypatch):
    """Goal: the route answers 503, also in Python 3.11.2, whose `except*` wraps what it raises."""

    async def call(*_):
        raise LeaderTimeout

    metadata = SimpleNamespace(
        nodes=SimpleNamespace(value=SimpleNamespace(held_since_ms=1)),
        partition_table=SimpleNamespace(value=PartitionTable.equal_ranges(1)),
    )
    importer = Importer(metadata, SimpleNamespace(call=call, no_room=lambda _: None))
    monkeypatch.setattr(importer, "_require_format", lambda: None)
    record = partition_key_of_key("k"), ImportState("Counter", "k", None, {"n": b"1"}, {})
    with pytest.raises(LeaderTimeout):
        await importer.apply(ImportBatch(1, [record]))
