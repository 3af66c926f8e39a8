"""The benchmark of the steps that a rolling restart repeats."""

from __future__ import annotations

import subprocess
import sys

import pytest

from benchmarks.rolling_restart import Round, as_markdown, count_steps, main


@pytest.mark.parametrize(
    ("before", "after", "steps", "repeated"),
    [
        ("a b", "c d", 2, 0),
        ("a b", "b c", 1, 1),
        ("a a", "b", 1, 0),
        ("", "a a a", 1, 2),
    ],
)
def test_each_further_start_is_a_repeat(before: str, after: str, steps: int, repeated: int) -> None:
    """Goal: only repeats after the first signal count, also of earlier steps. How: a table."""
    assert count_steps(before.split(), f"{before} {after}".split()) == (steps, repeated)


def test_no_repeat_is_a_figure() -> None:
    """Goal: a zero is printed, and a disturbed round is named. How: one round of each server."""
    table = as_markdown([Round("ours", 2500, 0, 0.3, 0.01), Round("theirs", 2400, 7, 1.5, 0.2)])
    assert "| ours | 2,500 | 0 | 0.30 |\n| theirs | 2,400 | 7 | 1.50 |" in table
    assert table.endswith("in: theirs (20.0 %)")


def test_a_run_without_calls_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    """Goal: no run reports zero repeats because no step ran."""
    with pytest.raises(SystemExit):
        main(["--in-flight", "0"])
    assert capsys.readouterr().err.endswith("--in-flight must be above 0\n")


@pytest.mark.slow
@pytest.mark.process
def test_a_short_run() -> None:
    """Goal: each node of both servers restarts while steps run. How: few calls, short pauses."""
    command = [sys.executable, "-m", "benchmarks.rolling_restart", "--partitions", "2"]
    command += ["--in-flight", "4", "--step-seconds", "0.2", "--pause-seconds", "0.5"]
    command += ["--vs", f"{sys.executable} -m restate_node.node"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=600)
    assert done.returncode == 0, done.stderr
    assert done.stderr.count("has stopped") == 6
    ours, theirs = (line.split(" | ") for line in done.stdout.splitlines()[2:4])
    assert int(ours[1]) > 0 and int(theirs[1]) > 0
