"""Decides whether a cluster may write to a destination.

The first cluster claims it. Only a cluster that was restored from there may take it over, and only
after its release, and after the owner has stopped writing: so a trial restore does not end the
backup of a cluster that runs, or only pauses. A former owner gets it back by an operator's order.

Each cluster writes below its own fingerprint, so even a wrong decision mixes no histories.
"""

from __future__ import annotations

from typing import Final

from restate_node.types.archives.backups import OwnershipClaim

SILENT_INTERVALS: Final = 3
SILENT_MS_MIN: Final = 15_000
"""The least silence after which an owner counts as stopped: longer than a change of the uploader
takes."""
ON_HOLD: Final = "it is on hold: run `restatectl release`"


def decide_claim(
    found: OwnershipClaim | None,
    own: OwnershipClaim,
    restored_from: int | None,
    *,
    is_owner_silent: bool,
    is_held: bool = False,
    is_ordered: bool = False,
) -> OwnershipClaim | str:
    """Decide whether this cluster may write to the backup destination.

    Returns the ownership claim that the destination must have first, or the reason for refusing.
    """
    if found is not None and found.fingerprint == own.fingerprint:
        return found
    if found is None:
        return ON_HOLD if is_held else own
    is_former = own.fingerprint in found.former
    if not is_former and restored_from not in found.histories:
        return (
            f"it has the backup of another cluster named {found.cluster_name!r}: choose another "
            "backup.destination"
        )
    if is_former and not is_ordered:
        return (
            "a cluster that was restored from this one has taken it over: stop this cluster, or "
            "stop the other one and run `restatectl backup reclaim`"
        )
    if is_held:
        return ON_HOLD
    if not (is_owner_silent or is_ordered):
        return (
            "the cluster from before the restore may still write there: stop it and wait a "
            "moment, or choose another backup.destination"
        )
    others = tuple(one for one in found.histories if one != own.fingerprint)
    return OwnershipClaim(own.cluster_name, own.fingerprint, others)


def is_silent(unchanged_ms: int, interval_ms: int) -> bool:
    """Whether a cluster counts as stopped after writing nothing for `unchanged_ms`.

    The timestamps in its increments are ignored, because either cluster's clock may be wrong.
    """
    return unchanged_ms > silence_needed_ms(interval_ms)


def silence_needed_ms(interval_ms: int) -> int:
    """The lease timeout: after this long without a write, another cluster may take over."""
    return max(SILENT_MS_MIN, SILENT_INTERVALS * interval_ms)
