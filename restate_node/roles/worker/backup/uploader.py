"""The uploader: the one worker node that currently writes the backup.

    claim ─▶ catalog ─▶ an increment every few seconds

All its state comes from the destination. After a failure, after a long pause and every few minutes
it reads claim and catalog again: another uploader or another cluster may have written meanwhile.
`scheduler` and `verification_scheduler` work beside it, and report their problems through it.
"""

from __future__ import annotations

import asyncio
from typing import Final, Literal, TypeAlias, get_args

import structlog
from msgspec.structs import replace

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.protocol.backup.clock_steps import TOLERANCE_MS
from restate_node.protocol.backup.ownership import SILENT_MS_MIN
from restate_node.protocol.backup.recovery_windows import Catalog
from restate_node.protocol.backup.restore_time import restore_time
from restate_node.protocol.backup.scheduling import damage_of, has_lost_history
from restate_node.roles.worker.backup.archive import ARCHIVE_FAILURES
from restate_node.roles.worker.backup.catalog import read_catalog
from restate_node.roles.worker.backup.context import BackupContext
from restate_node.roles.worker.backup.distributed_upload import UploadCoordinator
from restate_node.roles.worker.backup.increments import IncrementWriter, WrittenIncrement
from restate_node.roles.worker.backup.inventory import Inventory
from restate_node.roles.worker.backup.ownership import ClaimPending, OwnershipLease
from restate_node.roles.worker.backup.versions import MetadataHistory
from restate_node.runtime.ports import PreconditionFailed
from restate_node.runtime.waiters import wait_at_most
from restate_node.runtime.watch import Watch
from restate_node.types.archives.backups import BackupError, Increment
from restate_node.types.messages.backups import BackupStatus

logger = structlog.get_logger(__name__)

REREAD_S: Final = 300.0
TIMEOUT_S: Final = 20.0
"""How long a full backup repeats rounds that fail."""
ROUND_PAUSE_S: Final = 1.0
URGENT_INTERVAL_S: Final = 5.0
LOST_RACES_MAX: Final = 2
"""The most lost races in a row. A condition that fails more often is no race: the service refuses
the write."""

Step: TypeAlias = Literal["upload", "full backup", "check", "verification", "expiry"]
"""The steps of a backup. The status names the problem of the first step that fails."""


class Uploader:
    """Writes the increments of the backup. Its owner runs `keep_uploading` as a task."""

    def __init__(
        self, context: BackupContext, schemas: MetadataHistory, rule_books: MetadataHistory
    ) -> None:
        self.catalog: Watch[Catalog | None] = Watch(None)
        self.inventory = Inventory(context.history)
        self.renews_metadata = False
        """Whether the next increment gets new files for the current schema and rule book."""
        self.claim_wait_ms: int | None = None
        """The remaining wait for the claim. Set only while nothing else keeps this node from
        uploading."""
        self._context = context
        self._versions = schemas, rule_books
        self._ownership = OwnershipLease(context)
        self._coordinator = UploadCoordinator(context)
        self._reread_at_s = 0.0
        self._written: WrittenIncrement | None = None
        self._lost_races = 0
        self._problems: dict[Step, str] = {}
        self._uploading = asyncio.Lock()

    @property
    def known(self) -> Catalog:
        assert self.catalog.value is not None, "the destination was read"
        return self.catalog.value

    def status(self, former: BackupStatus) -> BackupStatus:
        """The status of the backup.

        Until the destination has been read, it is based on `former`.
        """
        me, catalog = self._context.worker.me.id, self.catalog.value
        problem = next(filter(None, map(self._problems.get, get_args(Step))), None)
        if catalog is None:
            return replace(former, uploader=me, problem=problem)
        positions = {} if catalog.head is None else catalog.head.positions
        proof, newest_ms = self._context.verifications.known.value, catalog.newest_ms
        if newest_ms is not None and catalog.current is not None:
            newest_ms += self._clock_step_ms()
        return BackupStatus(
            uploader=me,
            uploaded={partition: position.lsn for partition, position in positions.items()},
            restorable_ms=newest_ms,
            gap=next(reversed(catalog.gaps()), None),
            problem=problem,
            damage=damage_of(catalog, proof),
            verified=proof.verified,
            restore_time=restore_time(catalog.bases[-1]) if catalog.bases else None,
        )

    def note(self, step: Step, problem: str | None) -> None:
        """Log when a step begins to fail, and when it works again."""
        had_failed = self._problems.pop(step, None) is not None
        if problem is not None:
            self._problems[step] = f"the {step} fails: {problem}"
        if problem is not None and not had_failed:
            logger.warning("backup fails", step=step, reason=problem)
        elif problem is None and had_failed:
            logger.info("backup works again", step=step)

    def is_failing(self, step: Step) -> bool:
        return step in self._problems

    async def keep_uploading(self) -> None:
        """Upload at each interval, until cancelled."""
        while True:
            began_s = self._context.worker.clock.monotonic()
            await self.upload()
            await self._wait_for_interval(began_s)

    async def _wait_for_interval(self, began_s: float) -> None:
        """Wait until the next upload is due, also by a reloaded interval. Logs that are about to
        fill a disk end the wait early, because their trims wait for the upload. So does a lost
        race, which has uploaded nothing.
        """
        options, worker = self._context.live_options, self._context.worker
        while True:
            revision = options.revision
            left_s = began_s + options.value.upload_interval_ms / 1000 - worker.clock.monotonic()
            await wait_at_most(min(max(0.0, left_s), URGENT_INTERVAL_S), options.changed(revision))
            has_lost_race = 0 < self._lost_races <= LOST_RACES_MAX
            # After the wait only for speed: a disk that fills would be noticed one wait later.
            is_urgent = has_lost_race or worker.needs_trim() or bool(self._context.full_disks())
            if options.revision == revision and (left_s <= URGENT_INTERVAL_S or is_urgent):
                return

    async def upload(self) -> Increment | None:
        """Upload all records that are committed now, and return the complete increment.

        If the upload fails or is incomplete, record the problem and return None.
        """
        async with self._uploading:
            try:
                increment, shortfall = await self._upload()
                self._lost_races, self.claim_wait_ms = 0, None
            except ARCHIVE_FAILURES as error:
                self.claim_wait_ms = error.wait_ms if isinstance(error, ClaimPending) else None
                self._reread_at_s, increment, shortfall = 0.0, None, str(error)
                # Another node was faster, or the answer to a put was lost.
                self._lost_races += isinstance(error, PreconditionFailed)
                if isinstance(error, PreconditionFailed) and self._lost_races <= LOST_RACES_MAX:
                    return None
            self.note("upload", shortfall)
            return None if shortfall else increment

    async def upload_all(self) -> Increment:
        """Retry `upload` until an increment is complete. Raises BackupError after `TIMEOUT_S`."""
        clock = self._context.worker.clock
        last_s = clock.monotonic() + TIMEOUT_S
        while (increment := await self.upload()) is None:
            if clock.monotonic() > last_s:
                raise BackupError(self._problems.get("upload", "another node uploads, too"))
            await asyncio.sleep(ROUND_PAUSE_S)
        return increment

    async def reread(self, *, is_ordered: bool = False, despite_hold: bool = False) -> Catalog:
        """Claim the destination, and read it. Raises BackupError, ObjectStoreError."""
        async with self._uploading:
            return await self._reread(is_ordered=is_ordered, despite_hold=despite_hold)

    async def _reread(self, *, is_ordered: bool = False, despite_hold: bool = False) -> Catalog:
        # If this read fails, the next upload must repeat it, and not trust the former claim.
        context, self._reread_at_s = self._context, 0.0
        claim = await self._ownership.claim(is_ordered=is_ordered, despite_hold=despite_hold)
        if self.catalog.value is None:
            try:
                await context.verifications.read()
            except MetadataError as error:
                raise BackupError(f"the metadata cannot be read: {error}") from None
        catalog = await read_catalog(context.archive, claim, self.catalog.value)
        if has_lost_history(self.catalog.value, catalog, context.verifications.known.value):
            await context.verifications.note_lost_history(context.now_ms())
        self.catalog.set(catalog)
        self._reread_at_s = context.worker.clock.monotonic() + REREAD_S
        return self.known

    async def _upload(self) -> tuple[Increment, str | None]:
        now_s, last = self._context.worker.clock.monotonic(), self._written
        pause_ms_max = self._context.options.upload_interval_ms + SILENT_MS_MIN / 2
        has_paused = last is None or (now_s - last.at_s) * 1000 > pause_ms_max
        # After a pause, a restored cluster may have taken this one for dead, and claimed the
        # destination.
        if now_s >= self._reread_at_s or has_paused:
            await self._reread()
        while True:
            round_ = IncrementWriter(self._context, self._coordinator, *self._versions, self.known)
            self._written = await round_.write(self._written, renews_metadata=self.renews_metadata)
            increment, self.renews_metadata = self._written.increment, False
            self.inventory.add(increment)
            self.catalog.set(self.known.with_increment(increment))
            if not round_.has_more:
                return increment, round_.shortfall

    def _clock_step_ms(self) -> int:
        """How far the clock was stepped since the last increment.

        It is used to keep such a step out of the backup's age.
        """
        if (last := self._written) is None or last.increment != self.known.head:
            return 0
        elapsed_ms = int((self._context.worker.clock.monotonic() - last.at_s) * 1000)
        step_ms = self._context.now_ms() - last.increment.written_ms - elapsed_ms
        return step_ms if abs(step_ms) > TOLERANCE_MS else 0
