"""`make test-long`: slow tests, released programs, simulator seeds, mutants, mutation and chaos.

Each step is a command with a log of its own. Results are kept for one state of the tree, so a run
that was interrupted, or that failed, repeats only the steps that have not passed.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path
from time import monotonic
from typing import Final

ROOT: Final = Path(__file__).parents[1]
MUTANTS: Final = "tests/sim/test_mutants.py"
PROGRAMS: Final = "tests/compatibility/test_released_programs.py"
SLOW_TESTS: Final = (sys.executable, "-m", "pytest", "-m", "slow")
TEST_S_MAX: Final = 3600
"""A test that takes longer prints its stack, and ends its step."""
ENDED_WITHIN_S: Final = 30
LINE_CHARACTERS_MAX: Final = 100


@dataclass(frozen=True, slots=True)
class StepResult:
    """How the command of a step ended."""

    command: list[str]
    code: int
    seconds: float
    last_line: str


def all_steps(seeds: int, minutes: float) -> dict[str, list[str]]:
    """The commands by the names of their steps. Real nodes get the machine to themselves."""
    from restate_node.sim.simulators import SIMULATORS  # takes a second, and only this needs it

    pytest = [*SLOW_TESTS, "-o", f"faulthandler_timeout={TEST_S_MAX}"]
    marked = (path for path in ROOT.glob("tests/*/**/*.py") if "mark.slow" in path.read_text())
    folders = sorted({path.relative_to(ROOT).parts[1] for path in marked})
    steps = {f"slow-{folder}": [*pytest, f"tests/{folder}"] for folder in folders}
    steps["slow-sim"] += ["-n", "auto", "--ignore", MUTANTS]
    steps["slow-compatibility"] += ["--ignore", PROGRAMS]
    steps["programs"] = [*pytest, PROGRAMS]
    for name in SIMULATORS:
        command = [sys.executable, "-m", "restate_node.sim", name, "--seeds", f"1-{seeds}"]
        steps[f"seeds-{name}"] = command
    steps["mutants"] = [*pytest, "-n", "auto", MUTANTS]
    steps["mutation"] = [sys.executable, "-m", "tests.mutation"]
    steps["chaos"] = [sys.executable, "-m", "tests.chaos", "--minutes", f"{minutes:g}"]
    return steps


def state_of(tree: Path) -> str:
    """The commit, and a hash of the changes that are not committed."""

    def git(*words: str) -> bytes:
        return subprocess.check_output(["git", *words], cwd=tree)

    new = git("ls-files", "-z", "--others", "--exclude-standard").split(b"\0")[:-1]
    changes = git("diff", "HEAD") + b"".join((tree / name.decode()).read_bytes() for name in new)
    commit = git("rev-parse", "--short", "HEAD").decode().strip()
    return f"{commit}+{hashlib.sha256(changes).hexdigest()[:8]}" if changes else commit


class LongRun:
    """The results and logs of one state of the tree, in a directory."""

    def __init__(self, directory: Path, state: str) -> None:
        """Deletes the results of other states."""
        self.directory = directory / state
        self.directory.mkdir(parents=True, exist_ok=True)
        for other in set(directory.iterdir()) - {self.directory}:
            shutil.rmtree(other, ignore_errors=True)  # A run of other steps may do it, too.

    def run(self, steps: dict[str, list[str]]) -> int:
        """Run the steps that have not passed, print the table, and return the exit code."""
        with suppress(KeyboardInterrupt):
            for name, command in steps.items():
                if not self._has_passed(name, command):
                    self._run_step(name, command)
        print(self._table(steps))
        return 0 if all(self._has_passed(*step) for step in steps.items()) else 1

    def _run_step(self, name: str, command: list[str]) -> None:
        log, began = self.directory / f"{name}.log", monotonic()
        print(f"{name}: {log}", file=sys.stderr)
        with log.open("wb") as output:
            code = _run_to_its_end(command, output.fileno())
        lines = log.read_text("utf-8", "replace").strip().splitlines() or [""]
        result = StepResult(command, code, monotonic() - began, lines[-1])
        (self.directory / f"{name}.json").write_text(json.dumps(asdict(result)), "utf-8")

    def _result(self, name: str, command: list[str]) -> StepResult | None:
        try:
            result = StepResult(**json.loads((self.directory / f"{name}.json").read_bytes()))
        except (OSError, ValueError):
            return None
        return result if result.command == command else None

    def _has_passed(self, name: str, command: list[str]) -> bool:
        result = self._result(name, command)
        return result is not None and result.code == 0

    def _table(self, steps: dict[str, list[str]]) -> str:
        rows = [("step", "result", "minutes", "last line of its log"), ("---",) * 4]
        for name, command in steps.items():
            if result := self._result(name, command):
                line = result.last_line[:LINE_CHARACTERS_MAX].replace("|", "\\|")
                verdict = "FAILED" if result.code else "passed"
                rows.append((name, verdict, f"{result.seconds / 60:.1f}", line))
            else:
                rows.append((name, "not run", "", ""))
        return "\n".join("| {:16} | {:7} | {:>7} | {} |".format(*row) for row in rows)


def _run_to_its_end(command: Sequence[str], output: int) -> int:
    """Return the exit code. No process of the command remains, also after an interrupt."""
    child = subprocess.Popen(
        command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0
    )
    try:
        return child.wait()
    finally:
        with suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(child.pid, signal.SIGINT)
            child.wait(ENDED_WITHIN_S)
        with suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        child.wait()


def main(arguments: Sequence[str] | None = None) -> int:
    """The command; returns 0 if all steps have passed."""
    parser = argparse.ArgumentParser(prog="python -m tests.long_run", description=__doc__)
    parser.add_argument("only", nargs="*", help="only the steps whose names begin with these")
    parser.add_argument("--seeds", type=int, default=50, help="for each simulator (50)")
    parser.add_argument("--minutes", type=float, default=5, help="of chaos (5)")
    given = parser.parse_args(arguments)
    steps = all_steps(given.seeds, given.minutes)
    for word in given.only:
        if not any(name.startswith(word) for name in steps):
            parser.error(f"no step begins with {word!r}: choose among {', '.join(steps)}")
    chosen = {name: steps[name] for name in steps if name.startswith(tuple(given.only) or "")}
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    return LongRun(ROOT / "build" / "test-long", state_of(ROOT)).run(chosen)


if __name__ == "__main__":
    sys.exit(main())
