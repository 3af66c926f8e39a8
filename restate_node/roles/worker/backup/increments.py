"""One round of the uploader: the new records of all logs become an increment.

    time ─▶ newest chains ─▶ tails ─▶ records ─▶ files ─▶ schema, rules ─▶ manifest

The order matters. With chains from after the time, the tails lie above all records that were
committed by then. With a schema from after the records, it has each deployment that they name.

A log that cannot be read does not delay the others: the increment is not whole, and the next round
continues. Readers deliver only committed records, so any node may upload at any time.

`distributed_upload` and `record_files` turn the records into files. Drives
`protocol.backup.clock_steps`.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from math import ceil
from typing import Final, NamedTuple

import structlog

from restate_node.bifrost.errors import LogError, UnknownLog
from restate_node.cluster.metadata.cache import KEY_OF
from restate_node.cluster.metadata.errors import MetadataError
from restate_node.protocol.backup.clock_steps import STEPS_MAX, IncrementTimes, stamp, steps_to_keep
from restate_node.protocol.backup.log_continuity import LogDiverged, position_after
from restate_node.protocol.backup.recovery_windows import Catalog
from restate_node.protocol.log.read_cursor import RecordRun
from restate_node.roles.worker.backup.context import BackupContext
from restate_node.roles.worker.backup.distributed_upload import UploadCoordinator
from restate_node.roles.worker.backup.record_files import RecordFiles
from restate_node.roles.worker.backup.versions import MetadataHistory
from restate_node.roles.worker.snapshots.transfer import side_by_side
from restate_node.runtime.cooperative import run_steps
from restate_node.types.archives.backups import (
    BackupError,
    ClockStep,
    Increment,
    LogPosition,
    Positions,
)
from restate_node.types.archives.snapshots import SnapshotFile
from restate_node.types.cluster.metadata import MetadataKind
from restate_node.types.ids import PartitionId
from restate_node.types.log.offsets import INVALID_LSN, Lsn
from restate_node.types.log.records import cut
from restate_node.types.partitions import Partition
from restate_node.types.texts.time_parsing import moment_text
from restate_node.wire.metadata_keys import STREAM_SIGNING_KEY
from restate_node.wire.storage_codec import CodecError

logger = structlog.get_logger(__name__)

ANSWER_S_MAX: Final = 3.0
"""The timeout for finding the tail of a log. A round that needs longer is better repeated."""


class WrittenIncrement(NamedTuple):
    """An increment of this uploader, and the monotonic time of its `written_ms`."""

    increment: Increment
    at_s: float


class IncrementWriter:
    """Writes one increment."""

    def __init__(
        self,
        context: BackupContext,
        coordinator: UploadCoordinator,
        schemas: MetadataHistory,
        rule_books: MetadataHistory,
        catalog: Catalog,
    ) -> None:
        self.shortfall: str | None = None
        """Why the increment is not whole, that is, does not reach the end of each log."""
        self.has_more = False
        """Whether the increment has reached its size limit, so that more records wait."""
        self._context = context
        self._coordinator = coordinator
        self._schemas = schemas
        self._rule_books = rule_books
        self._catalog = catalog
        self._number = catalog.next_number
        self._partitions = list(context.cache.partition_table.value.partitions.values())
        self._ends: dict[PartitionId, Lsn] = {}
        """The last record of each log that has answered."""
        self._has_newest_chains = False
        self._positions: Positions = {}
        self._record_bytes = 0 if catalog.head is None else catalog.head.record_bytes
        self._files: list[SnapshotFile] = []

    async def write(
        self, last: WrittenIncrement | None, *, renews_metadata: bool
    ) -> WrittenIncrement:
        """Write the increment. Raises BackupError, ObjectStoreError. If cancelled, the increment
        may exist.
        """
        former, clock = self._catalog.head, self._context.worker.clock
        began_s = clock.monotonic()
        await self._refresh(MetadataKind.LOGS)
        # By an outdated chain, a log can seem shorter than it is, which would end the series.
        self._has_newest_chains = self.shortfall is None
        await side_by_side(self._partitions, self._find_end)
        series = await self._continue(former)
        await self._refresh(MetadataKind.SCHEMA)
        await self._refresh_rules()
        signing_key = (former and former.stream_signing_key) or await self._read_signing_key()
        continued = former if former is not None and former.series == series else None
        schemas, books = (continued.schemas, continued.rule_books) if continued else (None, None)
        schemas = await self._schemas.upload(self._number, schemas, again=renews_metadata)
        books = await self._rule_books.upload(self._number, books, again=renews_metadata)
        now_s = clock.monotonic()
        times = self._stamp(last, began_s, now_s)
        increment = Increment(
            fingerprint=self._context.cache.fingerprint,
            number=self._number,
            series=series,
            is_whole=self.shortfall is None,
            complete_ms=times.complete_ms,
            written_ms=times.written_ms,
            positions=self._positions,
            files=tuple(self._files),
            schemas=schemas,
            rule_books=books,
            steps=self._steps(times),
            record_bytes=self._record_bytes,
            stream_signing_key=signing_key,
        )
        await self._context.history.write_increment(increment)
        return WrittenIncrement(increment, now_s)

    # ------------------------------------------------------------ times

    def _stamp(self, last: WrittenIncrement | None, began_s: float, now_s: float) -> IncrementTimes:
        """Compute the times of this increment.

        The wall clock is read only once, because it could be set between two reads.
        """
        former, now_ms = self._catalog.head, self._context.now_ms()
        began_ms = now_ms - ceil((now_s - began_s) * 1000) if self.shortfall is None else None
        is_own = last is not None and last.increment == former
        elapsed_ms = int((now_s - last.at_s) * 1000) if last and is_own else None
        interval_ms = self._context.options.upload_interval_ms
        times = stamp(
            former, self._number, began_ms, now_ms, elapsed_ms=elapsed_ms, interval_ms=interval_ms
        )
        if times.step is not None and (is_own or times.step.is_back):
            before, after = moment_text(times.step.before_ms), moment_text(times.step.after_ms)
            logger.warning(
                "clock was set; backup times may be in doubt", before=before, after=after
            )
        return times

    def _steps(self, times: IncrementTimes) -> tuple[ClockStep, ...]:
        former, own = self._catalog.head, self._context.cache.fingerprint
        steps = () if former is None else former.steps[-STEPS_MAX:]
        oldest = next((b.full for b in self._catalog.bases if b.full.fingerprint == own), None)
        return steps_to_keep([*steps, *filter(None, [times.step])], oldest)

    # ------------------------------------------------------------ logs

    async def _find_end(self, partition: Partition) -> None:
        try:
            async with asyncio.timeout(ANSWER_S_MAX):
                found = await self._context.log.find_tail(partition.log_id)
            self._ends[partition.id] = Lsn(found.tail.lsn - 1)
        except UnknownLog:
            self._ends[partition.id] = INVALID_LSN
        except (LogError, TimeoutError) as error:
            self._fall_short(f"the tail of log {partition.log_id} is not known", error)

    async def _continue(self, former: Increment | None) -> int:
        """Upload the records after the former increment, or begin a series. Returns the series."""
        if former is not None:
            try:
                # The oldest clock step would be dropped, and a restore to an ambiguous time could
                # choose the wrong records.
                if len(former.steps) > STEPS_MAX:
                    raise LogDiverged("the clock of the cluster was set back too often")
                await self._upload_records(former.positions)
                return former.series
            except LogDiverged as reason:
                logger.warning("backup has a gap; a full backup follows", reason=str(reason))
        # A series needs a position in each log, from which its next increment continues.
        if len(self._ends) < len(self._partitions):
            raise BackupError(f"the backup cannot begin: {self.shortfall}")
        await side_by_side(self._partitions, self._begin_at_end)
        return self._number

    async def _begin_at_end(self, partition: Partition) -> None:
        end = self._ends[partition.id]
        self._positions[partition.id] = LogPosition(end)
        with suppress(TimeoutError):
            async with asyncio.timeout(ANSWER_S_MAX):
                found = await self._context.log.reader(partition.log_id, end).next(1) if end else ()
            if found and isinstance(run := found[0], RecordRun):
                self._positions[partition.id] = position_after(RecordRun(end, cut(run.batch, 0, 1)))

    async def _upload_records(self, after: Positions) -> None:
        for one in self._partitions:
            is_shorter = one.id in self._ends and self._ends[one.id] < after[one.id].lsn
            # The log will reuse these LSNs, and the series would mix two histories.
            if is_shorter and self._has_newest_chains:
                raise LogDiverged(f"log {one.log_id} is shorter than what was uploaded")
        # Each round begins with another log, so that a long backlog delays none of them for good.
        first = self._number % len(self._partitions)
        logs = [one.id for one in self._partitions[first:] + self._partitions[:first]]
        records = RecordFiles(self._context, self._number, after, self._ends)
        await self._coordinator.upload(records, logs)
        self._positions, self._files = records.positions, records.files
        self._record_bytes += records.record_bytes
        if records.unfinished(logs):
            self.has_more, self.shortfall = True, "the upload is catching up"
        for one in self._partitions:
            if one.id in records.unreadable:
                self.shortfall = f"log {one.log_id} cannot be read: no answer"

    # ------------------------------------------------------------ metadata

    async def _refresh(self, kind: MetadataKind) -> None:
        """Update this kind of cached metadata from the metadata store."""
        client, cache = self._context.worker.metadata, self._context.cache
        try:
            version = await client.get_version(KEY_OF[kind], timeout_s=ANSWER_S_MAX) or 0
            if version > cache.version_of(kind) and (found := await client.get(KEY_OF[kind])):
                await run_steps(cache.install_in_steps(kind, found.data))
        except (MetadataError, CodecError) as error:
            self._fall_short("the metadata cannot be read", error)

    async def _refresh_rules(self) -> None:
        """Read the newest rule book, so that the backup's copy is not older than the partitions'
        rules.

        Otherwise a restored partition with newer rules would go back to the older ones.
        """
        if self.shortfall is None:
            with suppress(MetadataError, CodecError):
                await self._context.worker.rules.read()

    async def _read_signing_key(self) -> bytes | None:
        """Read the signing key, which never changes. After a failure, the next round reads it."""
        if self.shortfall is None:
            with suppress(MetadataError):
                client = self._context.worker.metadata
                found = await client.get(STREAM_SIGNING_KEY, timeout_s=ANSWER_S_MAX)
                return None if found is None else found.data
        return None

    def _fall_short(self, what: str, error: Exception) -> None:
        self.shortfall = f"{what}: {str(error) or 'no answer'}"
