"""The command that tests the diagnosis in the simulator, and that it can fail."""

from __future__ import annotations

import pytest

from restate_node.protocol.diagnosis import evaluation
from restate_node.sim.diagnosis.__main__ import main
from restate_node.sim.diagnosis.causes import CAUSES


@pytest.mark.slow
def test_a_blind_judge_is_noticed(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Goal: the figures have teeth. How: a lost vote, with all rules and with none."""
    seed = str(next(n for n, cause in enumerate(CAUSES) if "metadata store" in cause.name))
    assert main(["--seeds", "1", "--first", seed]) == 0
    monkeypatch.setattr(evaluation, "RULES", ())
    assert main(["--seeds", "1", "--first", seed]) == 1
    assert "wrong cause: no finding" in capsys.readouterr().out


@pytest.mark.slow
def test_each_cause_comes_first(capsys: pytest.CaptureFixture[str]) -> None:
    """Goal: each kind of fault gets its finding. How: one seed for each."""
    assert main(["--seeds", str(len(CAUSES))]) == 0
    assert "(100.0%)" in capsys.readouterr().out
