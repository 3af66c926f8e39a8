"""Checks regularly, on the uploader, that the backup can restore the newest time.

    keep_checking    are all files there?              as often as their number allows
    keep_verifying   can their rows be read and replayed?   every `backup.verify-interval`

Both store the corruption that they find (`verification_store`), and the scheduler then takes a full
backup.

Drives `protocol.backup.scheduling`.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Final

from restate_node.cluster.metadata.errors import MetadataError
from restate_node.protocol.backup.scheduling import damage_of, is_verification_due
from restate_node.roles.worker.backup.archive import ARCHIVE_FAILURES
from restate_node.roles.worker.backup.context import BackupContext
from restate_node.roles.worker.backup.uploader import Uploader
from restate_node.roles.worker.backup.verification import verify
from restate_node.roles.worker.backup.workspace import FAILURES
from restate_node.runtime.waiters import wait_at_most
from restate_node.types.archives.backups import CorruptBackup, Progress
from restate_node.types.backoff import Backoff
from restate_node.types.messages.backups import BackupCorruption

INTERVALS_PER_LISTING: Final = 2
"""The upload intervals that pass for each listing of a check. So checks cost at most half as much
as the uploads of an idle cluster."""
VERIFICATION_BACKOFF: Final = Backoff(first_s=10.0, longest_s=3600.0)


class VerificationScheduler:
    """Checks and verifies the backup, in the tasks `keep_checking` and `keep_verifying`."""

    def __init__(self, context: BackupContext, uploader: Uploader) -> None:
        self.is_check_wanted = asyncio.Event()
        self._context = context
        self._uploader = uploader

    async def keep_checking(self) -> None:
        """Check that the files of the backup exist, until cancelled."""
        uploader = self._uploader
        await uploader.catalog.until(lambda catalog: bool(catalog and catalog.current))
        while True:
            self.is_check_wanted.clear()
            try:
                await self._check()
                uploader.note("check", None)
                intervals = INTERVALS_PER_LISTING * max(1, uploader.inventory.listings)
            except ARCHIVE_FAILURES as error:
                uploader.note("check", str(error))
                intervals = INTERVALS_PER_LISTING
            pause_s = intervals * self._context.options.upload_interval_ms / 1000
            await wait_at_most(pause_s, self.is_check_wanted.wait())

    async def _check(self) -> None:
        verifications, catalog = self._context.verifications, await self._uploader.reread()
        with suppress(MetadataError):
            await verifications.read()
        if (base := catalog.current) is None or damage_of(catalog, verifications.known.value):
            return
        try:
            await self._uploader.inventory.check(base)
        except CorruptBackup as damage:
            await verifications.note_damage(BackupCorruption(base.full.name, str(damage)))

    async def keep_verifying(self) -> None:
        """Verify the backup each time a verification is due, until cancelled."""
        context, catalogs, failures = self._context, self._uploader.catalog, 0
        began_s = context.worker.clock.monotonic()
        while True:
            await catalogs.changed(catalogs.revision)
            uploading_ms = int((context.worker.clock.monotonic() - began_s) * 1000)
            proof, interval_ms = (
                context.verifications.known.value,
                context.options.verify_interval_ms,
            )
            try:
                if catalogs.value and is_verification_due(
                    catalogs.value, proof, interval_ms, context.now_ms(), uploading_ms
                ):
                    await self._verify()
                self._uploader.note("verification", None)
                is_failing = (last := context.verifications.known.value.verified) and last.problem
                failures = failures + 1 if is_failing and last != proof.verified else 0
            except FAILURES as error:
                self._uploader.note("verification", str(error))
                failures += 1
            if failures:
                await asyncio.sleep(VERIFICATION_BACKOFF.pause_s(failures - 1, context.worker.rng))

    async def _verify(self) -> None:
        context = self._context
        async with context.workspace(Progress(), is_urgent=False) as workspace:
            found = await verify(context.archive, workspace, context.now_ms(), is_thorough=False)
        await context.verifications.note_verification(found, context.now_ms())
