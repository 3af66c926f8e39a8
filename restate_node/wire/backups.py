"""The files of a backup as bytes.

    manifest   {"format": 3, "sha256": "…", "content": {…}}     the digest is that of the content
    records    zstd of a msgpack list of runs                   the digest is in a manifest

A reader checks the format first, so a newer release may change everything else.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256
from typing import Final, TypeVar

import msgspec
import zstandard

from restate_node.types.archives.backups import ArchivedRun, BackupError, CorruptBackup
from restate_node.types.data_format import Feature, objection
from restate_node.types.texts.decoding import UNDECODABLE

Manifest = TypeVar("Manifest", bound=msgspec.Struct)

COMPRESSION_LEVEL: Final = 1


class _Versioned(msgspec.Struct):
    format: int


class _Envelope(_Versioned):
    sha256: str
    content: msgspec.Raw


def encode_manifest(manifest: msgspec.Struct) -> bytes:
    """Encode a backup manifest as JSON, in an envelope with its format and its digest."""
    content = msgspec.json.encode(manifest)
    digest = sha256(content).hexdigest()
    return msgspec.json.encode(_Envelope(Feature.BACKUPS.since, digest, msgspec.Raw(content)))


def decode_manifest(data: bytes, kind: type[Manifest], name: str) -> Manifest:
    """Decode a manifest. Raises CorruptBackup, and BackupError for a newer format. Both name the
    file.
    """
    try:
        if (reason := objection(msgspec.json.decode(data, type=_Versioned).format)) is not None:
            raise BackupError(f"{name} has {reason}")
        envelope = msgspec.json.decode(data, type=_Envelope)
        if envelope.format != Feature.BACKUPS.since:
            raise CorruptBackup(f"{name} is damaged: no manifest has format {envelope.format}")
        if sha256(envelope.content).hexdigest() != envelope.sha256:
            raise CorruptBackup(f"{name} is damaged: it does not have its SHA-256")
        return msgspec.json.decode(envelope.content, type=kind)
    except UNDECODABLE as error:
        raise CorruptBackup(f"{name} is damaged: {error}") from None


def encode_runs(runs: Sequence[ArchivedRun]) -> bytes:
    """The content of a file of records."""
    return zstandard.compress(msgspec.msgpack.encode(runs), COMPRESSION_LEVEL)


def decode_runs(data: bytes, name: str) -> list[ArchivedRun]:
    """Decode the records of an increment. Raises CorruptBackup."""
    try:
        return msgspec.msgpack.decode(zstandard.decompress(data), type=list[ArchivedRun])
    except (zstandard.ZstdError, *UNDECODABLE) as error:
        raise CorruptBackup(f"{name} is damaged: {error}") from None
