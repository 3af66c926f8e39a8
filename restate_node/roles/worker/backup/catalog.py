"""Reads what a destination can restore.

It reads the manifests of the full backups, and the last increment of each series: a dozen requests,
however many increments there are. Only a verification reads the rest.

Drives `protocol.backup.ranges`.
"""

from __future__ import annotations

from contextlib import aclosing
from dataclasses import dataclass, replace

from restate_node.protocol.backup.ranges import Base, Catalog
from restate_node.roles.worker.backup.archive import (
    CLAIM_FILE,
    MANIFEST,
    Archive,
    History,
    number_in,
)
from restate_node.types.backups import BackupError, Claim, DamagedBackup, FullBackup, Increment
from restate_node.types.messages.backups import Listing


@dataclass(slots=True)
class End:
    """The newest increment below some number that can be read, and why no newer one can."""

    increment: Increment | None = None
    highest_number: int = 0
    damage: str | None = None


async def find_catalog(archive: Archive) -> Catalog:
    """Raises BackupError if there is no backup, and ObjectStoreError."""
    found = await archive.claim()
    if found.claim is None:
        raise BackupError(f"there is no backup at {archive.url}: it has no {CLAIM_FILE}")
    return replace(await read_catalog(archive, found.claim), damaged_claim=found.damage)


async def read_catalog(archive: Archive, claim: Claim) -> Catalog:
    """Raises BackupError for a newer format, and ObjectStoreError."""
    catalog = Catalog(claim)
    for fingerprint in claim.histories:
        catalog = await _with_history(catalog, archive.history(fingerprint))
    return catalog


def listing_of(archive: Archive, catalog: Catalog) -> Listing:
    """The catalog for operators."""
    return Listing(
        archive.url,
        catalog.claim.cluster_name,
        catalog.ranges(),
        catalog.gaps(),
        [base.listed for base in catalog.bases],
        catalog.damages,
    )


async def find_end(history: History, below: int | None = None) -> End:
    """The end of a history, or of the series before the one that begins with `below`."""
    end = End()

    async def is_readable(number: int) -> bool:
        end.highest_number = max(end.highest_number, number)
        try:
            end.increment = await history.increment(number)
        except DamagedBackup as error:
            end.damage = str(error)
        return end.increment is not None

    if below is not None and await is_readable(below - 1):
        return end
    async with aclosing(history.names("increments")) as listed:
        async for file in listed:
            number = number_in("increments", file.key)
            if number and (below is None or number < below - 1) and await is_readable(number):
                break
    return end


async def _with_history(catalog: Catalog, history: History) -> Catalog:
    """Full backups are read first: the increments that they need were written before them."""
    fulls, damaged = await _read_fulls(history)
    end = head = await find_end(history)
    bases: list[Base] = []
    damaged_end = catalog.damaged_end
    for full in reversed(fulls):
        while end.increment is not None and end.increment.series > full.series:
            end = await find_end(history, below=end.increment.series)
        if end.increment is None or end.increment.number < full.last:
            damaged.append(f"the increments of the full backup {full.name} are missing or damaged")
            continue
        damaged_end = damaged_end if bases else end.damage
        bases.insert(0, Base(full, end.increment))
    return replace(
        catalog,
        bases=(*catalog.bases, *bases),
        head=head.increment,
        next_number=max([head.highest_number, *(full.last for full in fulls)]) + 1,
        damaged_fulls=(*catalog.damaged_fulls, *damaged),
        damaged_end=damaged_end,
    )


async def _read_fulls(history: History) -> tuple[list[FullBackup], list[str]]:
    """Those that can be read, oldest first, and what is wrong with the others."""
    fulls: list[FullBackup] = []
    damaged: list[str] = []
    for name in [file.key async for file in history.names("full")]:
        try:
            if number_in("full", name) is not None and name.endswith(MANIFEST):
                fulls.append(await history.full(name.removesuffix(MANIFEST)))
        except DamagedBackup as error:
            damaged.append(str(error))
    return sorted(fulls, key=lambda full: full.last), damaged
