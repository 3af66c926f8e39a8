"""Collects tests once, and runs any selection of them in a forked process."""

from __future__ import annotations

import io
import os
import pickle
import signal
import sys
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import redirect_stdout, suppress
from dataclasses import dataclass, field
from itertools import zip_longest
from tempfile import TemporaryDirectory, TemporaryFile
from time import process_time
from typing import IO, Final

import pytest

from tests.mutation.places import Place

WALL_S_PER_CPU_S: Final = 60
"""The limit on real time only ends a test that waits forever. Load must not reach it."""


class CannotRun(Exception):
    """The tests cannot judge faults, because they fail without one, or the tool has failed."""


@dataclass(slots=True)
class Result:
    """How one test has ended."""

    test: str
    failure: str | None = None
    cpu_s: float = 0.0
    reached: set[Place] = field(default_factory=set[Place])
    imported: list[str] = field(default_factory=list[str])


class Runner:
    """A plugin of pytest that replaces the loop over the tests with a call of `work`."""

    def __init__(self, work: Callable[[], None]) -> None:
        self.items: dict[str, pytest.Item] = {}
        self._work = work
        self._error: BaseException | None = None
        self._result = Result("")

    def collect_and_work(self, paths: Sequence[str]) -> None:
        """Raises CannotRun, and what `work` raises. Pytest redirects the standard output."""
        with TemporaryDirectory() as scratch, redirect_stdout(io.StringIO()) as output:
            options = ["-m", "", "--tb=native", "--capture=sys", f"--basetemp={scratch}/tests"]
            code = pytest.main([*options, "-p", "no:cacheprovider", *paths], [self])
        if self._error is not None:
            raise self._error
        if code != pytest.ExitCode.OK:
            raise CannotRun(f"pytest cannot collect the tests\n{output.getvalue()}")

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        self.items = {item.nodeid: item for item in session.items}
        try:
            if not session.testsfailed:
                self._work()
        except (Exception, KeyboardInterrupt) as error:
            self._error = error
        return True

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._result.failure = report.longreprtext

    def on_reached(self, place: Place) -> None:
        """Record that the running test has reached this place."""
        self._result.reached.add(place)

    def run(self, prepare: Callable[[], None], cpu_s_max: Mapping[str, float]) -> list[Result]:
        """Fork, prepare, and run these tests in order, up to the first that fails or hangs."""
        with TemporaryFile() as file:
            if (child := os.fork()) == 0:
                self._run_and_exit(prepare, cpu_s_max, file)
            code = _wait(child)
            file.seek(0)
            results = list(_unpickled(file))
        if -code in (signal.SIGPROF, signal.SIGALRM):
            results.append(Result(list(cpu_s_max)[len(results)], "the test hangs"))
        elif code != 0:
            # A kill for lack of memory, for example, says nothing about the fault.
            raise CannotRun(f"a forked process has ended with code {code}")
        return results

    def _run_and_exit(
        self, prepare: Callable[[], None], cpu_s_max: Mapping[str, float], file: IO[bytes]
    ) -> None:
        try:
            os.setpgid(0, 0)
            prepare()
            items = [self.items[test] for test in cpu_s_max]
            for item, following in zip_longest(items, items[1:]):
                result = self._run_test(item, following, cpu_s_max[item.nodeid])
                pickle.dump(result, file)
                file.flush()
                if result.failure is not None:
                    break
            os._exit(0)
        except BaseException:
            traceback.print_exc(file=sys.__stderr__)
        finally:
            os._exit(1)

    def _run_test(
        self, item: pytest.Item, following: pytest.Item | None, cpu_s_max: float
    ) -> Result:
        self._result = result = Result(item.nodeid)
        began, known = process_time(), set(sys.modules)
        _limit_time(cpu_s_max)
        item.ihook.pytest_runtest_protocol(item=item, nextitem=following)
        _limit_time(0)
        result.cpu_s = process_time() - began
        result.imported = [name for name in sys.modules if name not in known]
        return result


def _limit_time(cpu_s: float) -> None:
    """Both signals end the process by default, so no test can catch them. Zero is no limit."""
    signal.setitimer(signal.ITIMER_PROF, cpu_s)
    signal.setitimer(signal.ITIMER_REAL, cpu_s * WALL_S_PER_CPU_S)


def _wait(child: int) -> int:
    """Return the exit code. No process of the child remains, also after an interrupt."""
    try:
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    finally:
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(child, signal.SIGKILL)


def _unpickled(file: IO[bytes]) -> Iterator[Result]:
    with suppress(EOFError):
        while True:
            yield pickle.load(file)
