"""The snapshots of partitions in a repository.

    <prefix>/<partition>/latest.json                               LatestSnapshot
    <prefix>/<partition>/lsn_<20 digits>-snap_1…/metadata.json     SnapshotMetadata
    <prefix>/<partition>/lsn_<20 digits>-snap_1…/000024.sst        its files

A snapshot contains the effects of all records up to `min_applied_lsn`, and perhaps of a few more,
because the position is read before the files are exported. It is complete when its manifest,
`metadata.json`, exists. It is visible when `latest.json` names it, so `latest.json` is written
last.

Invariants: the path of a snapshot follows from its position and id. File names have no directories,
so that a name from a repository cannot lead out of a directory. At least one snapshot is retained,
and the newest is first.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, TypeAlias

from restate_node.types.data_format import Format
from restate_node.types.ids import LogId, PartitionId
from restate_node.types.log.offsets import INVALID_LSN, Lsn
from restate_node.types.partitions import KeyRange
from restate_node.types.texts.textual_ids import IdKind, id_text, parse_id, ulid

SNAPSHOT_FILES_MAX: Final = 100_000
RETAINED_SNAPSHOTS_MAX: Final = 1_000
LATEST_FILE: Final = "latest.json"
METADATA_FILE: Final = "metadata.json"
BUCKET_SCHEMES: Final = ("s3", "gs", "az")

_LSN_DIGITS = 20
_FILE_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]{0,127}")
_SHA256 = re.compile(r"[0-9a-f]{64}")


@dataclass(frozen=True, slots=True, order=True)
class SnapshotId:
    """A 128-bit id that sorts by creation time."""

    value: int

    def __str__(self) -> str:
        return id_text(IdKind.SNAPSHOT, self.value)

    @staticmethod
    def create(unix_ms: int, randomness: int) -> SnapshotId:
        """Create an id from the time and 80 random bits."""
        return SnapshotId(ulid(unix_ms, randomness))

    @staticmethod
    def parse(text: str) -> SnapshotId:
        """Parse `snap_1…`. Raises ValueError with the expected format."""
        return SnapshotId(parse_id(IdKind.SNAPSHOT, text))


def snapshot_path(min_applied_lsn: Lsn, snapshot: SnapshotId) -> str:
    """The directory of a snapshot, relative to that of its partition."""
    return f"lsn_{min_applied_lsn:0{_LSN_DIGITS}}-{snapshot}"


def parse_snapshot_path(path: str) -> tuple[Lsn, SnapshotId]:
    """The position and id in a directory's name. Raises ValueError with the expected format."""
    position, separator, snapshot = path.removeprefix("lsn_").partition("-")
    digits = position.isascii() and position.isdecimal() and len(position) == _LSN_DIGITS
    if not path.startswith("lsn_") or not separator or not digits:
        raise ValueError(f"{path[:80]!r} is not a snapshot: lsn_<20 digits>-snap_1…")
    return Lsn(int(position)), SnapshotId.parse(snapshot)


@dataclass(frozen=True, slots=True)
class SnapshotFile:
    """One file of a snapshot. A file without a digest was written by another software."""

    name: str
    size_bytes: int
    sha256: str | None

    def __post_init__(self) -> None:
        if not _FILE_NAME.fullmatch(self.name) or self.name == METADATA_FILE:
            raise ValueError(f"{self.name[:80]!r} is not a valid name for a snapshot file")
        if self.size_bytes < 0:
            raise ValueError(f"{self.name}: {self.size_bytes} is not a valid size")
        if self.sha256 is not None and not _SHA256.fullmatch(self.sha256):
            raise ValueError(f"{self.name}: {self.sha256[:80]!r} is not a SHA-256 in hexadecimal")


@dataclass(frozen=True, slots=True)
class RetainedSnapshot:
    """The entry of one snapshot in `latest.json`."""

    snapshot_id: SnapshotId
    min_applied_lsn: Lsn
    created_at_ms: int

    @property
    def path(self) -> str:
        """The snapshot's directory, relative to that of the partition."""
        return snapshot_path(self.min_applied_lsn, self.snapshot_id)


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotOwner:
    """The cluster and partition to which snapshots belong. Old files may lack the fingerprint."""

    cluster_name: str
    cluster_fingerprint: int | None
    partition_id: PartitionId
    log_id: LogId


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotMetadata:
    """The manifest of one snapshot."""

    owner: SnapshotOwner
    node_name: str
    snapshot: RetainedSnapshot
    key_range: KeyRange
    files: tuple[SnapshotFile, ...]
    format: int = int(Format.FIRST)
    """The newest format that the snapshot's rows may use (`types.data_format`)."""

    def __post_init__(self) -> None:
        names = {file.name for file in self.files}
        if len(names) != len(self.files):
            raise ValueError("two files of the snapshot have the same name")
        if len(names) > SNAPSHOT_FILES_MAX:
            raise ValueError(f"{len(names)} files; a snapshot has at most {SNAPSHOT_FILES_MAX}")

    @property
    def size_bytes(self) -> int:
        """The total size of all files."""
        return sum(file.size_bytes for file in self.files)


@dataclass(frozen=True, slots=True, kw_only=True)
class LatestSnapshot:
    """The published snapshots of one partition."""

    owner: SnapshotOwner
    node_name: str
    """The node that published the newest snapshot."""
    retained: tuple[RetainedSnapshot, ...]

    def __post_init__(self) -> None:
        if not 1 <= len(self.retained) <= RETAINED_SNAPSHOTS_MAX:
            raise ValueError(f"{len(self.retained)} retained snapshots; 1 to 1000 are allowed")
        for newer, older in pairwise(self.retained):
            if newer.min_applied_lsn < older.min_applied_lsn:
                raise ValueError(f"{older.path} is newer than {newer.path}, which precedes it")

    @property
    def newest(self) -> RetainedSnapshot:
        return self.retained[0]

    @property
    def archived_lsn(self) -> Lsn:
        """Every retained snapshot includes the records up to this LSN."""
        return min((known.min_applied_lsn for known in self.retained), default=INVALID_LSN)


@dataclass(frozen=True, slots=True)
class BucketDestination:
    """`s3://bucket/prefix`, or the same with `gs` or `az`."""

    bucket: str
    prefix: str
    scheme: str = "s3"


@dataclass(frozen=True, slots=True)
class DirectoryDestination:
    """`file:///directory`."""

    directory: str


SnapshotDestination: TypeAlias = BucketDestination | DirectoryDestination


def parse_destination(
    text: str, option: str = "worker.snapshots.destination"
) -> SnapshotDestination:
    """Parse the location of snapshots or backups. Raises ValueError, which names the option."""
    try:
        return destination_of(text)
    except ValueError as error:
        # A mistyped URL or a connection string may hold a secret.
        shown = option if re.search(r"[@?=]", text) else f"{option} = {text!r}"
        raise ValueError(f"{shown}: {error}") from None


def destination_of(text: str) -> SnapshotDestination:
    """Parse the URL of a destination.

    Unlike that of `parse_destination`, its ValueError has only the remedy.
    """
    scheme, _, rest = text.partition("://")
    bucket, _, path = rest.partition("/")
    prefix = path.strip("/")
    is_key = not prefix or not {"", ".", ".."}.intersection(prefix.split("/"))
    if "@" in bucket or (":" in bucket and "@" in rest):
        raise ValueError("remove the credentials from the URL: see `restatectl docs backup`")
    if "?" in text:
        raise ValueError(
            "a destination takes no query: remove the credentials or settings from `?` "
            "on, and give them as options or variables. If files already lie under a name with "
            "`?`, first move them to a name without it"
        )
    if scheme in BUCKET_SCHEMES and bucket and is_key:
        return BucketDestination(bucket, prefix, scheme)
    if scheme == "file" and not bucket and prefix and "\0" not in rest:
        return DirectoryDestination(rest)
    raise ValueError("write s3://bucket/prefix or file:///directory; gs:// and az:// work, too")
