"""The runner behind `make test-long`, with tiny steps."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.long_run import ROOT, state_of


def test_a_second_run_repeats_only_what_has_not_passed(tmp_path: Path) -> None:
    """Goal: a run resumes, for one commit. How: steps that record their starts; one fails and
    one interrupts the runner, until a file exists.
    """
    starts, fixed = tmp_path / "starts", tmp_path / "fixed"
    scripts = {
        "a": "echo fine",
        "b": f"echo '1 | 2'; test -e {fixed}",
        "c": f"test -e {fixed} || {{ kill -INT $PPID; exec sleep 20; }}",
    }

    def run(state: str) -> tuple[int, str, list[str]]:
        starts.write_text("")
        steps = {
            name: ["sh", "-c", f"printf {name} >> {starts}; {script}"]
            for name, script in scripts.items()
        }
        call = f"LongRun(Path({str(tmp_path)!r}, 'results'), {state!r}).run({steps!r})"
        command = [sys.executable, "-c", f"from tests.long_run import *; sys.exit({call})"]
        done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True)
        rows = [row.split(" | ", 3) for row in done.stdout.splitlines()[2:]]
        shown = [f"{row[1].strip()}: {row[3][:-2]}" for row in rows]
        return done.returncode, starts.read_text(), shown

    assert run("one") == (1, "abc", ["passed: fine", "FAILED: 1 \\| 2", "not run: "])
    fixed.touch()
    assert run("one") == (0, "bc", ["passed: fine", "passed: 1 \\| 2", "passed: "])
    scripts["a"] = "true"
    assert run("one")[:2] == (0, "a")
    assert run("two")[:2] == (0, "abc")
    assert [path.name for path in (tmp_path / "results").iterdir()] == ["two"]


def test_each_change_is_another_state(tmp_path: Path) -> None:
    """Goal: no result counts for code that it did not test. How: change a repository."""
    commit = "git add . && git -c user.name=a -c user.email=a@b -c commit.gpgsign=0 commit -qm a"
    changes = [f"git init -q && echo 1 > a && {commit}", "echo 2 > a", "echo 1 > b", commit]
    states: set[str] = set()
    for change in (*changes, "true"):
        subprocess.run(change, shell=True, cwd=tmp_path, check=True)
        states.add(state_of(tmp_path))
    assert len(states) == len(changes)
