"""The state machine of an application's versions, for `embedded` and `connect` alike.

`VersionHistory` is stored: the order of the versions, and which one is current. `Availability` is
what the nodes report of each version's workers. `choose` combines both under a `VersionPolicy`.

    STARTING ─▶ CONNECTED ─┬▶ DRAINING ─▶ LEFT     the last worker has shut down
                           ├▶ REGISTERED           a master has left, and its workers are to follow
                           ├▶ CRASHED              its program has failed, or its link has dropped
                           └▶ RECONNECTING         its node has stopped or died, or this one has
    any state ─▶ CONNECTED

Driven by `node.embedded.version_manager`, and through `rollout` by `roles.admin.releases`.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import inf
from typing import Final, TypeAlias

from restate_node.types.messages.workers import WorkerState

START_S: Final = 2.0
"""The time from the registration of a version until all nodes know its worker."""
CRASHES_MAX: Final = 3
STABLE_S: Final = 60.0
"""A version crash-loops after `CRASHES_MAX` crashes in a row, each within this time."""
PROBATION_S: Final = 10.0
"""How long a version must stay connected after a crash loop, before it takes calls from an older
version."""
CRASH_RETENTION_S: Final = 600.0
"""How long crashes are remembered: twice the longest restart backoff of Kubernetes."""
SETTLE_S: Final = 900.0
"""An absence that is shorter may be a restart."""

Key: TypeAlias = tuple[str, str]
"""A version, and one of its services or `ANY`."""
ANY: Final = ""
Reports: TypeAlias = dict[tuple[Hashable, Key], WorkerState]
"""What the nodes report of workers, by node and key."""
Program: TypeAlias = frozenset[str]
"""The services that one process serves."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VersionPolicy:
    """How code versions are treated. Embedded and connected workers each have their own policy."""

    left_s: float
    crashed_s: float
    reconnecting_s: float
    """How long a version in each of these states is expected back."""
    backoff_s: float
    """After an outage, the workers of all versions reconnect within this time of each other."""
    remembered_max: int
    """How many versions are remembered. One from before these counts as new."""
    keeps_old_code: bool
    """Whether older versions stay usable. Otherwise a release retires the older processes for good,
    and unproven calls continue."""


LINK: Final = VersionPolicy(
    left_s=0, crashed_s=0.5, reconnecting_s=15, backoff_s=3, remembered_max=100, keeps_old_code=True
)
TUNNEL: Final = replace(LINK, reconnecting_s=150, backoff_s=150)
EMBEDDED: Final = VersionPolicy(
    left_s=5, crashed_s=5, reconnecting_s=5, backoff_s=0, remembered_max=32, keeps_old_code=False
)


@dataclass(frozen=True, slots=True)
class VersionHistory:
    """The stored history of an application's versions, in the order of their first appearance."""

    order: tuple[str, ...] = ()
    promotions: dict[str, int] = field(default_factory=dict[str, int])
    """The epoch at which each version last became current."""
    withdrawn: tuple[str, ...] = ()
    """Later releases that count as old, because an operator has gone back."""
    is_pinned: bool = False
    """Whether only an operator changes the current version."""

    @property
    def current(self) -> str:
        return max(self.promotions, key=self.promotions.__getitem__, default="")

    @property
    def epoch(self) -> int:
        return max(self.promotions.values(), default=0)

    def is_older(self, version: str, than: str) -> bool:
        return version in self.order and than in self.order[self.order.index(version) + 1 :]

    def is_retired(self, version: str, since: int, policy: VersionPolicy) -> bool:
        """Whether a worker process of this version must never get attempts again.

        That is the case if a newer version was promoted after `since`, the epoch at which the
        process began, unless the policy keeps old code.
        """
        later = (name for name, epoch in self.promotions.items() if epoch > since)
        return not policy.keeps_old_code and any(self.is_older(version, one) for one in later)

    def seen(self, version: str, policy: VersionPolicy, *, is_old: bool = False) -> VersionHistory:
        """The history after a worker has offered this version."""
        if version in self.order:
            return self
        kept = {self.current, *self.order[1 - policy.remembered_max :]}
        order = [name for name in self.order if name in kept]
        order.insert(0 if is_old else len(order), version)
        promotions = {name: epoch for name, epoch in self.promotions.items() if name in kept}
        withdrawn = tuple(name for name in self.withdrawn if name in kept)
        return VersionHistory(tuple(order), promotions, withdrawn, self.is_pinned)

    def promoted(self, version: str) -> VersionHistory:
        if version == self.current:
            return self
        return replace(self, promotions={**self.promotions, version: self.epoch + 1})

    def preferred(self, version: str) -> VersionHistory:
        """The history after an operator has made this version the current and the newest one."""
        others = [name for name in self.order if name != version]
        later = [] if version in self.withdrawn else others[self.order.index(version) :]
        withdrawn = tuple(name for name in others if name in (*self.withdrawn, *later))
        return replace(self.promoted(version), order=(*others, version), withdrawn=withdrawn)


@dataclass(frozen=True, slots=True)
class VersionStatus:
    """The connection state and crash count of the workers for one `Key`."""

    state: WorkerState
    since_s: float
    crashes: int = 0
    lost_s: float | None = None
    """If they have reconnected: when they lost the former connection."""

    @property
    def is_connected(self) -> bool:
        return self.state is WorkerState.CONNECTED

    @property
    def has_left(self) -> bool:
        return self.state in (WorkerState.DRAINING, WorkerState.LEFT, WorkerState.REGISTERED)

    def recent_crashes(self, now_s: float) -> int:
        kept_s = STABLE_S if self.is_connected else CRASH_RETENTION_S
        return self.crashes if now_s - self.since_s < kept_s else 0

    def is_healthy(self, now_s: float) -> bool:
        is_proven = self.crashes < CRASHES_MAX or now_s - self.since_s >= PROBATION_S
        return self.is_connected and is_proven

    def then(self, state: WorkerState, now_s: float) -> VersionStatus:
        if state is self.state:
            return self
        crashes = self.recent_crashes(now_s) + (state is WorkerState.CRASHED)
        was_lost = self.state in (WorkerState.CRASHED, WorkerState.RECONNECTING)
        return VersionStatus(state, now_s, crashes, self.since_s if was_lost else None)

    def is_expected(self, beside: VersionStatus, policy: VersionPolicy, now_s: float) -> bool:
        """Whether calls should wait for these absent workers, although others are connected.

        `beside` is the status of the connected ones.
        """
        absent_s = now_s - self.since_s
        if self.has_left or self.state is WorkerState.STARTING:
            return absent_s < (policy.left_s if self.has_left else START_S)
        apart_s = None if beside.lost_s is None else abs(beside.lost_s - self.since_s)
        was_near = apart_s is not None and apart_s < LINK.reconnecting_s
        was_outage = was_near and beside.since_s >= self.since_s
        wait_s = policy.crashed_s if self.state is WorkerState.CRASHED else policy.reconnecting_s
        return absent_s < wait_s or (was_outage and now_s - beside.since_s < policy.backoff_s)


@dataclass(frozen=True, slots=True)
class WorkerCount:
    """The number of workers for one `Key`."""

    workers: int = 0
    earlier: tuple[tuple[float, int], ...] = ()
    """The former numbers, in their order, each with the time at which it ended."""

    def then(self, workers: int, now_s: float, kept_s: float) -> WorkerCount:
        if workers == self.workers:
            return self
        kept = (one for one in self.earlier if one[0] > now_s - kept_s)
        return WorkerCount(workers, (*kept, (now_s, self.workers)))

    def during(self, since_s: float, until_s: float = inf) -> Iterator[int]:
        """Each number that it has had in this time."""
        for ended_s, workers in (*self.earlier, (inf, self.workers)):
            if ended_s > since_s:
                yield workers
            if ended_s > until_s:
                return


class Availability:
    """The `VersionStatus` of each key, from the reports of all nodes."""

    def __init__(self) -> None:
        self.statuses: dict[Key, VersionStatus] = {}
        self._present: set[tuple[Hashable, Key]] = set()
        self.counts: dict[Key, WorkerCount] = {}

    def observe(self, keys: Iterable[Key], reports: Reports, now_s: float) -> None:
        """Update the statuses from the registered keys and the reports of the living nodes.

        A report may describe workers that left long ago. So a departure counts only once, and only
        if this observer has seen the workers connected.
        """
        former = self._present
        self._present = {at for at, state in reports.items() if state <= WorkerState.DRAINING}
        states: dict[Key, WorkerState] = {}
        for node, key in former | self._present:
            state = reports.get((node, key), WorkerState.RECONNECTING)
            states[key] = min(state, states.get(key, state))
        known = self.statuses
        first = VersionStatus(WorkerState.STARTING if known else WorkerState.RECONNECTING, now_s)
        self.statuses = {}
        for key in (*keys, *(key for key in known if known[key].recent_crashes(now_s))):
            status = known.get(key, first)
            self.statuses[key] = status.then(states.get(key, status.state), now_s)

    def count(self, workers: Mapping[Key, int], now_s: float, kept_s: float) -> None:
        """Update the counts of the observed keys, and keep their last `kept_s`."""
        known = ((key, self.counts.get(key, WorkerCount())) for key in self.statuses)
        self.counts = {key: one.then(workers.get(key, 0), now_s, kept_s) for key, one in known}

    def reconnected(self, version: str) -> None:
        """Reset a version's crash count, because its process has only lost its connection.

        That happens behind a proxy that reloads, for example, and is no crash loop.
        """
        for key, status in self.statuses.items():
            if key[0] == version and status.is_connected:
                self.statuses[key] = replace(status, crashes=0)

    def crash_loops(self, now_s: float) -> dict[str, int]:
        """The versions of which a service crash-loops, with the number of crashes."""
        counts = sorted((one.recent_crashes(now_s), key[0]) for key, one in self.statuses.items())
        return {version: count for count, version in counts if count >= CRASHES_MAX}


def choose(
    history: VersionHistory,
    present: str,
    statuses: Mapping[str, VersionStatus],
    policy: VersionPolicy,
    now_s: float,
) -> str:
    """Choose the version that should get the new calls, which now go to `present`.

    `statuses` has the candidate versions.
    """
    if history.is_pinned and history.current in statuses:
        return history.current
    connected = [name for name in history.order if name in statuses and statuses[name].is_connected]
    healthy = [name for name in connected if name == present or statuses[name].is_healthy(now_s)]
    best = (healthy or connected or [present])[-1]
    for name, status in statuses.items():
        is_skipped = history.is_older(best, name) and not history.is_older(present, name)
        if (
            is_skipped
            and name not in connected
            and status.is_expected(statuses[best], policy, now_s)
        ):
            return present
    return best


def agree(digests: Mapping[str, str], others: Mapping[str, str]) -> bool:
    """Whether two programs have equal digests for all files or services that they share."""
    return all(others.get(name, digest) == digest for name, digest in digests.items())


def unreleased(old: Sequence[Program], new: Sequence[Program]) -> list[Program]:
    """The old programs that no new program replaces.

    A program is the set of services that one kind of worker serves. If it is not replaced, its
    workers are only absent, so its services stay. It is replaced if a changed program shares a
    service with it. Any services that the changed program lacks are then dropped.
    """
    changed = [program for program in new if program not in old]
    return [one for one in old if one not in new and all(map(one.isdisjoint, changed))]
