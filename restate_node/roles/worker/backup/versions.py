"""Remembers the versions of the schema or of the rule book, each with the time when it came.

A restore to the second before a deployment was deleted needs the version from before. Every worker
node with a destination remembers them, because it may become the uploader.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

from restate_node.roles.worker.backup.archive import described, number_text
from restate_node.roles.worker.backup.context import BackupContext
from restate_node.runtime.watch import Watch
from restate_node.types.archives.backups import MetadataVersion
from restate_node.types.execution.rules import RuleBook
from restate_node.types.execution.schema import Schema
from restate_node.types.ids import Version

VERSIONS_MAX: Final = 256
BYTES_MAX: Final = 16 * 1024 * 1024
"""The size limit of the remembered versions. Above it, or above their limit in number, the oldest
are dropped, which matters only while uploads fail."""


class _VersionEntry(NamedTuple):
    version: Version
    since_ms: int
    blob: bytes


class MetadataHistory:
    """Keeps the versions of one metadata object for the backup. `run` is a task of the
    worker node.
    """

    def __init__(
        self,
        kind: str,
        watch: Watch[Schema] | Watch[RuleBook],
        encode: Callable[[], bytes],
        context: BackupContext,
    ) -> None:
        self._kind = kind
        self._watch = watch
        self._encode = encode
        self._context = context
        self._noted = deque[_VersionEntry](maxlen=VERSIONS_MAX)

    async def run(self) -> None:
        """Remember each new version, until cancelled."""
        while True:
            self._note()
            await self._watch.changed(self._watch.revision)

    async def upload(
        self, number: int, former: tuple[MetadataVersion, ...] | None, *, again: bool
    ) -> tuple[MetadataVersion, ...]:
        """Upload the versions of the metadata that are newer than those of the former increment.

        Returns the versions for the increment `number`. `former` is None for a new series. `again`
        also uploads the last former version, in case its file was corrupted.
        """
        self._note()
        noted = list(self._noted)[-1:] if former is None else list(self._noted)
        versions = {one.version: one for one in (former or ())[-1:]}
        known = max(versions, default=0)
        for version, since_ms, blob in noted:
            if version > known or (again and version == known):
                stem = f"{number_text(number)}-{self._kind}-{version}"
                file = await self._context.worker.disk.in_thread(partial(described, stem, blob))
                await self._context.history.write_file("metadata", file, blob)
                since_ms = versions[version].since_ms if version == known else since_ms
                versions[version] = MetadataVersion(version, since_ms, file)
        return tuple(versions.values())

    def _note(self) -> None:
        version = Version(self._watch.value.version)
        if version > (self._noted[-1].version if self._noted else 0):
            self._noted.append(_VersionEntry(version, self._context.now_ms(), self._encode()))
        while len(self._noted) > 1 and sum(len(one.blob) for one in self._noted) > BYTES_MAX:
            self._noted.popleft()
