"""Decides from the workers of each version which one is current, and which are abandoned.

    a newer version has a worker                         it is current at once
    only older ones have had workers for `ROLLBACK_S`    the newest of them is current
    another version has had no worker for a while        it is abandoned, if the current has one

Times count from the first note. So a new keeper waits anew, and never acts too early.

Driven by `roles.admin.releases.keeper`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from restate_node.protocol.workers.releases import Application
from restate_node.types.execution.schema import Deployment

ROLLBACK_S: Final = 15.0
SETTLED_S: Final = 3.0
"""After an outage, the workers of all versions return within this time of each other."""


class _Spell(NamedTuple):
    has_workers: bool
    since_s: float


class Attendance:
    """Since when each version has had workers, or has had none."""

    def __init__(self) -> None:
        self._spells: dict[str, _Spell] = {}
        self._now_s = 0.0

    def note(self, versions: Iterable[Deployment], counts: Mapping[str, int], now_s: float) -> None:
        """Take all registered versions, and the number of workers at each address."""
        former, self._spells, self._now_s = self._spells, {}, now_s
        for version in versions:
            spell, has_workers = former.get(version.id), counts.get(version.uri, 0) > 0
            is_same = spell is not None and spell.has_workers == has_workers
            self._spells[version.id] = spell if spell and is_same else _Spell(has_workers, now_s)

    def attended_since_s(self, version: Deployment) -> float | None:
        """None while it has no worker."""
        spell = self._spells.get(version.id)
        return spell.since_s if spell is not None and spell.has_workers else None

    def current(self, application: Application) -> str:
        """The version that should get the new calls."""
        newer: list[Deployment] = []
        for name in reversed(application.order):
            if (version := application.versions.get(name)) is None:
                continue
            if self._has_lasted(version, 0, has_workers=True):
                is_back = application.versions[application.current] in newer
                return (
                    name if not is_back or self._replaces(version, newer) else application.current
                )
            newer.append(version)
        return application.current

    def is_abandoned(self, application: Application, version: Deployment, after_s: float) -> bool:
        """Whether its invocations should go to the current version."""
        current = application.versions[application.current]
        is_served = self._has_lasted(current, SETTLED_S, has_workers=True)
        return is_served and self._has_lasted(version, after_s, has_workers=False)

    def _replaces(self, version: Deployment, newer: Iterable[Deployment]) -> bool:
        are_gone = all(self._has_lasted(one, ROLLBACK_S, has_workers=False) for one in newer)
        return are_gone and self._has_lasted(version, SETTLED_S, has_workers=True)

    def _has_lasted(self, version: Deployment, seconds: float, *, has_workers: bool) -> bool:
        spell = self._spells.get(version.id)
        if spell is None or spell.has_workers != has_workers:
            return False
        return self._now_s - spell.since_s >= seconds
