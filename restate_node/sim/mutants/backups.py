"""Deliberate bugs in backup and restore. Only `restate_node.sim.restoring` can find them."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from restate_node.protocol.backup.clock_steps import IncrementTimes
from restate_node.protocol.backup.consistent_cut import NEVER, Dependency, MessageHistory
from restate_node.roles.worker.backup import catalog, increments
from restate_node.roles.worker.backup.agent import BackupAgent
from restate_node.roles.worker.backup.archive import ClusterArchive, number_in
from restate_node.roles.worker.backup.catalog import LastIncrement
from restate_node.roles.worker.backup.inventory import Inventory
from restate_node.roles.worker.backup.verification_store import VerificationStore
from restate_node.sim.mutant import mutant
from restate_node.types.archives.backups import Increment
from restate_node.types.log.offsets import Lsn


@mutant(MessageHistory, "needs_of_accepted")
def cut_invents_message(*_: object) -> list[Dependency]:
    """A receiver has a message that its sender has not created within the cut."""
    return []


@mutant(MessageHistory, "needs_of_deleted")
def cut_loses_message(*_: object) -> list[Dependency]:
    """A sender has deleted a message that its receiver has not accepted within the cut."""
    return []


@mutant(BackupAgent, "uploaded")
def trim_before_upload(*_: object) -> Lsn:
    """A leader trims records that the backup does not have."""
    return NEVER


@mutant(increments, "stamp")
def times_never_go_back(
    stamp: Callable[..., IncrementTimes], former: Increment | None, *times: int, **more: int
) -> IncrementTimes:
    """The uploader hides a step of the clock, and keeps the highest time that it has seen."""
    found = stamp(former, *times, **more)
    if former is None:
        return found
    return IncrementTimes(
        max(found.complete_ms, former.complete_ms), max(found.written_ms, former.written_ms)
    )


@mutant(Inventory, "check")
async def files_are_not_checked(*_: object) -> None:
    """The uploader does not notice that the destination has lost a file."""


@mutant(catalog, "find_end")
async def first_listed_is_newest(_: object, history: ClusterArchive, *__: object) -> LastIncrement:
    """A reader takes the first increment of a listing for the newest."""
    numbers = [number_in("increments", file.key) or 0 async for file in history.names("increments")]
    return (
        LastIncrement(await history.increment(numbers[0]), max(numbers))
        if numbers
        else LastIncrement()
    )


@mutant(VerificationStore, "_change")
async def damage_is_forgotten(*_: object) -> None:
    """Known corruption starts no full backup, and is no finding."""


MUTANTS: Final = {
    bug.name: bug
    for bug in (
        cut_invents_message,
        cut_loses_message,
        trim_before_upload,
        times_never_go_back,
        files_are_not_checked,
        first_listed_is_newest,
        damage_is_forgotten,
    )
}
