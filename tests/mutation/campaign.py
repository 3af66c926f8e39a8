"""Plants each fault of some areas, and compares the survivors with the accepted ones.

The tests first run without a fault, to record which of them reach each place. For each fault, a
fork then runs only those tests, the fastest first. A test that hangs has caught the fault. Its
limit is CPU time, so a busy machine gives the same result.
"""

from __future__ import annotations

import gc
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from importlib import import_module
from typing import Final

from tests.mutation.area import Area, Survivor
from tests.mutation.places import LoadedModules, Place
from tests.mutation.runner import CannotRun, Result, Runner

BASELINE_CPU_S_MAX: Final = 120.0
SLOWDOWN_MAX: Final = 4
SPARE_CPU_S: Final = 1.5
"""A test hangs if it needs `SLOWDOWN_MAX` times its usual CPU time, and this much more."""


class Campaign:
    """One run of the tool. `problems` counts what makes it fail."""

    def __init__(
        self, areas: Mapping[str, Area], say: Callable[[str], None], *, verbose: bool, keyword: str
    ) -> None:
        self.problems = 0
        self._areas, self._say, self._verbose, self._keyword = areas, say, verbose, keyword
        self._runner = Runner(self._judge_areas)
        self._baseline: list[Result] = []

    def run(self) -> None:
        """Raises CannotRun."""
        folders = [path for area in self._areas.values() for path in area.tests]
        self._runner.collect_and_work(sorted({*folders, *self._named_tests()}))

    def _named_tests(self) -> list[str]:
        survivors = (one for area in self._areas.values() for one in area.survivors)
        return [one.test for one in survivors if one.test and self._keyword in str(one.place)]

    def _judge_areas(self) -> None:
        modules = LoadedModules(name for area in self._areas.values() for name in area.modules)
        gc.freeze()  # Otherwise each collection in a child copies the whole heap.
        self._run_baseline(modules)
        for name, area in self._areas.items():
            self._judge_area(name, area, modules)

    def _run_baseline(self, modules: LoadedModules) -> None:
        tests = self._tests_in(self._named_tests()).union(
            *(self._quick_tests(area) for area in self._areas.values())
        )
        limits = {test: BASELINE_CPU_S_MAX for test in self._runner.items if test in tests}
        results = self._runner.run(partial(modules.trace, self._runner.on_reached), limits)
        for result in results:
            if result.failure is not None:
                raise CannotRun(f"{result.test} fails without a fault\n{result.failure}")
            # A lazy import would be repeated for each fault, and count against the time limit.
            for name in result.imported:
                if name.startswith("restate_node."):
                    import_module(name)
        gc.freeze()
        self._baseline = sorted(results, key=lambda result: result.cpu_s)

    def _judge_area(self, name: str, area: Area, modules: LoadedModules) -> None:
        accepted = {survivor.place: survivor for survivor in area.survivors}
        for place in accepted:
            if place not in modules.places:
                self._complain(f"listed, but no longer exists: {place}")
        quick, counts = self._quick_tests(area), Counter[str]()
        for place in modules.places:
            if place.module in area.modules and self._keyword in str(place):
                counts[self._judge(place, modules, quick, accepted.get(place))] += 1
        self._say(
            f"{name}: {counts.total()} places, {counts['caught']} caught, "
            f"{counts['elsewhere']} caught elsewhere, {counts['accepted']} accepted, "
            f"{counts['survived']} survived"
        )

    def _judge(
        self, place: Place, modules: LoadedModules, quick: set[str], listed: Survivor | None
    ) -> str:
        if test := self._first_failure(place, modules, quick):
            if listed is not None:
                self._complain(f"listed, but caught by {test}: {place}")
            return "caught"
        if listed is None:
            is_reached = any(place in one.reached for one in self._baseline if one.test in quick)
            self._complain(f"{'survived' if is_reached else 'not reached'}: {place}")
            return "survived"
        if listed.test is None:
            return "accepted"
        if self._first_failure(place, modules, self._tests_in([listed.test])):
            return "elsewhere"
        self._complain(f"survived {listed.test}: {place}")
        return "survived"

    def _first_failure(self, place: Place, modules: LoadedModules, tests: set[str]) -> str | None:
        limits = {
            result.test: result.cpu_s * SLOWDOWN_MAX + SPARE_CPU_S
            for result in self._baseline
            if result.test in tests and place in result.reached
        }
        if not limits:
            return None
        last = self._runner.run(partial(modules.plant, place), limits)[-1]
        if last.failure is None:
            return None
        if self._verbose:
            self._say(f"caught: {place}\n    {last.test}: {last.failure.splitlines()[-1][:100]}")
        return last.test

    def _tests_in(self, paths: Iterable[str]) -> set[str]:
        prefixes = tuple(path + separator for path in paths for separator in ("/", "::", "["))
        return {test for test in self._runner.items if f"{test}[".startswith(prefixes)}

    def _quick_tests(self, area: Area) -> set[str]:
        return {
            test
            for test in self._tests_in(area.tests)
            if not any(map(self._runner.items[test].get_closest_marker, ("medium", "slow")))
        }

    def _complain(self, problem: str) -> None:
        self.problems += 1
        self._say(problem)
