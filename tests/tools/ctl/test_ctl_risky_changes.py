"""The commands that can cost data or availability: `nodes retire`, `logs trim`, `config set`."""

from __future__ import annotations

import io
import json
from typing import Any

import grpc
import pytest

from restate_node.protocol.controller.retirement import RetirementStep
from restate_node.tools.ctl.commands.nodes import retirement
from restate_node.wire.pb.cluster_ctrl_pb2 import ClusterStateResponse, DescribeLogResponse
from restate_node.wire.pb.methods import ClusterCtrlSvc, OperatorSvc
from restate_node.wire.pb.operator_pb2 import RetireNodeResponse
from tests.tools.ctl.ctl_fake_node import Refusal
from tests.tools.ctl.ctl_operable import Ctl, Operable, ctl
from tests.tools.ctl.test_ctl_operations import Chains, epochs

assert ctl  # a fixture


def left(**steps: int) -> RetireNodeResponse:
    return RetireNodeResponse(steps=[{"name": name, "count": n} for name, n in steps.items()])


PLAN = left(replicas=2, removal=1)
ELECTION = Refusal(grpc.StatusCode.INTERNAL, "no metadata server leads")
TOO_FEW = RetireNodeResponse(steps=PLAN.steps, refusal="too few")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("arguments", "answers", "code", "steps_asked", "said"),
    [
        ("2 --yes", [PLAN, PLAN, ELECTION, left(removal=1), left()], 0, 4, "N2 has been retired"),
        ("2 --dry-run", [PLAN], 0, 0, "  Move its replicas (2)\n"),
        ("2", [PLAN], 1, 0, "aborted"),
        ("2 --yes", [TOO_FEW], 1, 0, "too few. Nothing was changed"),
        ("2 --dry-run", [TOO_FEW], 1, 0, "too few"),
        ("2 --yes", [left()], 0, 0, "N2 has been removed already"),
        ("2 --yes --timeout 1", [PLAN], 1, None, "waits at: Move its replicas (2)"),
        ("2 --yes", [PLAN, TOO_FEW], 1, None, "too few. Repeat the command"),
        ("2 --yes", [Refusal(grpc.StatusCode.UNIMPLEMENTED, "")], 1, 0, "it lacks this command"),
        ("9 --yes", [PLAN], 1, 0, "N9 was not found"),
        ("1 N2 --yes", [PLAN, PLAN, left()], 0, 2, "N1, N2 have been retired"),
        ("1,9 --yes", [PLAN], 1, 0, "N9 was not found"),
    ],
)
def test_retire(
    arguments: str,
    answers: list[Any],
    code: int,
    steps_asked: int | None,
    said: str,
    ctl: Ctl,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Goal: it changes nothing before the question, and ends. How: the last answer repeats."""
    monkeypatch.setattr(retirement, "POLL_AGAIN_S", 0.01)
    monkeypatch.setattr(retirement, "TROUBLE_S_MAX", 0.5)
    fake, asked = Operable(), list[Any]()

    def answer(request: Any) -> Any:
        asked.append(request)
        found = answers[min(len(asked), len(answers)) - 1]
        if isinstance(found, Refusal):
            raise found
        return found

    fake.node.on(OperatorSvc.RetireNode, answer)
    with fake:
        ended = ctl("-s", fake.address, "nodes", "retire", *arguments.split())
    assert ended.code == code and said in ended.stdout + ended.stderr, ended
    assert steps_asked in (None, sum(not request.dry_run for request in asked))


def test_retire_as_json(ctl: Ctl) -> None:
    """Goal: stdout has one document, and each step has a text. How: a dry run."""
    fake = Operable()
    fake.node.on(OperatorSvc.RetireNode, lambda _: PLAN)
    with fake:
        ended = ctl("-s", fake.address, "nodes", "retire", "N2", "--dry-run", "--json")
    assert json.loads(ended.stdout)["steps"][0] == {"name": "replicas", "count": 2}
    assert list(retirement.STEPS) == [step.value for step in RetirementStep]


@pytest.mark.medium
@pytest.mark.parametrize(
    ("point", "durable", "archived", "typed", "trims", "warning"),
    [
        (8, (8, 9), 0, "n\n", True, None),
        (8, (0, 9), 8, "n\n", True, None),
        (2, (9,), 0, "n\n", True, None),
        (99, (19, 19), 0, "n\n", True, None),
        (8, (5, 9), 0, "n\n", False, "LSN 6 to 8"),
        (8, (5, 9), 0, "y\n", True, "LSN 6 to 8"),
        (99, (19,), 0, None, True, "LSN 3 to 19"),
    ],
)
def test_trim_asks_before_it_deletes_what_is_not_safe(
    point: int,
    durable: tuple[int, ...],
    archived: int,
    typed: str | None,
    trims: bool,
    warning: str | None,
    ctl: Ctl,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Goal: only a terminal is asked, and later records stay. How: a log of LSN 3 to 19, with
    replicas on N1 and N2.
    """
    terminal = type("Input", (io.TextIOWrapper,), {"isatty": lambda _: typed is not None})
    monkeypatch.setattr(io, "TextIOWrapper", terminal)
    fake, state = Operable(), ClusterStateResponse()
    chains = Chains(fake)
    epochs(fake, 1, 2)
    for node, lsn in enumerate(durable, start=1):
        status = state.cluster_state.nodes[node].alive.partitions[0]
        status.durable_lsn.value, status.last_archived_log_lsn.value = lsn, archived
    fake.node.on(ClusterCtrlSvc.GetClusterState, lambda _: state)
    log = DescribeLogResponse(trim_point=2, tail_offset=20)
    fake.node.on(ClusterCtrlSvc.DescribeLog, lambda _: log)
    with fake:
        ended = ctl("-s", fake.address, "logs", "trim", "0", "-t", str(point), stdin=typed or "")
    assert (ended.code, len(chains.asked)) == ((0, 1) if trims else (1, 0))
    assert all(request.trim_point == min(point, 19) for request in chains.asked)
    assert f"Warning: {warning} of log 0" in ended.stderr if warning else not ended.stderr


@pytest.mark.parametrize(("force", "code"), [((), 1), (("--force",), 0)])
def test_a_dry_run_of_config_set_ends_as_the_change_would(
    force: tuple[str, ...], code: int, ctl: Ctl
) -> None:
    """Goal: it names the dead node, and fails unless it is forced. How: a refusing plan."""
    fake = Operable()
    fake.plan.refusal, fake.plan.forcible = "while [N3] cannot be reached", True
    with fake:
        ended = ctl("-s", fake.address, "config", "set", "-r", "3", "--dry-run", *force)
    assert ended.code == code and "[N3]" in ended.stdout + ended.stderr
    assert not fake.asked
