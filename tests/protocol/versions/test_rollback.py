"""Rollbacks with their real times. `tests/workers/deploy_situations.py` has more situations."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from random import Random

import pytest

from restate_node.protocol.limits.declarations import is_fallback
from restate_node.protocol.schema_registration import RegistrationResult, with_deployment, without
from restate_node.protocol.versions import releases
from restate_node.protocol.versions.application import Application, application_named, uri_of
from restate_node.protocol.versions.availability import ANY, Availability, Key
from restate_node.protocol.versions.rollback import SETTLE_S, next_rollback, with_baselines
from restate_node.protocol.versions.rollout import Rollout
from restate_node.types.execution.targets import ServiceType
from restate_node.types.messages.workers import WorkerState
from tests.protocol.test_schema_registration import EMPTY, service
from tests.protocol.versions.test_releases import offered

PROGRAMS = {"": ("Account", "Jobs"), "carts": ("Cart",), "jobs": ("Jobs",)}
OBJECTS = ("Account", "Cart")
WRITES_MAX = 20


class Registry:
    """A registry with its controller, and the workers of `shop`. A step is a method."""

    def __init__(self, *, is_upgraded: bool = True) -> None:
        self.schema, self.now_s, self.is_upgraded = EMPTY, 0.0, is_upgraded
        self.writers: dict[str, str] = {}
        """The version that has written each object, since its last rollback."""
        self._availability = Availability()
        self._workers, self._ends = Counter[str](), dict[str, WorkerState]()
        self._needed, self._is_busy, self._has_controller = set[str](), True, True

    @property
    def shop(self) -> Application:
        return application_named(self.schema, "shop")

    def play(self, steps: str) -> Registry:
        for verb, *words in map(str.split, steps.split("; ")):
            getattr(self, verb)(*(int(one) if one.isdigit() else one for one in words))
        return self

    def start(self, name: str, count: int = 1) -> None:
        version, _, program = name.partition(":")
        kinds = dict.fromkeys(OBJECTS, ServiceType.VIRTUAL_OBJECT)
        code = [service(one, "h") for one in PROGRAMS[program]]
        code = [replace(one, type=kinds.get(one.name, one.type)) for one in code]
        for _ in range(count):
            self.schema = offered(self.schema, version, *code, workers=self._counts()).schema
            self._workers[name] += 1
        self._control()

    def stop(self, name: str, count: int = 1, end: WorkerState = WorkerState.LEFT) -> None:
        self._workers[name] -= min(count, self._workers[name])
        self._ends[name] = end
        self._control()

    def kill(self, name: str) -> None:
        self.stop(name, 1, WorkerState.CRASHED)

    def pause(self, version: str) -> None:
        self._needed.add(version)

    def remove(self, version: str) -> None:
        self.schema = without(self.schema, {self.shop.versions[version].id})

    def quiet(self) -> None:
        self._is_busy = False

    def busy(self) -> None:
        self._is_busy = True

    def controller(self, state: str) -> None:
        self._has_controller = state == "on"

    def upgrade(self) -> None:
        self.is_upgraded = True
        self.outage()

    def outage(self) -> None:
        self._availability, self._ends = Availability(), {}

    def use(self, version: str) -> None:
        served: dict[str, set[str]] = {}
        for uri, name in +self._counts():
            served.setdefault(uri, set()).add(name)
        self._command(releases.use(self.schema, "shop", version, served))

    def pin(self, version: str | None = None) -> None:
        self._command(releases.pin(self.schema, "shop", version))

    def wait(self, seconds: int) -> None:
        end_s = self.now_s + seconds
        fine_s = self.now_s + 40
        while self.now_s < end_s:
            self.now_s = min(end_s, self.now_s + (1 if self.now_s < fine_s else 20))
            self._control()
            for name in OBJECTS if self._is_busy else ():
                self._call(name)

    def _command(self, decision: object) -> None:
        if isinstance(decision, RegistrationResult):
            self.schema, self.writers = decision.schema, {}

    def _counts(self) -> Counter[Key]:
        return Counter({key: n for name, n in self._workers.items() for key in _keys(name)})

    def _rollout(self) -> Rollout:
        shop, reports = self.shop, {}
        for name, count in self._workers.items():
            if (state := WorkerState.CONNECTED if count else self._ends.get(name)) is not None:
                reports |= {
                    (name, (uri, one)): state for uri, at in _keys(name) for one in (at, ANY)
                }
        keys = [(one.uri, name) for one in shop.versions.values() for name in (ANY, *one.services)]
        keys += [(shop.uri(shop.newest(one)), ANY) for one in shop.routes]
        self._availability.observe(keys, reports, self.now_s)
        self._availability.count(self._counts(), self.now_s, 2 * SETTLE_S)
        return Rollout(shop, self._availability, self.now_s, 30)

    def _control(self) -> None:
        if not self._has_controller:
            return
        for _ in range(WRITES_MAX):
            before, rollout, shop = self.schema, self._rollout(), self.shop
            unused = filter(rollout.is_abandoned, sorted(shop.versions.keys() - self._needed))
            if change := rollout.next_route():
                self.schema = releases.route(before, shop, *change).schema
            elif change := next_rollback(rollout):
                self.schema = releases.roll_back(before, shop, *change).schema
                self.writers.pop(change[0], None)
            elif version := releases.rolled_out(shop, self._counts()):
                self.schema = with_deployment(before, version)
            elif name := next(unused, None):
                self.remove(name)
            elif self.is_upgraded:
                self.schema = releases.record(before, shop, with_baselines(rollout)).schema
            if self.schema is before:
                return
        raise AssertionError("the controller keeps writing")

    def _call(self, name: str) -> None:
        route = self.shop.routes.get(name)
        if route is not None and self._counts()[key := (uri_of("shop", route), name)]:
            self.schema = releases.take(self.schema, *key).schema
            history = self.shop.history
            assert history.is_pinned or not history.is_older(route, self.writers.get(name, route))
            self.writers[name] = route


def _keys(name: str) -> list[Key]:
    version, _, program = name.partition(":")
    return [(uri_of("shop", version), one) for one in PROGRAMS[program]]


RECYCLE = "; stop v1; wait 8; start v1; wait 12"
RECYCLE_V2 = "; wait 300; stop v2; wait 2; start v2"
PROGRAMS_UPDATED = (
    "start v1; start v1:carts; wait 9; start v2; start v2:carts; wait 9; stop v1; stop v1:carts; "
    "wait 60"
)
WRITERS = {
    "a release without calls protects the state of the one before": (
        "start v1; pause v1; start v2; wait 9; quiet; start v3; stop v2; wait 99; "
        "stop v3; busy; wait 99",
        {"Account": "v2"},
    ),
    "each program of a removed version is redeployed": (
        f"{PROGRAMS_UPDATED}; start v1; start v1:carts; wait 9; stop v2; stop v2:carts; wait 33",
        {"Account": "v1", "Cart": "v1"},
    ),
    "a second program of v1 does not outrank v2": (
        f"{PROGRAMS_UPDATED}; start v1; stop v2; stop v2:carts; wait 9; start v1:carts; wait 9",
        {"Account": "v2", "Cart": "v2"},
    ),
    "constant restarts of kept workers are no redeploy": (
        f"start v1 4; pause v1; wait 9; start v2 4{RECYCLE * 50}; stop v2 4{RECYCLE * 50}",
        {"Account": "v2"},
    ),
    "nor do they hide one": (
        f"start v1 4; pause v1; wait 9; start v2 4{RECYCLE * 50}; start v1 4; "
        f"stop v2 4{RECYCLE * 2}",
        {"Account": "v1"},
    ),
    "not even those of a lone worker": (
        f"start v1; start v2; stop v1; wait 60; start v1; stop v2{RECYCLE * 2}",
        {"Account": "v1"},
    ),
    "nor do they delay the end of a canary": (
        f"start v1; wait 9; start v2; wait 9; stop v2{RECYCLE * 47}",
        {"Account": "v1"},
    ),
    "restarts of a lone v2 do not prevent that v1 is kept": (
        f"start v1; start v2{RECYCLE_V2 * 4}; stop v2; wait 1000",
        {"Account": "v2"},
    ),
    "nor that a stopped v1 is no longer left": (
        f"start v1; start v2; wait 1000; stop v1{RECYCLE_V2 * 4}; start v1; stop v2; wait 33",
        {"Account": "v1"},
    ),
    "a redeployed v1 must run for 30 s, also if it was there shortly before": (
        "start v1; start v2; stop v1; wait 9; stop v2; wait 35; start v1; wait 20",
        {"Account": "v2"},
    ),
    "a kept v1 gets no object that v3 has dropped": (
        "start v1; wait 9; start v2; wait 1000; start v3:jobs; wait 9; stop v2; wait 99; "
        "stop v1; wait 5; start v1; wait 60",
        {"Account": "v2"},
    ),
    "after a long outage of both, v1 is only the first": (
        "start v1; start v2; wait 9; stop v1; stop v2; wait 2000; start v1; wait 20",
        {"Account": "v2"},
    ),
}


@pytest.mark.parametrize("case", WRITERS)
def test_who_has_written_last(case: str) -> None:
    """Goal: the name of each case holds. How: its steps, with a call of each object each second."""
    steps, writers = WRITERS[case]
    assert Registry().play(steps).writers == writers


def test_workers_that_stop_just_after_a_release_are_left() -> None:
    """Goal: their return is no redeploy. How: v1 stops before the controller has seen v2."""
    site = Registry().play("start v1; wait 9; controller off; start v2; stop v1; controller on")
    assert site.play("wait 1; stop v2; wait 35; start v1; wait 60").writers == {"Account": "v2"}


@pytest.mark.parametrize(
    "release",
    [
        "stop v1; wait 2; start v2; wait 3; kill v2; wait 60",
        "kill v1; wait 2; start v2; wait 20; stop v2; wait 2",
        "pause v1; kill v1; wait 2; start v2; wait 300; stop v2; wait 2",
    ],
)
def test_workers_that_stop_just_before_a_release_are_not_left(release: str) -> None:
    """Goal: their return is a redeploy. How: a deploy that stops v1 first, and is undone."""
    site = Registry().play(f"start v1; wait 99; {release}")
    assert site.writers == {"Account": "v2"}
    assert site.play("start v1; wait 35").writers == {"Account": "v1"}


def test_a_dropped_service_keeps_no_version() -> None:
    """Goal: its baseline can never fall. How: v3 drops it while v1 still counts as left."""
    site = Registry().play("start v1; start v2; wait 1000; stop v1; wait 60")
    site.play("quiet; start v3:jobs; stop v2; wait 1000")
    assert list(site.shop.versions) == ["v3"]


def test_beside_a_node_of_format_12_only_the_command_rolls_back() -> None:
    """Goal: and the registry gets no record. How: v1 is redeployed, and v2 stays away."""
    steps = "start v1; start v2; wait 9; stop v1; wait 60; start v1; stop v2; wait 2000"
    site = Registry(is_upgraded=False).play(steps)
    assert site.writers == {"Account": "v2"} and is_fallback(site.schema, "Jobs")
    site.play("use v1; wait 1")
    assert site.writers == {"Account": "v1"} and not is_fallback(site.schema, "Jobs")
    assert not site.shop.is_recorded


@pytest.mark.parametrize("then", ["wait 0", "remove v2"])
def test_an_upgrade_does_not_end_a_fallback(then: str) -> None:
    """Goal: v2 gets `SETTLE_S` to return. How: 0.14.0 may have removed it already."""
    site = Registry(is_upgraded=False).play(f"quiet; start v1; start v2; stop v2; wait 60; {then}")
    assert is_fallback(site.play("upgrade; wait 890").schema, "Jobs")
    assert not is_fallback(site.play("wait 20").schema, "Jobs")


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(40))
def test_random_deploys(seed: int) -> None:
    """Goal: the controller comes to rest, old code gets state only after a stored rollback, and the
    command ends each wait. How: three versions of two programs.
    """
    rng, site = Random(seed), Registry(is_upgraded=seed % 4 != 0).play("start v1")
    names = [f"v{number}{program}" for number in (1, 2, 3) for program in ("", ":carts")]
    for _ in range(40):
        name, version = rng.choice(names), f"v{rng.randint(1, 3)}"
        steps = [f"start {name}", f"start {name}", f"stop {name} 9", f"kill {name}"] * 4
        steps += ["quiet", "busy", "outage", "upgrade", f"pause {version}", f"use {version}"]
        steps += [f"pin {version}", "pin", "pin"]
        site.play(f"{rng.choice(steps)}; wait {rng.choice((0, 1, 1, 8, 35, 35, 1000))}")
    site.play("; ".join(("pin", *(f"stop {name} 99" for name in names))))
    site.play(f"start {version}; start {version}:carts; use {version}; busy; wait 20")
    assert site.writers == dict.fromkeys(OBJECTS, version)
    assert not is_fallback(site.schema, "Jobs")
