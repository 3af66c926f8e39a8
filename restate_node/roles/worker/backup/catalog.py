"""Reads what a destination can restore.

It reads the manifests of the full backups, and the last increment of each series. Only a
verification reads the rest. To find the newest increment, it lists them all, since services list in
any order, and then asks whether the next one exists. A reader that knew it a moment ago only asks.

Drives `protocol.backup.recovery_windows`.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from restate_node.protocol.backup.clock_steps import is_in_future
from restate_node.protocol.backup.recovery_windows import BaseBackup, Catalog, UnusableBackup
from restate_node.protocol.backup.restore_time import restore_time
from restate_node.roles.worker.backup.archive import (
    CLAIM_FILE,
    MANIFEST,
    Archive,
    ClusterArchive,
    number_in,
)
from restate_node.runtime.ports import ObjectStoreDenied
from restate_node.types.archives.backups import (
    BackupError,
    CorruptBackup,
    FullBackup,
    Increment,
    MissingFile,
    OwnershipClaim,
    history_name,
)
from restate_node.types.messages.backups import BackupListing
from restate_node.types.texts.time_parsing import moment_text

QUESTIONS_MAX: Final = 32
"""The most increments that are requested one by one. If there are more new increments, a listing is
cheaper."""
UNREADABLE_MAX: Final = 256
"""After this many unreadable increments in a row, all earlier ones count as unreadable, too, as in
an archive storage class."""


@dataclass(slots=True)
class LastIncrement:
    """The newest readable increment below some number, and why the newer increments are
    unreadable.
    """

    increment: Increment | None = None
    highest_number: int = 0
    damage: str | None = None

    async def read(self, history: ClusterArchive, number: int) -> bool:
        """Read increment `number`, keep it if it is intact, and return whether it is.

        Raises MissingFile.
        """
        try:
            self.increment, self.damage = await history.increment(number), None
        except MissingFile:
            raise
        except CorruptBackup as error:
            self.damage = str(error)
        self.highest_number = max(self.highest_number, number)
        return self.damage is None


async def find_catalog(
    archive: Archive, known: Catalog | None = None, history: str | None = None
) -> Catalog:
    """Read the catalog of a destination. If `history` is given, treat it as the newest.

    Raises BackupError if there is no backup, and ObjectStoreError.
    """
    found = await archive.claim()
    if (claim := found.claim) is None:
        raise BackupError(f"there is no backup at {archive.url}: it has no {CLAIM_FILE}")
    if history is not None:
        names = {history_name(one): one for one in claim.histories}
        if (chosen := names.pop(history, None)) is None:
            raise BackupError(f"the backup has no such history: choose from {', '.join(names)}")
        claim = OwnershipClaim(claim.cluster_name, chosen, tuple(names.values()))
    return replace(await read_catalog(archive, claim, known), damaged_claim=found.damage)


async def read_catalog(
    archive: Archive, claim: OwnershipClaim, known: Catalog | None = None
) -> Catalog:
    """Read the catalog of the archive. An earlier catalog in `known` saves requests.

    Raises BackupError for a newer format, and ObjectStoreError.
    """
    catalog = Catalog(claim)
    for fingerprint in claim.histories:
        head = known and known.heads.get(fingerprint)
        history = archive.history(fingerprint)
        catalog = await _with_history(catalog, history, head.number if head else 0)
    for newest in catalog.bases[-1:]:
        with suppress(CorruptBackup):
            start = await archive.history(newest.full.fingerprint).increment(newest.full.first)
            bases = *catalog.bases[:-1], BaseBackup(newest.full, newest.end, start)
            catalog = replace(catalog, bases=bases)
    return catalog


def listing_of(archive: Archive, catalog: Catalog, now_ms: int) -> BackupListing:
    """Summarize the catalog for operators: restorable times, gaps, full backups and corruption."""
    return BackupListing(
        archive.url,
        catalog.claim.cluster_name,
        catalog.ranges(now_ms),
        catalog.gaps(now_ms),
        [base.listed for base in catalog.bases],
        [*catalog.damages, *future_warnings(catalog.newest_ms or 0, now_ms)],
        catalog.newest_ms,
        restore_time(catalog.bases[-1]) if catalog.bases else None,
    )


def future_warnings(newest_ms: int, now_ms: int) -> list[str]:
    """A warning if the backup's newest time lies in the future, otherwise an empty list."""
    if not is_in_future(newest_ms, now_ms):
        return []
    return [
        f"the backup ends in the future, at {moment_text(newest_ms)}: a clock is wrong, so its age "
        "is not known"
    ]


async def find_end(history: ClusterArchive, known: int = 0) -> LastIncrement:
    """Find the last increment of a history. `known` is its last number from an earlier read."""
    end = LastIncrement()
    if known:
        with suppress(MissingFile):
            if await end.read(history, known) and await _read_on(history, end):
                return end
    end = await _listed_end(history)
    while not await _read_on(history, end):
        pass
    return end


async def _read_on(history: ClusterArchive, end: LastIncrement) -> bool:
    """Read the increments that follow `end`, and advance `end`.

    Returns whether the last increment was reached.
    """
    try:
        for _ in range(QUESTIONS_MAX):
            await end.read(history, end.highest_number + 1)
    except MissingFile:
        return True
    return False


async def _listed_end(history: ClusterArchive, below: int | None = None) -> LastIncrement:
    listed = [number_in("increments", file.key) async for file in history.names("increments")]
    numbers = [number for number in listed if number and (below is None or number < below)]
    end = LastIncrement()
    for number in sorted(numbers, reverse=True)[:UNREADABLE_MAX]:
        damage = end.damage
        with suppress(MissingFile):
            if await end.read(history, number):
                return replace(end, damage=damage)
    return end


async def _end_before(history: ClusterArchive, series: int) -> LastIncrement:
    """Find the last increment of the series that precedes `series`."""
    end = LastIncrement()
    try:
        if await end.read(history, series - 1):
            return end
    except MissingFile as error:
        end.damage = str(error)
    return replace(await _listed_end(history, series - 1), damage=end.damage)


async def _with_history(catalog: Catalog, history: ClusterArchive, known: int) -> Catalog:
    """Add a history to the catalog.

    Its full backups are read first: the increments that they need were written before them.
    """
    fulls, damaged = await _read_fulls(history)
    end = head = await find_end(history, known)
    bases: list[BaseBackup] = []
    damaged_end = catalog.damaged_end
    for full in reversed(fulls):
        while end.increment is not None and end.increment.series > full.series:
            end = await _end_before(history, end.increment.series)
        if end.increment is None or end.increment.number < full.last:
            reason = f"the increments of the full backup {full.name} are missing or damaged"
            damaged.append(UnusableBackup(full.fingerprint, full.name, reason))
            continue
        damaged_end = damaged_end if bases else end.damage
        bases.insert(0, BaseBackup(full, end.increment))
    heads = {} if head.increment is None else {history.fingerprint: head.increment}
    return replace(
        catalog,
        bases=(*catalog.bases, *bases),
        heads={**catalog.heads, **heads},
        next_number=max([head.highest_number, *(full.last for full in fulls)]) + 1,
        unusable=(*catalog.unusable, *damaged),
        damaged_end=damaged_end,
    )


async def _read_fulls(history: ClusterArchive) -> tuple[list[FullBackup], list[UnusableBackup]]:
    """The full backups that can be read, oldest first, and what is wrong with the others."""
    fulls: list[FullBackup] = []
    damaged: list[UnusableBackup] = []
    names = [file.key async for file in history.names("full")]
    for name in sorted(names, reverse=True):
        try:
            if number_in("full", name) is not None and name.endswith(MANIFEST):
                fulls.append(await history.full(name.removesuffix(MANIFEST)))
        except MissingFile:
            continue  # It has expired since the listing.
        except (CorruptBackup, ObjectStoreDenied) as error:
            if isinstance(error, ObjectStoreDenied) and not fulls:
                raise  # Not even a newer one could be read, so the fault is not in this file.
            damaged.append(
                UnusableBackup(history.fingerprint, name.removesuffix(MANIFEST), str(error))
            )
    return sorted(fulls, key=lambda full: full.last), damaged
