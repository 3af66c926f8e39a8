"""The `VerificationRecord` of the backup in the metadata store, where each later uploader
finds it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import structlog
from msgspec.structs import replace

from restate_node.cluster.metadata.client import MetadataClient
from restate_node.cluster.metadata.errors import MetadataError
from restate_node.runtime.watch import Watch
from restate_node.types.messages.backups import (
    BackupCorruption,
    VerificationRecord,
    VerificationReport,
    VerificationResult,
)
from restate_node.types.texts.time_parsing import moment_text
from restate_node.wire.metadata_keys import BACKUP_PROOF_KEY
from restate_node.wire.storage_codec import CodecError, decode_shape, encode_shape

logger = structlog.get_logger(__name__)

ANSWER_S_MAX: Final = 3.0


class VerificationStore:
    """One node's view of the stored verifications. A result that it cannot store stays in memory
    until the next read.
    """

    def __init__(self, client: MetadataClient, destination: str) -> None:
        self._client = client
        self._empty = VerificationRecord(destination=destination)
        self.known = Watch(self._empty)

    async def read(self) -> None:
        """Learn what other worker nodes have stored. Raises MetadataError."""
        version = await self._client.get_version(BACKUP_PROOF_KEY, timeout_s=ANSWER_S_MAX) or 0
        if version != self.known.value.version:
            found = await self._client.get(BACKUP_PROOF_KEY, timeout_s=ANSWER_S_MAX)
            self.known.set(self._decoded(found.data if found else None))

    async def note_damage(self, damage: BackupCorruption) -> None:
        """Store the corruption that a check of the backup has found."""
        logger.warning("backup is damaged; a full backup follows", reason=damage.reason)
        await self._change(lambda proof: replace(proof, damage=damage))

    async def note_lost_history(self, at_ms: int) -> None:
        """Replace the last verification by a failed one, because the verified files are gone."""
        problem = (
            f"all full backups before {moment_text(at_ms)} are gone, so no earlier "
            "time can be restored: look for a lifecycle rule that deletes objects"
        )
        logger.warning("backup history is lost; a full backup follows", reason=problem)
        verified = VerificationResult(at_ms, problem)
        await self._change(lambda proof: replace(proof, verified=verified))

    async def note_verification(self, found: VerificationReport, at_ms: int) -> None:
        """Store the result of a verification."""
        problem = found.damage or next(iter(found.problems), None)
        verified = VerificationResult(at_ms, problem, is_restorable=found.damage is None)
        damage = None
        if found.damage is not None and found.full_backup is not None:
            damage = BackupCorruption(found.full_backup, found.damage)
        if problem is None:
            logger.info("backup verified", rows=found.rows, records=found.replayed_records)
        else:
            logger.warning("backup verification failed", reason=problem)
        await self._change(
            lambda proof: replace(proof, verified=verified, damage=damage or proof.damage)
        )

    async def _change(self, edit: Callable[[VerificationRecord], VerificationRecord]) -> None:
        def edit_blob(blob: bytes | None) -> bytes:
            proof = self._decoded(blob)
            return encode_shape(replace(edit(proof), version=proof.version + 1))

        self.known.set(edit(self.known.value))
        try:
            self.known.set(self._decoded(await self._client.update(BACKUP_PROOF_KEY, edit_blob)))
        except MetadataError as error:
            logger.warning("result of a backup check not stored", reason=str(error))

    def _decoded(self, blob: bytes | None) -> VerificationRecord:
        """Decode the stored record. It counts as empty if it is about a former destination."""
        proof = self._empty
        with suppress(CodecError):
            proof = proof if blob is None else decode_shape(blob, VerificationRecord)
        is_ours = proof.destination == self._empty.destination
        return proof if is_ours else replace(self._empty, version=proof.version)
