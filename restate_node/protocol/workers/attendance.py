"""Decides from the connected workers which version gets new calls, and where open ones move.

Workers of one version may serve different services. So each rule holds for each service:

    a newer version has a worker                         it gets the new calls at once
    only older ones have had workers for `ROLLBACK_S`    the newest of them gets the new calls
    … and an overruled one was started again             the same, after `SETTLED_S`
    none has had a worker for so long                    new calls wait for the current version
    another version has had no worker for a while        its invocations follow the new calls

The first two rules also choose the current version, for which a worker of any service counts.
Times count from the first note. So a new keeper waits anew, and never acts too early.

Driven by `roles.admin.releases.keeper`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set
from typing import Final, NamedTuple

from restate_node.protocol.workers.releases import Application, promotion_of
from restate_node.types.execution.schema import Deployment

ROLLBACK_S: Final = 15.0
SETTLED_S: Final = 3.0
"""After an outage, the workers of all versions return within this time of each other."""
_ANY: Final = ""
"""Instead of a service: the version as a whole."""


class _Spell(NamedTuple):
    has_workers: bool
    since_s: float


class Attendance:
    """Since when each service of each version has had workers, or has had none."""

    def __init__(self) -> None:
        self._spells: dict[tuple[str, str], _Spell] = {}
        self._promoted_s: dict[tuple[str, int], float] = {}
        """When each version was first seen with its present promotion."""
        self._now_s = 0.0

    def note(
        self, versions: Iterable[Deployment], served: Mapping[str, Set[str]], now_s: float
    ) -> None:
        """Take all registered versions, and the services that have workers at each address."""
        former, self._spells, self._now_s = self._spells, {}, now_s
        promoted_s, self._promoted_s = self._promoted_s, {}
        for version in versions:
            promotion = version.id, promotion_of(version)
            self._promoted_s[promotion] = promoted_s.get(promotion, now_s)
            services = served.get(version.uri, ())
            for service in (_ANY, *version.services):
                has_workers = bool(services) if service == _ANY else service in services
                spell = former.get((version.id, service))
                if spell is None or spell.has_workers != has_workers:
                    spell = _Spell(has_workers, now_s)
                self._spells[version.id, service] = spell

    def attended(self, version: Deployment) -> dict[str, float]:
        """Its services that have workers, and since when."""
        spells = ((name, self._spell(version, name)) for name in version.services)
        return {name: spell.since_s for name, spell in spells if spell and spell.has_workers}

    def current(self, application: Application) -> str:
        """The version that should be current. An older one must serve one of the same services."""
        present = application.versions[application.current]
        name = self._choice(application, application.current, _ANY)
        is_unrelated = present.services.keys().isdisjoint(self.attended(application.versions[name]))
        is_back = application.is_older(name, application.current)
        return application.current if is_back and is_unrelated else name

    def new_homes(self, application: Application) -> dict[str, str]:
        """The services whose new calls should go to another version, with that version."""
        current, found = application.versions[application.current], dict[str, str]()
        for service, home in application.homes.items():
            name = self._choice(application, home, service)
            is_deserted = self._has_lacked(application.versions[name], service, ROLLBACK_S)
            if is_deserted and service in current.services:
                name = application.current
            if name != home:
                found[service] = name
        return found

    def successors(
        self, application: Application, version: Deployment, after_s: float
    ) -> dict[str, Deployment]:
        """Where the invocations of each abandoned service of the version should go. If its home
        has no worker, that is the current version. If that lacks the service, none of them fits.
        """
        found: dict[str, Deployment] = {}
        for service in application.services:
            code = application.versions[application.homes.get(service, application.current)]
            if not self._has_had(code, service, 0):
                code = application.versions[application.current]
            is_served = self._has_had(code, service, SETTLED_S)
            if is_served and self._has_lacked(version, service, after_s):
                found[service] = code
        return found

    def is_abandoned(self, application: Application, version: Deployment, after_s: float) -> bool:
        """Whether it may be removed, once it is drained."""
        is_served = self._has_had(application.versions[application.current], _ANY, SETTLED_S)
        return is_served and self._has_lacked(version, _ANY, after_s)

    def _choice(self, application: Application, present: str, service: str) -> str:
        newer: list[Deployment] = []
        for name in reversed(application.order):
            version = application.versions.get(name)
            if version is None or not (service == _ANY or service in version.services):
                continue
            if self._has_had(version, service, 0):
                wait_s = SETTLED_S if self._is_released_again(application, name) else ROLLBACK_S
                are_gone = all(self._has_lacked(one, service, wait_s) for one in newer)
                may_go_back = are_gone and self._has_had(version, service, SETTLED_S)
                return name if may_go_back or not application.is_older(name, present) else present
            newer.append(version)
        return present

    def _is_released_again(self, application: Application, name: str) -> bool:
        """Whether all workers of an overruled version have come after the operator's choice."""
        choice = application.versions[application.current].id, application.promotion
        spell = self._spell(application.versions[name], _ANY)
        chosen_s = self._promoted_s.get(choice, self._now_s)
        return name in application.overruled and spell is not None and spell.since_s > chosen_s

    def _has_had(self, version: Deployment, service: str, seconds: float) -> bool:
        spell = self._spell(version, service)
        return spell is not None and spell.has_workers and self._now_s - spell.since_s >= seconds

    def _has_lacked(self, version: Deployment, service: str, seconds: float) -> bool:
        spell = self._spell(version, service)
        return not (spell is None or spell.has_workers) and self._now_s - spell.since_s >= seconds

    def _spell(self, version: Deployment, service: str) -> _Spell | None:
        """For a service that the version lacks, any of its workers counts."""
        return self._spells.get((version.id, service if service in version.services else _ANY))
