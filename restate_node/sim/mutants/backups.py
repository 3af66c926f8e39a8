"""Deliberate bugs in backup and restore. Only `restate_node.sim.restoring` can find them."""

from __future__ import annotations

from typing import Final

from restate_node.protocol.backup.cut import NEVER, Dependency, Traffic
from restate_node.roles.worker.backup.agent import BackupAgent
from restate_node.sim.mutant import mutant
from restate_node.types.log.offsets import Lsn


@mutant(Traffic, "needs_of_accepted")
def cut_invents_message(*_: object) -> list[Dependency]:
    """A receiver has a message that its sender has not created within the cut."""
    return []


@mutant(Traffic, "needs_of_deleted")
def cut_loses_message(*_: object) -> list[Dependency]:
    """A sender has deleted a message that its receiver has not accepted within the cut."""
    return []


@mutant(BackupAgent, "uploaded")
def trim_before_upload(*_: object) -> Lsn:
    """A leader trims records that the backup does not have."""
    return NEVER


MUTANTS: Final = {
    bug.name: bug for bug in (cut_invents_message, cut_loses_message, trim_before_upload)
}
