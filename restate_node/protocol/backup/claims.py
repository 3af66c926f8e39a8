"""Decides whether a cluster may write to a destination.

The first cluster claims it. Only a cluster that was restored from there may take it over, and only
after the owner has stopped writing: so a trial restore does not end the backup of a running
cluster. A former owner never gets it back.

Each cluster writes below its own fingerprint, so even a wrong decision mixes no histories.
"""

from __future__ import annotations

from typing import Final

from restate_node.types.backups import Claim

SILENT_INTERVALS: Final = 3
SILENT_MS_MIN: Final = 15_000
"""Longer than a change of the uploader takes."""


def decide_claim(
    found: Claim | None, own: Claim, restored_from: int | None, *, is_owner_silent: bool
) -> Claim | str:
    """The claim that the destination must have before this cluster writes, or why it must not."""
    if found is None:
        return own
    if found.fingerprint == own.fingerprint:
        return found
    if own.fingerprint in found.former:
        return (
            "a cluster that was restored from this one has taken it over: stop this cluster, or "
            "choose another backup.destination"
        )
    if restored_from not in found.histories:
        return (
            f"it has the backup of another cluster named {found.cluster_name!r}: choose another "
            "backup.destination"
        )
    if not is_owner_silent:
        return (
            "the cluster from before the restore has written there lately: stop it, or choose "
            "another backup.destination"
        )
    return Claim(own.cluster_name, own.fingerprint, found.histories)


def is_silent(written_ms: int | None, now_ms: int, interval_ms: int) -> bool:
    """Whether a cluster that wrote its last increment at that time counts as stopped."""
    patience_ms = max(SILENT_MS_MIN, SILENT_INTERVALS * interval_ms)
    return written_ms is None or now_ms - written_ms > patience_ms
