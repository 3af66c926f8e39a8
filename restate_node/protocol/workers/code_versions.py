"""Decides which processes of an embedded application run the handlers.

Versions are in the order in which the node first saw them. One is current, and gets the attempts.

    a newer version is linked               it becomes current, and replaces the older processes
    … and lacks services that are served    it waits, unless it is clearly a release
    only older, unreplaced ones are linked  a rollback: the newest of them becomes current

A replaced process never gets attempts again. To know that after a restart of the node, too, the
history counts its changes, and each process remembers the count of its first offer as `since`.

Driven by `node.embedded.running_code`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from restate_node.types.workers.link import OUTDATED

VERSIONS_MAX: Final = 32
"""Code from before so many versions counts as new."""


class Code(msgspec.Struct, frozen=True):
    """What a process has offered. See `types.workers.link.Offer`."""

    label: str | None
    sources: dict[str, str]
    program: str
    services: dict[str, str]
    """A digest of each. Processes of one version may serve different ones."""


class CodeVersion(msgspec.Struct):
    """One version, with the code of its first process, and the services of all."""

    number: int
    code: Code
    current_at: int = 0
    """The change that last made it current."""

    def __str__(self) -> str:
        return self.code.label or f"#{self.number}"


class Process(NamedTuple):
    """A linked process."""

    version: CodeVersion
    code: Code
    since: int


class CodeHistory(msgspec.Struct):
    """What the node keeps in its directory."""

    versions: list[CodeVersion] = []
    changes: int = 0

    @property
    def current(self) -> CodeVersion | None:
        found = max(self.versions, key=lambda version: version.current_at, default=None)
        return found if found is not None and found.current_at else None

    def identify(self, code: Code, since: int | None) -> Process:
        """The process with this code. An unknown version is added."""
        version = next((one for one in reversed(self.versions) if _is_same(code, one.code)), None)
        if version is None:
            number = self.versions[-1].number + 1 if self.versions else 1
            version = CodeVersion(number, msgspec.structs.replace(code, services={}))
            current, kept = self.current, self.versions[1 - VERSIONS_MAX :]
            self.versions = [one for one in self.versions if one is current or one in kept]
            self.versions.append(version)
        version.code.services.update(code.services)
        return Process(version, code, self.changes if since is None else min(since, self.changes))

    def is_replaced(self, process: Process) -> bool:
        return any(
            version.number > process.version.number and version.current_at > process.since
            for version in self.versions
        )

    def choose(self, linked: Sequence[Process]) -> CodeVersion | None:
        """The version that should get the attempts. None if all processes are replaced."""
        usable = [process for process in linked if not self.is_replaced(process)]
        serving = [process for process in usable if process.version is self.current]
        for process in sorted(usable, key=lambda process: -process.version.number):
            siblings = [other for other in usable if other.version is process.version]
            if not services_at_risk(siblings, serving):
                return process.version
        return None

    def make_current(self, version: CodeVersion) -> None:
        if version is not self.current:
            self.changes += 1
            version.current_at = self.changes


def services_at_risk(new: Sequence[Process], serving: Sequence[Process]) -> set[str]:
    """The services that new processes would take away by accident. A release may drop some: it has
    another name, or it is a new state of a program that serves now.
    """
    for process in new:
        if process.code.label is not None and process.version not in (p.version for p in serving):
            return set()
        if any(process.code.program == other.code.program for other in serving):
            return set()
    return _services(serving) - _services(new)


def _services(processes: Sequence[Process]) -> set[str]:
    return {name for process in processes for name in process.code.services}


def _is_same(offered: Code, known: Code) -> bool:
    """What only one of the two has does not count: their programs may differ."""
    if offered.label != known.label or not _agree(offered.services, known.services):
        return False
    return offered.label is not None or _agree(offered.sources, known.sources)


def _agree(offered: Mapping[str, str], known: Mapping[str, str]) -> bool:
    """Of an outdated file, it is only known which content the process has not loaded."""
    return all(
        known[name] != digest[1:] if digest.startswith(OUTDATED) else known[name] == digest
        for name, digest in offered.items()
        if name in known
    )
