"""Claims the destination for this cluster. Drives `protocol.backup.ownership`."""

from __future__ import annotations

from functools import partial

import structlog

from restate_node.protocol.backup.ownership import decide_claim, is_silent, silence_needed_ms
from restate_node.roles.worker.backup.catalog import find_end
from restate_node.roles.worker.backup.context import BackupContext
from restate_node.types.archives.backups import BackupError, OwnershipClaim

logger = structlog.get_logger(__name__)


class ClaimPending(BackupError):
    """The destination is not claimed yet, but nothing is wrong.

    This cluster claims it once its hold is released, and `wait_ms` have passed.
    """

    def __init__(self, text: str, wait_ms: int) -> None:
        super().__init__(text)
        self.wait_ms = wait_ms


class OwnershipLease:
    """Claims the destination for one uploader. Methods raise BackupError if this cluster must not
    write, and ObjectStoreError.
    """

    def __init__(self, context: BackupContext) -> None:
        self._context = context
        self._seen: tuple[int, int] = (0, 0)
        """The fingerprint of the destination's other owner, and the number of its newest
        increment."""
        self._seen_at_s = 0.0
        self._has_owner_written = False

    async def claim(
        self, *, is_ordered: bool = False, despite_hold: bool = False
    ) -> OwnershipClaim:
        """Claim the destination for this cluster.

        `is_ordered` says that an operator wants the destination back. `despite_hold` lets a cluster
        on hold claim it, but only if nobody has claimed it before.
        """
        archive, cache = self._context.archive, self._context.cache
        found, condition, _, is_copied = await archive.claim()
        restored_from = cache.nodes.value.restored_from
        is_heir = (
            found is not None
            and restored_from in found.histories
            and cache.fingerprint not in found.histories
        )
        own = OwnershipClaim(cache.cluster_name, cache.fingerprint)
        decide = partial(decide_claim, found, own, restored_from, is_ordered=is_ordered)
        claim = decide(
            is_owner_silent=found is not None and is_heir and await self._is_silent(found),
            is_held=cache.is_held.value and not (despite_hold and found is None),
        )
        if isinstance(claim, str):
            text = f"this cluster does not write to {archive.url}: {claim}"
            # Waiting does not end these refusals, but `doctor` would show them as a passing wait.
            if self._has_owner_written or isinstance(decide(is_owner_silent=True), str):
                raise BackupError(text)
            raise ClaimPending(text, self._wait_ms() if is_heir else 0)
        if claim != found or not is_copied:
            await archive.write_claim(claim, condition)
            logger.info("backup destination claimed", destination=archive.url)
        return claim

    def _wait_ms(self) -> int:
        silent_ms = int((self._context.worker.clock.monotonic() - self._seen_at_s) * 1000)
        return max(0, silence_needed_ms(self._context.options.upload_interval_ms) - silent_ms)

    async def _is_silent(self, owner: OwnershipClaim) -> bool:
        context, (fingerprint, number) = self._context, self._seen
        known = number if fingerprint == owner.fingerprint else 0
        # Before the read: the time that a slow read takes is no silence of the owner.
        asked_s = context.worker.clock.monotonic()
        end = await find_end(context.archive.history(owner.fingerprint), known)
        if (seen := (owner.fingerprint, end.highest_number)) != self._seen:
            self._has_owner_written = fingerprint == owner.fingerprint
            self._seen, self._seen_at_s = seen, context.worker.clock.monotonic()
        return is_silent(
            int((asked_s - self._seen_at_s) * 1000), context.options.upload_interval_ms
        )


async def check_destination(context: BackupContext) -> None:
    """Raise BackupError unless this cluster has claimed the destination.

    A leader calls this before it writes for the uploader. Also raises ObjectStoreError.
    """
    claim = (await context.archive.claim()).claim
    if claim is None or claim.fingerprint != context.cache.fingerprint:
        raise BackupError(f"{context.archive.url} is not the destination of the other nodes")
